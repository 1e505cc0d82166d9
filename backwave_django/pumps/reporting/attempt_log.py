"""Defines the observers of a pump's attempts, and logs each attempt.

Each attempt that ends becomes one ``AttemptEnd``, which every ``AttemptObserver`` receives.
``AttemptLogger`` writes the log lines, and ``counts.AttemptCounter`` keeps the counts for the
metrics.
"""

import logging
import threading
import time
from collections.abc import Mapping
from datetime import UTC, datetime
from traceback import clear_frames
from typing import Final

from msgspec import Struct

from backwave_django.core.driver import events as e
from backwave_django.core.driver.commands import CancelReason
from backwave_django.core.driver.verdicts import decide_outcome
from backwave_django.core.durations import format_exact_duration
from backwave_django.core.errors import JobTimedOut
from backwave_django.core.lifecycle.job import LeasedJob
from backwave_django.core.lifecycle.leases import PumpInfo
from backwave_django.core.lifecycle.outcomes import Failure, OutcomeKind
from backwave_django.core.lifecycle.retries import RetryDecision, plan_retry
from backwave_django.core.lifecycle.stacks import StackSample
from backwave_django.core.schedules.schedule import WALK_PREFIX
from backwave_django.core.signals import RetryWithCall
from backwave_django.jobs.masking.quotes import get_attempt_secrets
from backwave_django.jobs.payload.extended_types import MASK
from backwave_django.jobs.runtime.cancellation import AttemptSignals
from backwave_django.logs import IS_FINAL_FAILURE, MaskedError, SafeLogger
from backwave_django.pumps.reporting.tracebacks import is_printable
from backwave_django.pumps.reporting.variables import hide_frame_locals
from backwave_django.telemetry import trace_id

logger = SafeLogger("backwave.job")

#: The maximum number of log lines per second. More would be unreadable.
MAX_LOG_LINES_PER_SECOND: Final = 25
#: The fields of a log line about a job, for structured logging.
JOB_LOG_FIELDS: Final = ("job_id", "job_type", "queue", "attempt", "group", "pump", "trace_id")
_LOG_PHRASE_BY_OUTCOME: Final = {
    OutcomeKind.SUCCEEDED: "succeeded",
    OutcomeKind.CANCELLED: "was cancelled",
    OutcomeKind.RELEASED: "was released",
    OutcomeKind.TIMED_OUT: "exceeded its timeout",
    OutcomeKind.UNROUTABLE: "was released without using an attempt",
    OutcomeKind.UNDECODABLE: "could not be decoded",
}
_LOG_LEVEL_BY_OUTCOME: Final = {
    OutcomeKind.TIMED_OUT: logging.WARNING,
    OutcomeKind.UNROUTABLE: logging.WARNING,
    OutcomeKind.UNDECODABLE: logging.ERROR,
}


class AttemptEnd(Struct, frozen=True):
    """One attempt that has ended. ``event`` is ``None`` if its timeout ended it.

    ``is_final_timeout`` is true if it timed out, and the job gets no further attempt.
    """

    job: LeasedJob
    kind: OutcomeKind
    started_at: datetime
    finished_at: datetime
    event: e.AttemptEnded | None = None
    is_final_timeout: bool = False
    #: Where the attempt was at its timeout, or else where it was last seen.
    sample: StackSample | None = None
    #: Whether the job's type has ``batch``, so that the driver decides an outcome for each job.
    is_call: bool = False

    @property
    def wait_seconds(self) -> float:
        """How many seconds the job had been due when the attempt began."""
        return (self.started_at - self.job.waiting_since(self.started_at)).total_seconds()

    @property
    def run_seconds(self) -> float:
        """How many seconds the attempt took."""
        return max((self.finished_at - self.started_at).total_seconds(), 0.0)


class AttemptObserver:
    """Observes each attempt of a pump, on any thread. It must not raise or block.

    Unlike a middleware, an observer does not wrap the job function. The methods here do nothing.
    """

    def on_attempt_started(self, job: LeasedJob) -> None:
        """Observe the start of an attempt, in the context that the job function will run in.

        A context variable that is set here has its value in the job function, and is forgotten
        with the attempt.
        """

    def on_attempt_ended(self, end: AttemptEnd) -> None:
        """React to the end of an attempt, outside the job's context.

        This is not called after a lost lease.
        """

    def on_attempt_discarded(self, job: LeasedJob) -> None:
        """React to an attempt whose result was discarded.

        That happens when the result arrives after a lost lease or a timeout.
        """


class AttemptLogger(AttemptObserver):
    """Logs the attempts of one pump: one line for each, with fields for structured logging.

    Logging takes time from jobs. In each second, a pump logs up to ``MAX_LOG_LINES_PER_SECOND``
    failures, and as many other ends. It only counts the rest.
    """

    def __init__(self, pump: PumpInfo | None = None) -> None:
        self.pump: Final = pump
        self._info_limiter = _LogRateLimiter(
            logging.INFO, "%d more jobs finished without a failure"
        )
        self._failure_limiter = _LogRateLimiter(
            logging.WARNING, "%d more attempts failed, see their job pages in the admin"
        )
        self._expected_failure_limiter = _LogRateLimiter(
            logging.INFO, "%d more attempts failed with an expected error"
        )

    def on_attempt_started(self, job: LeasedJob) -> None:
        """Log the start of an attempt, which helps to find one that never ends."""
        if logger.isEnabledFor(logging.DEBUG):
            message = "job %s (%s) began: attempt %d, queue %s"
            values = (job.job_id, job.wire_name, job.attempt, job.queue)
            logger.debug(message, *values, extra=self.fields(job))

    def on_attempt_ended(self, end: AttemptEnd) -> None:
        """Log the end of an attempt. Failures are skipped, because ``failed`` logs them."""
        if end.is_final_timeout:
            level = logging.ERROR
        else:
            level = _LOG_LEVEL_BY_OUTCOME.get(end.kind, logging.INFO)
        if not logger.isEnabledFor(level):
            return
        event = end.event
        job = end.job
        if end.kind is OutcomeKind.SUCCEEDED and job.wire_name.startswith(WALK_PREFIX):
            return  # A walk logs what it has found, if anything.
        phrase, phrase_args = _describe_end(end)
        limiter = self._info_limiter if level == logging.INFO else self._failure_limiter
        if not phrase or not limiter.try_acquire():  # A failure has no phrase.
            return
        reason = _describe_call(end)
        stack = ""
        fields = self.fields(job)
        if end.kind in {OutcomeKind.TIMED_OUT, OutcomeKind.UNDECODABLE}:
            fields = failure_log_fields(job, pump=self.pump, is_final=level == logging.ERROR)
        if isinstance(event, e.AttemptUnroutable | e.AttemptUndecodable):
            secrets = get_attempt_secrets(job)
            reason = f": {secrets.mask(event.failure.message)}"
        # Error trackers group lines by their template, so ``phrase`` goes into the template.
        message = f"job %s (%s) {phrase}: attempt %d, queue %s, waited %.2f s, ran %.2f s%s"
        if end.kind is OutcomeKind.TIMED_OUT and end.sample is not None:
            stack = get_attempt_secrets(job).mask_quotes(end.sample.format().rstrip())
        logger.log(
            level,
            message,
            job.job_id,
            job.wire_name,
            *phrase_args,
            job.attempt,
            job.queue,
            end.wait_seconds,
            end.run_seconds,
            reason,
            stack=stack,
            extra=fields,
        )

    def failed(
        self,
        end: AttemptEnd,
        error: BaseException,
        failure: Failure,
        *,
        decision: RetryDecision | None = None,
        is_expected: bool = False,
    ) -> None:
        """Log the exception of a job function, and whether the job gets another attempt.

        Without a ``decision``, it gets none. A timeout has its own line, so an exception after it
        is only a warning. An exception that ``is_expected`` is logged at ``INFO``, without a
        traceback. An error in a log handler is not raised.
        """
        # Two exceptions need no line here: the retry of a Celery task, which Celery has
        # logged, and the ``JobTimedOut`` of a timeout that has its own line.
        is_celery_retry = type(error) is RetryWithCall
        is_timeout = end.kind is OutcomeKind.TIMED_OUT and isinstance(error, JobTimedOut)
        limiter = self._expected_failure_limiter if is_expected else self._failure_limiter
        if is_celery_retry or is_timeout or not limiter.try_acquire():
            return
        job = end.job
        traceback = get_attempt_secrets(job).mask_quotes(failure.traceback)
        # Handlers format an exception themselves. They would fail on text that cannot be encoded as
        # UTF-8, and would print any secret in it. In those cases, they get a stand-in.
        printable = is_printable(error) and MASK not in traceback
        logged_error = error if printable else MaskedError(traceback)
        next_attempt = _describe_next_attempt(end, decision)
        is_final = not next_attempt
        if end.kind is OutcomeKind.TIMED_OUT:
            next_attempt = "after its timeout"
        # Only a final failure is an error. After a timeout, the timeout's own line is that error.
        level = logging.WARNING if next_attempt else logging.ERROR
        with hide_frame_locals(error, job):
            logger.log(
                logging.INFO if is_expected else level,
                "job %s (%s) failed on attempt %d, %s: %s, queue %s, waited %.2f s, ran %.2f s",
                job.job_id,
                job.wire_name,
                job.attempt,
                next_attempt or "no further attempt",
                failure.error_class,
                job.queue,
                end.wait_seconds,
                end.run_seconds,
                exc_info=None if is_expected else logged_error,
                extra=failure_log_fields(job, pump=self.pump, is_final=is_final),
            )

    def clear_exception_frames(self, error: BaseException, *, on_loop: bool) -> None:
        """Free the frames of an exception that has been logged.

        Frames and their exception refer to each other. Until a garbage collection, they would keep
        the job function's resources open.
        """
        if on_loop:
            # A frame may be that of a task which other jobs share. To clear it would end that task.
            BaseException.with_traceback(error, None)
        else:
            clear_frames(error.__traceback__)

    def fields(self, job: LeasedJob) -> Mapping[str, object]:
        """Return the fields for structured logging that a line about ``job`` carries."""
        return job_log_fields(job, pump=self.pump)

    def log_suppressed_count(self) -> None:
        """Log how many lines the limit per second has suppressed. Call it regularly."""
        self._info_limiter.log_suppressed_count()
        self._failure_limiter.log_suppressed_count()
        self._expected_failure_limiter.log_suppressed_count()


class _LogRateLimiter:
    """Limits the log lines per second. ``summary`` reports how many were skipped."""

    def __init__(self, level: int, summary: str) -> None:
        self._level = level
        self._summary = summary
        self._lock = threading.Lock()
        self._current_second = 0
        self._line_count = 0
        self._suppressed_count = 0

    def try_acquire(self) -> bool:
        """Count one log line, and return whether it fits under this second's limit."""
        self.log_suppressed_count()
        with self._lock:
            self._line_count += 1
            fits = self._line_count <= MAX_LOG_LINES_PER_SECOND
            if not fits:
                self._suppressed_count += 1
        return fits

    def log_suppressed_count(self) -> None:
        """If a new second has begun, reset the limit, and log how many lines were skipped."""
        second = int(time.perf_counter())
        if second == self._current_second:
            return
        with self._lock:
            suppressed_count, self._suppressed_count = self._suppressed_count, 0
            self._current_second = second
            self._line_count = 0
        if suppressed_count:
            logger.log(self._level, self._summary, suppressed_count)


def predict_outcome_kind(
    event: e.AttemptEnded, *, job: LeasedJob, signals: AttemptSignals
) -> OutcomeKind:
    """Return the kind of outcome that the pump will record for ``event``, if the lease holds."""
    if isinstance(event, e.SUCCESS_EVENTS):
        return OutcomeKind.SUCCEEDED
    signalled = signals.cancel_reason or (CancelReason.DRAIN if signals.stopping else None)
    return decide_outcome(event, job=job, signalled=signalled, now=event.started_at).kind


def job_log_fields(job: LeasedJob, *, pump: PumpInfo | None) -> dict[str, object]:
    """Return the fields for structured logging of a line about ``job``, which ``pump`` runs."""
    pump_fields = (None, None) if pump is None else (pump.group, str(pump.id))
    values = (str(job.job_id), job.wire_name, job.queue, job.attempt, *pump_fields, trace_id(job))
    return dict(zip(JOB_LOG_FIELDS, values, strict=True))


def failure_log_fields(
    job: LeasedJob, *, pump: PumpInfo | None, is_final: bool
) -> dict[str, object]:
    """Return the fields of a line about a failed attempt, which Sentry must not report twice."""
    return job_log_fields(job, pump=pump) | {IS_FINAL_FAILURE: is_final}


def _describe_end(end: AttemptEnd) -> tuple[str, tuple[str, ...]]:
    """Return the words that say how an attempt has ended, and the values for their ``%s``.

    The words are empty for an end that ``on_attempt_ended`` does not log, such as a failure.
    """
    phrase = _LOG_PHRASE_BY_OUTCOME.get(end.kind, "")
    event = end.event
    if isinstance(event, e.AttemptSnoozed):
        phrase = "is %s" if event.waits else "snoozed for %s"
        return phrase, (event.waits or format_exact_duration(event.delay),)
    if end.is_final_timeout:
        return f"{phrase}, no further attempt", ()
    if end.kind is OutcomeKind.TIMED_OUT:
        plan = plan_retry(end.job, started_at=end.started_at, failed_at=end.finished_at)
        if plan.until is not None:
            return f"{phrase}, %s", (_describe_retry_period(plan.until),)
    return phrase, ()


def _describe_call(end: AttemptEnd) -> str:
    """Return the words that say that an end is that of a call, and not of each of its items."""
    words = f", in a call for {len(end.job.jobs)} jobs" if end.job.followers else ""
    if not (isinstance(end.event, e.EVENTS_WITH_ITEMS) and end.event.items):
        return words
    jobs = end.event.items.jobs
    failed = sum(len(each.indexes) for job in jobs for each in job.failed)
    failed += sum(len(each.indexes) for job in jobs for each in job.record.given_up)
    return f"{words}, failed items: {failed}" if failed else words


def _describe_next_attempt(end: AttemptEnd, decision: RetryDecision | None) -> str:
    """Return the words about the job's next attempt, or ``""`` if its retries are over."""
    if decision is None or decision.final:
        return ""
    if end.job.followers:
        return f"in a call for {len(end.job.jobs)} jobs, whose unfinished items run again"
    plan = plan_retry(
        end.job,
        started_at=end.started_at,
        failed_at=end.finished_at,
        retry_after=decision.retry_after,
    )
    if plan.delay is None:
        return ""
    deadline = None if end.job.has_progressed else end.job.deadline  # Progress removes it.
    if deadline is not None and deadline <= end.finished_at + plan.delay:
        return "its deadline passes before the next attempt"
    text = f"next attempt in {round(plan.delay.total_seconds(), 1):g} s"
    return text if plan.until is None else f"{text}, {_describe_retry_period(plan.until)}"


def _describe_retry_period(until: datetime) -> str:
    return f"retrying until {until.astimezone(UTC):%Y-%m-%d %H:%M:%S} UTC"
