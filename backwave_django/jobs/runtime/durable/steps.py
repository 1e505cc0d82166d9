"""Bundles the objects behind ``ctx.checkpoint``, ``ctx.chunks``, ``ctx.remember`` and the waits.

Any of these can end the attempt by raising: a wait raises ``Suspended``, for example. That
exception is also recorded as ``checkpoints.ending_error``, because the job function may catch it.
When the function has returned or raised, the worker calls ``raise_if_attempt_ended`` or
``handle_job_error``, which decide whether the ending error overrides the function's own outcome.
"""

import asyncio
from contextlib import suppress
from functools import cached_property
from typing import Final

from asgiref.sync import sync_to_async

from backwave_django.core.signals import (
    Cancelled,
    CancelReason,
    CannotReplay,
    GiveUp,
    Suspended,
)
from backwave_django.jobs.runtime.cancellation import AttemptSignals
from backwave_django.jobs.runtime.checkpoints import AttemptCheckpoints
from backwave_django.jobs.runtime.durable.chunks import ResumableChunkLoops
from backwave_django.jobs.runtime.durable.concurrency import StepScheduler
from backwave_django.jobs.runtime.durable.waits import DurableWaits
from backwave_django.jobs.runtime.progress import AttemptProgress
from backwave_django.jobs.runtime.remembered_calls import RememberedCalls


class DurableSteps:
    """The positions, remembered calls and waits of one attempt.

    This object is created when the job first uses one of them.
    """

    def __init__(
        self,
        checkpoints: AttemptCheckpoints,
        signals: AttemptSignals,
        *,
        progress: AttemptProgress,
        effects: set[str],
        wire_name: str,
    ) -> None:
        self.checkpoints: Final = checkpoints
        self.calls: Final = RememberedCalls(checkpoints)
        self.loops: Final = ResumableChunkLoops(checkpoints)
        self._signals = signals
        self._progress = progress
        self._effects = effects
        self._wire_name = wire_name
        self._step_scheduler: StepScheduler | None = None

    @cached_property
    def waits(self) -> DurableWaits:
        """The attempt's durable waits.

        Raises ``UsageError`` in a function that is called directly.
        """
        return DurableWaits(
            self.checkpoints,
            self.calls,
            progress=self._progress,
            effects=self._effects,
            wire_name=self._wire_name,
        )

    @property
    def step_scheduler(self) -> StepScheduler:
        """The object that orders async steps (``StepScheduler``) on the running event loop."""
        if (
            self._step_scheduler is None
            or self._step_scheduler.loop is not asyncio.get_running_loop()
        ):
            self._step_scheduler = StepScheduler(
                self.checkpoints, self.calls, lambda: self.waits, self._signals
            )
        return self._step_scheduler

    def raise_if_attempt_ended(self) -> None:
        """Raise if the job function returned after a step had ended its attempt."""
        ending_error = self.checkpoints.ending_error
        if isinstance(ending_error, Suspended):
            raise CannotReplay(
                f"the function continued although it was still {ending_error}: "
                "do not put a wait into "
                "except BaseException, and do not return in finally"
            )
        if ending_error is not None and not isinstance(ending_error, Cancelled):
            raise ending_error
        self.checkpoints.check_no_wait_is_skipped()
        self.calls.warn_about_swallowed_signals(None)

    def handle_job_error(self, error: BaseException) -> None:
        """Forget the step exceptions that a retry must not replay, after the job raised ``error``.

        If a step had already ended the attempt, this may raise that step's exception instead.
        """
        ending_error = self.checkpoints.ending_error
        self.calls.warn_about_swallowed_signals(error)
        if self.calls.skipped_calls:
            is_cancelled = self._signals.cancel_reason is CancelReason.OPERATOR
            with suppress(Exception):  # A warning must not change how the attempt ends.
                self.calls.save_skipped_call_names(is_cancelled=is_cancelled)
        # The function has failed by itself, or has let the ending error pass. Nothing is overridden
        # then, and saved exceptions are cleared only in the first case.
        if ending_error is None or ending_error is error:
            self._clear_errors_for_retry(error)
        elif ending_error.__cause__ is error:
            # When a step is misused, ``end_attempt_on_usage_error`` records an ending error whose
            # cause is the original error. The job function has not caught that original error, so
            # it fails the attempt like any other exception.
            return
        elif isinstance(ending_error, GiveUp) or _is_only_cancellation(error):
            # A step's decision to give up wins over any later error. And a mere cancellation is
            # only the way in which a step has stopped the function, so the step's own exception is
            # the outcome.
            raise ending_error from ending_error.__cause__

    async def ahandle_job_error(self, error: BaseException) -> None:
        """``handle_job_error`` for an async job.

        It does not block the event loop.
        """
        if self._step_scheduler is not None:
            self._step_scheduler.uncancel_job_task()
        self.calls.warn_about_swallowed_signals(error)
        # The first two cases may query the database, so they run in a thread. In the first, no step
        # has ended the attempt, so no call was skipped, but stored exceptions may have to be
        # cleared. In the second, the names of skipped calls may have to be saved.
        if self.checkpoints.ending_error is None and self.calls.has_any_call_raised:
            await sync_to_async(self._clear_errors_for_retry)(error)
        elif self.calls.skipped_calls:
            await sync_to_async(self.handle_job_error)(error)
        else:
            self.handle_job_error(error)

    def _clear_errors_for_retry(self, error: BaseException) -> None:
        if isinstance(error, Exception) and self.checkpoints.ending_error is None:
            # If this fails, the next attempt raises the same exception, and tries this again.
            with suppress(Exception, Cancelled):
                self.calls.clear_errors_for_retry(error)


def _is_only_cancellation(error: BaseException) -> bool:
    if isinstance(error, BaseExceptionGroup):
        return all(map(_is_only_cancellation, error.exceptions))
    return isinstance(error, asyncio.CancelledError | Suspended)
