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
    """The positions, remembered calls and waits of one attempt.

    This object is created when the job first uses one of them.
    """

    def __init__(self, checkpoints: Checkpoints, signals: Signals, *, wire_name: str) -> None:
        self.checkpoints: Final = checkpoints
        self.calls: Final = Calls(checkpoints)
        self.loops: Final = ChunkLoops(checkpoints)
        self._signals = signals
        self._wire_name = wire_name
        self._step_scheduler: Conductor | None = None

    @cached_property
    def waits(self) -> Waits:
        """The attempt's durable waits.

        Raises ``UsageError`` in a function that is called directly.
        """
        return Waits(self.checkpoints, self.calls, wire_name=self._wire_name)

    @property
    def conductor(self) -> Conductor:
        """The object that orders async steps (``Conductor``) on the running event loop."""
        if (
            self._step_scheduler is None
            or self._step_scheduler.loop is not asyncio.get_running_loop()
        ):
            self._step_scheduler = Conductor(
                self.checkpoints, self.calls, lambda: self.waits, self._signals
            )
        return self._step_scheduler

    def after_return(self) -> None:
        """Raise if the job function returned after a step had ended its attempt."""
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
            self._clear_errors_for_retry(error)
        elif ending.__cause__ is error:
            return  # The function has not caught its usage error, which fails it like any other.
        elif isinstance(ending, GiveUp) or _is_only_cancellation(error):
            raise ending from ending.__cause__

    async def aafter_error(self, error: BaseException) -> None:
        """``after_error`` for an async job.

        It does not block the event loop.
        """
        if self._step_scheduler is not None:
            self._step_scheduler.uncancel()
        if self.checkpoints.ending is None and self.calls.has_raised:
            await sync_to_async(self._clear_errors_for_retry)(error)
        elif self.calls.held_back:
            await sync_to_async(self.after_error)(error)
        else:
            self.after_error(error)

    def _clear_errors_for_retry(self, error: BaseException) -> None:
        if isinstance(error, Exception) and self.checkpoints.ending is None:
            # If this fails, the next attempt raises the same exception, and tries this again.
            with suppress(Exception, Cancelled):
                self.calls.forget_exceptions(error)


def _is_only_cancellation(error: BaseException) -> bool:
    if isinstance(error, BaseExceptionGroup):
        return all(map(_is_only_cancellation, error.exceptions))
    return isinstance(error, asyncio.CancelledError | Suspended)
