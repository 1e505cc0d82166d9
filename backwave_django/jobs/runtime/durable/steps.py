"""The durable steps of one attempt, which can override the job function's outcome."""

import asyncio
from contextlib import suppress
from functools import cached_property
from typing import Final

from asgiref.sync import sync_to_async

from backwave_django.core.signals import Cancelled, CancelReason, CannotReplay, GiveUp, Suspended
from backwave_django.jobs.runtime.calls import Calls
from backwave_django.jobs.runtime.cancellation import Signals
from backwave_django.jobs.runtime.checkpoints import Checkpoints
from backwave_django.jobs.runtime.durable.chunks import ChunkLoops
from backwave_django.jobs.runtime.durable.concurrency import Conductor
from backwave_django.jobs.runtime.durable.waits import Waits


class Steps:
    """The positions, remembered calls and waits of one attempt. Created at their first use."""

    def __init__(self, checkpoints: Checkpoints, signals: Signals, *, wire_name: str) -> None:
        self.checkpoints: Final = checkpoints
        self.calls: Final = Calls(checkpoints)
        self.loops: Final = ChunkLoops(checkpoints)
        self._signals = signals
        self._wire_name = wire_name
        self._conductor: Conductor | None = None

    @cached_property
    def waits(self) -> Waits:
        """The attempt's ``Waits``. Raises ``UsageError`` in a function that is called directly."""
        return Waits(self.checkpoints, self.calls, wire_name=self._wire_name)

    @property
    def conductor(self) -> Conductor:
        """The object that orders async steps (``Conductor``) on the running event loop."""
        if self._conductor is None or self._conductor.loop is not asyncio.get_running_loop():
            self._conductor = Conductor(
                self.checkpoints, self.calls, lambda: self.waits, self._signals
            )
        return self._conductor

    def after_return(self) -> None:
        """Raise if the job function returned although a step had already ended its attempt."""
        ending = self.checkpoints.ending
        if isinstance(ending, Suspended):
            raise CannotReplay(
                f"the function continued although it was still {ending}: do not put a wait into "
                "except BaseException, and do not return in finally"
            )
        if ending is not None and not isinstance(ending, Cancelled):
            raise ending
        self.checkpoints.check_no_wait_is_skipped()

    def after_error(self, error: BaseException) -> None:
        """Forget the step exceptions that a retry must not replay, after the job raised ``error``.

        If a step had already ended the attempt, this may raise that step's exception instead.
        """
        ending = self.checkpoints.ending
        if self.calls.held_back:
            is_cancelled = self._signals.cancel_reason is CancelReason.OPERATOR
            with suppress(Exception):  # A warning must not change how the attempt ends.
                self.calls.note_held_back(is_cancelled=is_cancelled)
        if ending is None or ending is error:
            self._forget_exceptions(error)
        elif ending.__cause__ is error:
            return  # The function has not caught its usage error, which fails it like any other.
        elif isinstance(ending, GiveUp) or _is_only_cancellation(error):
            raise ending from ending.__cause__

    async def aafter_error(self, error: BaseException) -> None:
        """Do the work of ``after_error`` for an async job, without blocking the event loop."""
        if self._conductor is not None:
            self._conductor.uncancel()
        if self.checkpoints.ending is None and self.calls.has_raised:
            await sync_to_async(self._forget_exceptions)(error)
        elif self.calls.held_back:
            await sync_to_async(self.after_error)(error)
        else:
            self.after_error(error)

    def _forget_exceptions(self, error: BaseException) -> None:
        if isinstance(error, Exception) and self.checkpoints.ending is None:
            # If this fails, the next attempt raises the same exception, and tries this again.
            with suppress(Exception, Cancelled):
                self.calls.forget_exceptions(error)


def _is_only_cancellation(error: BaseException) -> bool:
    if isinstance(error, BaseExceptionGroup):
        return all(map(_is_only_cancellation, error.exceptions))
    return isinstance(error, asyncio.CancelledError | Suspended)
