"""Runs the job function of one attempt, and turns its result or exception into an event.

The event tells the pump's driver how the attempt has ended. ``on_error`` chooses it for an
exception, which may be a failure or a request such as ``Snooze``.

A job type may have a *listener*, which hears of the start, the success and the final failure. A
*guard* wraps the call of the function, to interrupt it at a timeout or to wait for its permit.
"""

from collections.abc import Callable, Sequence
from contextvars import ContextVar
from datetime import datetime
from typing import Any

from asgiref.sync import sync_to_async
from msgspec import Struct

from backwave_django.core.driver import events as e
from backwave_django.core.durations import as_delay_or_zero
from backwave_django.core.errors import JobTimedOut
from backwave_django.core.lifecycle.job import LeasedJob
from backwave_django.core.lifecycle.observers import OutcomeEvent
from backwave_django.core.lifecycle.outcomes import OutcomeKind, UnroutableReason
from backwave_django.core.lifecycle.retries import RetryDecision
from backwave_django.core.signals import (
    AttemptSignal,
    Cancelled,
    DelaySignal,
    Released,
    RetryWithCall,
    SavedByNewerVersion,
    SavedValueDoesNotFit,
    Snooze,
    Suspended,
)
from backwave_django.jobs.declare.job_type import TimeoutMode
from backwave_django.jobs.declare.registry import AnyJobType, UnrunnableJob
from backwave_django.jobs.observer_chains import check_chain
from backwave_django.jobs.observers import observers
from backwave_django.jobs.runtime.context import (
    JobContext,
    drop_failure_message,
    set_current_context,
)
from backwave_django.jobs.runtime.function import TimeoutGuard
from backwave_django.jobs.runtime.parameters import Call
from backwave_django.jobs.tags import CAUSING_OBSERVERS_TAG, OBSERVED_JOB_TAG, encode_tags
from backwave_django.pumps.attempts.assignment import Assignment
from backwave_django.pumps.attempts.interruption import InterruptGuard
from backwave_django.pumps.attempts.permits import CallNotPermitted, PermitGuard
from backwave_django.pumps.attempts.post_mortem import debug_failure, is_worth_debugging
from backwave_django.pumps.attempts.subprocesses import (
    arelease_if_subprocess_was_stopped,
    release_if_subprocess_was_stopped,
)
from backwave_django.pumps.clock import Clock
from backwave_django.pumps.joblog import JobLog
from backwave_django.pumps.reporting.attempt_log import AttemptEnd, AttemptLogger
from backwave_django.pumps.reporting.tracebacks import (
    failure_from_exception,
    join_traceback,
    split_traceback,
)
from backwave_django.pumps.reporting.variables import hide_frame_locals
from backwave_django.pumps.retries import collect_requested_limit_pauses, decide_retry

#: Calls the next middleware or the job function. The result of an async handler is awaited.
type Handler = Callable[[JobContext], Any]
type Middleware = Callable[[Handler], Handler]

#: Calls the running attempt's job function. All attempts share one chain of middleware, whose
#: innermost handler finds the function here.
_current_invocation: ContextVar[Handler] = ContextVar("backwave_invocation")


class JobExecution(Struct, kw_only=True, eq=False):
    """One call of a job function through its middleware (``handler``).

    No method raises, with one exception. Under ``--pdb``, ``run`` lets the error of an atomic job
    through to ``AtomicRunner``, which rolls back and then calls ``on_error``. Otherwise the job
    would hold its locks at the debugger's prompt, and on SQLite the pump could not renew the lease.
    """

    assignment: Assignment
    job_type: AnyJobType
    call: Call
    context: JobContext
    handler: Handler | None
    clock: Clock
    started_at: datetime
    log: JobLog
    attempt_logger: AttemptLogger
    _return_value: Any = None

    def run(self) -> e.ReportableAttemptEnd:
        """Run the job function and return how it ended."""
        listener = self.job_type.listener
        try:
            if CAUSING_OBSERVERS_TAG in self.assignment.job.tags:
                self._check_observer_chain()
            if listener is not None:
                listener.on_start(self.context, at=self.started_at)
            self._store_return_value(self._call_through_middleware())
        except BaseException as error:  # every exception is an outcome
            if self.job_type.atomic and self._should_debug(error):
                raise
            return self.on_error(error)
        return self._build_event_for_return()

    async def arun(self) -> e.ReportableAttemptEnd:
        """Run an async job function, tell its listener of a success, and return how it ended.

        Listeners, and other code that may use the database, are called on a thread.
        """
        listener = self.job_type.listener
        try:
            if CAUSING_OBSERVERS_TAG in self.assignment.job.tags:
                self._check_observer_chain()
            if listener is not None:
                await sync_to_async(listener.on_start)(self.context, at=self.started_at)
            self._store_return_value(await self._acall_through_middleware())
        except BaseException as error:  # every exception is an outcome
            has_hooks = listener is not None or self.job_type.retry_delay is not None
            if not (has_hooks or self._should_debug(error)):
                return self.on_error(error)
            return await sync_to_async(self.on_error)(error)
        return await self._abuild_event_for_return()

    async def _abuild_event_for_return(self) -> e.ReportableAttemptEnd:
        if self.job_type.listener is None:
            return self._build_event_for_return()
        return await sync_to_async(self._build_event_and_notify_success)()

    def _check_observer_chain(self) -> None:
        """Guard against ``on_outcome`` observers whose jobs trigger each other without end."""
        job = self.assignment.job
        if OBSERVED_JOB_TAG not in job.tags:
            return
        for argument in (*self.call.args, *self.call.kwargs.values()):
            if isinstance(argument, OutcomeEvent):
                is_allowed = observers.allows_chain(self.job_type, argument)
                check_chain(
                    self.job_type, argument, is_allowed=is_allowed, is_first_run=job.run == 1
                )

    def _store_return_value(self, value: object) -> None:
        """Store the job's return value.

        A step such as a wait ends the attempt by raising an exception. If the job function has
        swallowed that exception and returned, this raises instead.
        """
        if self.context.started_steps is not None:
            with set_current_context(self.context):
                self.context.started_steps.raise_if_attempt_ended()
        self._return_value = value
        # An earlier attempt may have left a progress message such as "declined", which users
        # must not read beside a success.
        if self.assignment.job.progress:
            drop_failure_message(self.context)

    def _build_event_and_notify_success(self) -> e.ReportableAttemptEnd:
        ended = self._build_event_for_return()
        if isinstance(ended, e.AttemptSucceeded):
            self.notify_success()
        return ended

    def _build_event_for_return(self) -> e.ReportableAttemptEnd:
        try:
            output = self.job_type.encode_output(self._return_value)
        except BaseException as error:  # encoding an arbitrary value can raise anything
            return self._handle_unencodable_output(error)
        returned_at = self.assignment.returned_at = self._get_end_time()
        return e.AttemptSucceeded(
            self.assignment.job.lease_id,
            self.started_at,
            returned_at,
            self.context.stored_output if output is None else output,
            encode_collected_tags(self.context),
            self.log.text(is_complete=True),
        )

    def on_error(self, error: BaseException) -> e.ReportableAttemptEnd:
        """Return the event for an attempt that raised.

        Call it while handling the exception. The order of the cases matters, because
        ``CallNotPermitted`` and the two signals about saved values are subclasses of ``Released``.
        """
        job = self.assignment.job
        now = self._get_end_time()
        tags = encode_collected_tags(self.context)
        match error:
            case CallNotPermitted():  # The function never ran, so this is no interruption.
                return e.AttemptReleased(lease_id=job.lease_id, started_at=self.started_at)
            case Snooze() | Suspended():
                return self._build_snooze_event(error, tags=tags, now=now)
            case SavedByNewerVersion() | SavedValueDoesNotFit():
                # A worker with other code may be able to read what the job has saved.
                reason = UnroutableReason.ARGUMENTS
                if isinstance(error, SavedByNewerVersion):
                    reason = UnroutableReason.NEWER_VERSION
                return e.AttemptUnroutable(
                    lease_id=job.lease_id,
                    started_at=self.started_at,
                    reason=reason,
                    failure=failure_from_exception(error, job),
                )
            case _ if isinstance(error, Released) or self._is_interpreter_exiting(error):
                # A shutdown explains the release. Otherwise, the error is recorded as its cause.
                is_stopping = self.assignment.signals.stopping
                return e.AttemptReleased(
                    lease_id=job.lease_id,
                    started_at=self.started_at,
                    ran=True,
                    failure=None if is_stopping else failure_from_exception(error, job),
                    tags=tags,
                    log=self.log.text(),
                )
            case Cancelled():
                return e.AttemptCancelled(
                    lease_id=job.lease_id,
                    started_at=self.started_at,
                    finished_at=now,
                    tags=tags,
                    output=self.context.stored_output,
                    log=self.log.text(),
                )
            case _:
                return self._handle_failure(error, tags=tags)

    def _build_snooze_event(
        self, signal: DelaySignal | Suspended, *, tags: str | None, now: datetime
    ) -> e.AttemptSnoozed | e.AttemptFailed:
        job = self.assignment.job
        holds, invalid_hold = collect_requested_limit_pauses(signal, job=job, now=now)
        if invalid_hold is not None:
            # The job has asked to hold a limit that it does not have. The outcome of a snooze has
            # no place to show that mistake, so the attempt fails instead.
            return self._handle_failure(signal, tags=tags)
        # A progress message that a failed attempt has left must go now. The next attempt would
        # recognize such a message by the job's failure counts, but a snooze resets some of those.
        if job.progress:
            drop_failure_message(self.context)
        if isinstance(signal, Suspended):
            delay = as_delay_or_zero(signal.delay, option="delay")
            waits = str(signal)
        else:
            delay = signal.wait_from(now)
            waits = ""
        return e.AttemptSnoozed(
            lease_id=job.lease_id,
            started_at=self.started_at,
            finished_at=now,
            delay=delay,
            waits=waits,
            holds=holds,
            tags=tags,
            output=self.context.stored_output,
            log=self.log.text(is_complete=True),
        )

    def _is_interpreter_exiting(self, error: BaseException) -> bool:
        """Return whether Python refused a thread or a fork, because the web server is exiting."""
        is_refusal = self.assignment.signals.stopping and isinstance(error, RuntimeError)
        return is_refusal and "interpreter shutdown" in str(error)

    def notify_success(self) -> None:
        """Notify the job type's listener of the success, if the result still counts."""
        listener = self.job_type.listener
        if listener is not None and self.assignment.is_result_valid:
            listener.on_success(self.context, self._return_value, at=self.clock.now())

    def _should_debug(self, error: BaseException) -> bool:
        config = self.assignment.config
        return config is not None and config.is_debugging and is_worth_debugging(error)

    def _handle_failure(self, error: BaseException, *, tags: str | None) -> e.AttemptFailed:
        if self._should_debug(error) and not self.assignment.signals.stopping:
            with set_current_context(self.context):
                debug_failure(error, self.assignment.job)
        now = self._get_end_time()  # The driver must judge the job's age at the same instant.
        # Django's tasks log the error, and so may ``decide_retry``.
        with hide_frame_locals(error, self.assignment.job):
            decision = decide_retry(
                error,
                job=self.assignment.job,
                job_type=self.job_type,
                started_at=self.started_at,
                now=now,
            )
            self.assignment.report_exception(error, is_final=decision.final)
            # After a timeout, the pump records that timeout and discards this result. The listener
            # must hear the same story, so it hears of no other exception.
            is_recorded = self.assignment.is_result_valid or isinstance(error, JobTimedOut)
            if decision.final and is_recorded:
                self._notify_failure(error)
        return make_failure_event(
            error,
            job=self.assignment.job,
            decision=decision,
            started_at=self.started_at,
            now=now,
            attempt_logger=self.attempt_logger,
            tags=tags,
            output=self.context.stored_output,
            log=self.log,
            on_loop=self.assignment.is_task,
            has_timed_out=self.assignment.signals.timed_out,
            is_expected=self.job_type._expects(error),  # noqa: SLF001 - not for the authors of jobs
        )

    def _notify_failure(self, error: BaseException) -> None:
        if self.job_type.listener is not None:
            self.job_type.listener.on_final_failure(
                self.context,
                failure_from_exception(error, self.assignment.job),
                at=self.clock.now(),
            )

    def _handle_unencodable_output(self, error: BaseException) -> e.AttemptOutputRefused:
        self.assignment.report_exception(error, is_final=True)
        if self.assignment.is_result_valid:
            self._notify_failure(error)
        log_text = self.log.text(is_complete=True)
        job = self.assignment.job
        now = self._get_end_time()
        failure = failure_from_exception(error, job)
        end = AttemptEnd(job, OutcomeKind.OUTPUT_REFUSED, self.started_at, now)
        self.attempt_logger.failed(end, error, failure)
        return e.AttemptOutputRefused(
            lease_id=job.lease_id,
            started_at=self.started_at,
            finished_at=now,
            failure=failure,
            tags=encode_collected_tags(self.context),
            output=self.context.stored_output,
            log=log_text,
        )

    def _get_end_time(self) -> datetime:
        # Each database response corrects the clock, which may set it back a little.
        return max(self.clock.now(), self.started_at)

    def _call_through_middleware(self) -> object:
        """Call the job function inside its middleware. Guards wrap only the function itself."""
        job_type = self.job_type
        is_interruptible = job_type.is_async or job_type.timeout_mode is TimeoutMode.RAISE
        guard = (
            InterruptGuard(self.assignment.signals, clock=self.clock) if is_interruptible else None
        )
        if self.handler is None:
            return self._invoke_job_function(self.context, guard)
        _current_invocation.set(lambda context: self._invoke_job_function(context, guard))
        return self.handler(self.context)

    def _invoke_job_function(self, context: JobContext, guard: TimeoutGuard | None) -> object:
        """Call the job function, once it has the permit that a strict rate may require.

        If it raises, its durable steps see the error before any middleware does. An error that
        comes from a shutdown's signal to a subprocess is replaced by ``Released``.
        """
        if (permit := self.assignment.permit) is not None:
            guard = PermitGuard(permit, guard, clock=self.clock)
        try:
            return self.job_type.invoke(self.call, context, guard)
        except BaseException as error:
            if self.context.started_steps is not None:
                with set_current_context(self.context):
                    self.context.started_steps.handle_job_error(error)
            release_if_subprocess_was_stopped(error, self.assignment.signals)
            raise

    async def _acall_through_middleware(self) -> object:
        guard = InterruptGuard(self.assignment.signals, clock=self.clock)
        if self.handler is None:
            return await self._ainvoke_job_function(self.context, guard)
        _current_invocation.set(lambda context: self._ainvoke_job_function(context, guard))
        return await self.handler(self.context)

    async def _ainvoke_job_function(self, context: JobContext, guard: TimeoutGuard) -> object:
        if (permit := self.assignment.permit) is not None:
            guard = PermitGuard(permit, guard, clock=self.clock)
        try:
            return await self.job_type.ainvoke(self.call, context, guard)
        except BaseException as error:
            if self.context.started_steps is not None:
                with set_current_context(self.context):
                    await self.context.started_steps.ahandle_job_error(error)
            await arelease_if_subprocess_was_stopped(error, self.assignment.signals)
            raise


def apply_middleware(middleware: Sequence[Middleware], *, is_async: bool = False) -> Handler | None:
    """Return a handler that wraps the job function in the middleware.

    The first middleware is the outermost. Returns ``None`` if there is none.
    """
    if not middleware:
        return None

    def innermost(context: JobContext) -> object:
        return _current_invocation.get()(context)

    async def async_innermost(context: JobContext) -> object:
        return await _current_invocation.get()(context)

    handler: Handler = async_innermost if is_async else innermost
    for wrap in reversed(middleware):
        handler = wrap(handler)
    return handler


def make_failure_event(
    error: BaseException,
    *,
    job: LeasedJob,
    decision: RetryDecision,
    started_at: datetime,
    now: datetime,
    attempt_logger: AttemptLogger,
    tags: str | None = None,
    output: str | None = None,
    log: JobLog | None = None,
    on_loop: bool = False,
    has_timed_out: bool = False,
    is_expected: bool = False,
) -> e.AttemptFailed:
    """Return the event for an attempt that ``error`` has ended, and log it.

    The recorded failure is usually ``error``. For a Celery retry, it is the error that caused the
    retry. If the job has asked to hold a limit that it does not have, it is that mistake.
    ``on_loop`` says that the job ran as a task on the event loop.
    """
    # A job raises a signal on purpose. Any other error may have cut off what it was printing.
    is_complete = isinstance(error, AttemptSignal)
    # The log is read before our own line about the failure.
    log_text = log.text(is_complete=is_complete) if log else None
    holds, invalid_hold = collect_requested_limit_pauses(error, job=job, now=now)
    cause, next_call = error, None
    if type(error) is RetryWithCall:
        cause, next_call = _unwrap_retry(error), error.call
    failure = failure_from_exception(invalid_hold or cause, job)
    kind = OutcomeKind.TIMED_OUT if has_timed_out else OutcomeKind.FAILED
    end = AttemptEnd(job, kind, started_at, now)
    attempt_logger.failed(
        end, invalid_hold or error, failure, decision=decision, is_expected=is_expected
    )
    attempt_logger.clear_exception_frames(cause, on_loop=on_loop)
    return e.AttemptFailed(
        lease_id=job.lease_id,
        started_at=started_at,
        finished_at=now,
        failure=failure,
        retry_after=decision.retry_after,
        gave_up=decision.gave_up,
        holds=holds,
        next_call=next_call,
        is_retry_request=bool(holds) or isinstance(error, DelaySignal),
        tags=tags,
        output=output,
        log=log_text,
    )


def make_unroutable_event(
    job: LeasedJob, unrunnable: UnrunnableJob, *, started_at: datetime
) -> e.AttemptUnroutable | e.AttemptUndecodable:
    """Return the event for a job whose type, version or payload this process cannot read."""
    reason = unrunnable.reason
    failure = failure_from_exception(unrunnable.error, job)
    if reason is None:
        return e.AttemptUndecodable(lease_id=job.lease_id, started_at=started_at, failure=failure)
    return e.AttemptUnroutable(
        lease_id=job.lease_id, started_at=started_at, reason=reason, failure=failure
    )


def _unwrap_retry(retry: RetryWithCall) -> BaseException:
    """Return the error for which a Celery task retries, with the middleware's frames added.

    On the task's last attempt, that error is raised through the middleware, without a ``retry``
    around it. The failures of all attempts must have the same fingerprint.
    """
    entries = split_traceback(retry.__traceback__) + split_traceback(retry.error.__traceback__)
    return BaseException.with_traceback(retry.error, join_traceback(entries))


def encode_collected_tags(context: JobContext) -> str | None:
    """Return the tags that an attempt has added, as JSON, or ``None`` without any."""
    tags = context.collected_tags()
    return encode_tags(tags) if tags else None
