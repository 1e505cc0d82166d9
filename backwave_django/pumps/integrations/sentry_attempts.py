"""Reports one attempt to Sentry: its span and its failure.

An exception is captured where it is caught, before anything logs it. A timeout or a crash has no
exception, so it is captured when the attempt ends.

Import this module only if ``telemetry.has_sentry()`` is true.
"""

from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from contextvars import copy_context
from datetime import datetime
from functools import partial
from typing import Final

import sentry_sdk
lazy from sentry_sdk.types import Event, Hint

from backwave_django import telemetry
from backwave_django.core.driver import events as e
from backwave_django.core.driver.verdicts import decide_outcome
from backwave_django.core.errors import JobTimedOut
from backwave_django.core.lifecycle.job import LeasedJob
from backwave_django.core.lifecycle.outcomes import FAILURE_KINDS, Failure
from backwave_django.core.lifecycle.stacks import add_stack
from backwave_django.core.lifecycle.states import JobState
from backwave_django.pumps.reporting.attempt_log import AttemptEnd
from backwave_django.pumps.reporting.variables import hide_frame_locals
from backwave_django.sentry import events, masking
from backwave_django.telemetry import sentry as spans
from backwave_django.telemetry.sentry import log_and_suppress_errors

_TIMEOUT_FAILURE: Final = Failure("backwave_django.JobTimedOut", "the attempt exceeded its timeout")


@contextmanager
def sentry_attempt_scope(
    job: LeasedJob, *, now: datetime, pump_span: str | None
) -> Iterator[SentryAttempt | None]:
    """Give the block its own Sentry user, tags and breadcrumbs, and yield the attempt's reporter.

    The reporter is ``None`` if the integration is turned off. In a job's own process, ``pump_span``
    is the ``hand_over()`` of the pump's reporter.
    """
    attempt = None
    with ExitStack() as stack:
        with log_and_suppress_errors():
            scope = stack.enter_context(sentry_sdk.isolation_scope())
            scope.clear_breadcrumbs()  # those that the process has left before this job
            if telemetry.reports_to_sentry():
                attempt = SentryAttempt(pump_span)
                stack.callback(attempt.discard)
                attempt.begin(job, now=now)
        yield attempt


class SentryAttempt:
    """Reports one attempt. Create it inside the attempt's isolation scope. No method raises.

    If the attempt has its own process, that process reports the exception and the spans of the job
    function. The pump reports the rest, because it outlives a crash.
    """

    def __init__(self, pump_span: str | None) -> None:
        self._pump_span = pump_span
        #: The attempt's scopes, for the pump's thread, which reports a timeout.
        self._context = copy_context()
        #: The open span, in a list so that only one of two threads can take it.
        self._spans: list[spans.Span] = []
        self._captured_error: BaseException | None = None
        self._is_shared_call = False

    def begin(self, job: LeasedJob, *, now: datetime) -> None:
        """Describe the job in the current scope, and start its span."""
        self._is_shared_call = bool(job.followers)
        events.drop_duplicate_log_events()
        events.tag_scope(job)
        scope = sentry_sdk.get_isolation_scope()
        scope.add_event_processor(self._drop_duplicate_log_event)
        masker = masking.mask_attempt(job)
        if spans.is_celery_task(job.wire_name):
            spans.continue_trace(None)
            if sentry_sdk.get_client().get_integration("celery") is not None:
                # Sentry's Celery integration starts the task's trace. The queries around the task
                # are only Backwave's own.
                spans.stop_sampling()
            return
        start_span = partial(spans.start_root_span, job.wire_name)
        # In a job's own process, the span is a child of the one that the pump has started.
        if self._pump_span is not None:
            self._spans.append(start_span(op="function", stored=self._pump_span, attributes={}))
        else:
            attributes = _build_span_attributes(job, now=now)
            stored = None if job.followers else job.trace  # A shared call has a trace of its own.
            self._spans.append(start_span(op="queue.process", stored=stored, attributes=attributes))
        masker.adopt_current_span()

    def hand_over(self) -> str:
        """Return the context of the attempt's span, for the job's own process to continue."""
        span_context = None
        with log_and_suppress_errors():
            span_context = spans.encode_current_trace_context(None)
        return span_context or ""

    @log_and_suppress_errors()
    def on_attempt_failed(self, job: LeasedJob, error: BaseException, *, is_final: bool) -> None:
        """Send the exception that has failed the attempt, if it is to be reported."""
        if events.should_report_failure(job.wire_name, is_final=is_final):
            self._captured_error = error
            with hide_frame_locals(error, job), sentry_sdk.new_scope() as scope:
                if self._is_shared_call and not job.followers:  # The error is from ``ctx.fail``.
                    scope.set_tag("job_id", str(job.job_id))
                    masking.mask_attempt(job)
                events.capture_exception(error, is_final=is_final)

    @log_and_suppress_errors()
    def on_died_after_commit(self, job: LeasedJob, failure: Failure) -> None:
        """Send the death as a final failure, because nothing retries the job's callbacks."""
        if events.should_report_failure(job.wire_name, is_final=True):
            events.capture_failure(failure, wire_name=job.wire_name, is_final=True)

    @log_and_suppress_errors()
    def on_attempt_ended(self, end: AttemptEnd) -> None:
        """Report a failure without an exception, and end the span."""
        context = self._context.copy()
        try:
            if self._pump_span is None:
                context.run(_send_failure_without_exception, end)
        finally:
            context.run(self._end_span, end.kind.value, has_failed=end.kind in FAILURE_KINDS)

    @log_and_suppress_errors()
    def discard(self) -> None:
        """End the span if it is still open, because the attempt's result was discarded."""
        self._captured_error = None
        self._end_span("discarded", has_failed=True)

    def _end_span(self, outcome: str, *, has_failed: bool) -> None:
        try:
            span = self._spans.pop()
        except IndexError:
            return
        span.set({"backwave.outcome": outcome})
        span.end(has_failed=has_failed)

    def _drop_duplicate_log_event(self, event: Event, hint: Hint) -> Event | None:
        """Drop a log event about a failure that we report. Django's tasks log theirs."""
        if "log_record" not in hint or "exc_info" not in hint:
            return event
        error = hint["exc_info"][1]
        return None if error is self._captured_error or isinstance(error, JobTimedOut) else event


def _build_span_attributes(job: LeasedJob, *, now: datetime) -> dict[str, str | int | float]:
    return spans.messaging_attributes(job.jobs) | {
        **telemetry.identify_message(job),
        "messaging.message.retry.count": job.attempt - 1,
        "messaging.message.receive.latency": (now - job.waiting_since(now)).total_seconds() * 1000,
    }


def _send_failure_without_exception(end: AttemptEnd) -> None:
    job = end.job
    event = end.event
    # Only a timeout ends an attempt without an event.
    if event is None:
        failure = _TIMEOUT_FAILURE
        is_final = end.is_final_timeout
    elif isinstance(event, e.AttemptCrashed | e.AttemptUndecodable):
        failure = event.failure
        is_final = _is_final_outcome(event, end)
    else:
        return
    if events.should_report_failure(job.wire_name, is_final=is_final):
        failure = add_stack(failure, end.sample)
        events.capture_failure(failure, wire_name=job.wire_name, is_final=is_final)


def _is_final_outcome(event: e.ReportableAttemptEnd, end: AttemptEnd) -> bool:
    outcome = decide_outcome(event, job=end.job, signalled=None, now=end.finished_at)
    return outcome.state is not JobState.SCHEDULED and not end.job.followers
