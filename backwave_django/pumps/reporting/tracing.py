"""A span for each attempt, in processes that have set up OpenTelemetry."""

import sys
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Final
from uuid import UUID

lazy from opentelemetry import context, trace
lazy from opentelemetry.trace import Span, Tracer

from backwave_django.core.lifecycle.job import LeasedJob
from backwave_django.core.lifecycle.outcomes import OutcomeKind
from backwave_django.logs import SafeLogger
from backwave_django.pumps.reporting.attempt_log import AttemptEnd, AttemptObserver
from backwave_django.telemetry import identify_message
from backwave_django.telemetry.opentelemetry import (
    build_span_attributes,
    context_from_traceparent,
    get_tracer,
    mark_failed,
    spans_of_calls,
)

logger = SafeLogger("backwave.job")

_NON_ERROR_OUTCOMES: Final = {
    OutcomeKind.SUCCEEDED,
    OutcomeKind.CANCELLED,
    OutcomeKind.SNOOZED,
    OutcomeKind.RELEASED,
}


@contextmanager
def _log_and_suppress_errors() -> Iterator[None]:
    """Log and swallow errors of the block, because a project's sampler must not fail jobs."""
    try:
        yield
    except Exception:
        logger.exception("could not trace an attempt")


class TracingObserver(AttemptObserver):
    """Creates a span for each attempt of one pump, as the parent of the job function's spans."""

    def __init__(self, *, group: str) -> None:
        self._group = group
        self._spans: dict[UUID, Span] = {}

    def on_attempt_started(self, job: LeasedJob) -> None:
        """Begin a span, and make it the current one of the job function."""
        if "opentelemetry.trace" in sys.modules:
            self._activate_span(job)

    def on_attempt_ended(self, end: AttemptEnd) -> None:
        """End the span of an attempt, and record how it ended."""
        if self._spans and (span := self._spans.pop(end.job.lease_id, None)) is not None:
            with _log_and_suppress_errors():
                _record_outcome_on_span(span, end)
                span.end()

    @_log_and_suppress_errors()
    def on_attempt_discarded(self, job: LeasedJob) -> None:
        """End the span of an attempt that lost its lease."""
        span = self._spans.pop(job.lease_id, None)
        if span is not None:
            mark_failed(span, "lease_lost")
            span.end()

    @_log_and_suppress_errors()
    def _activate_span(self, job: LeasedJob) -> None:
        tracer = get_tracer()
        if tracer is None:
            return
        # An attempt that could not get a process of its own begins again on a thread.
        span = self._spans[job.lease_id] = self._spans.get(job.lease_id) or self._start_span(
            tracer, job
        )
        context.attach(trace.set_span_in_context(span))

    def _start_span(self, tracer: Tracer, job: LeasedJob) -> Span:
        traceparents = dict.fromkeys(each.trace for each in job.jobs)
        enqueue_contexts = [context_from_traceparent(each) for each in traceparents]
        enqueues = [trace.get_current_span(each).get_span_context() for each in enqueue_contexts]
        span = tracer.start_span(
            f"process {job.queue}",
            # A shared call belongs to none of its jobs' traces, and only links to them.
            context=context.Context() if job.followers else enqueue_contexts[0],
            kind=trace.SpanKind.CONSUMER,
            links=[trace.Link(each) for each in enqueues if each.is_valid],
            attributes=build_span_attributes("process", job.jobs)
            | identify_message(job)
            | {"messaging.consumer.group.name": self._group, "backwave.attempt": job.attempt},
        )
        if job.followers:
            spans_of_calls[job.lease_id] = span
        return span


def _record_outcome_on_span(span: Span, end: AttemptEnd) -> None:
    span.set_attribute("backwave.outcome", end.kind.value)
    span.set_attribute("backwave.wait_seconds", end.wait_seconds)
    if end.kind not in _NON_ERROR_OUTCOMES:
        failure = getattr(end.event, "failure", None)
        mark_failed(span, failure.error_class if failure else end.kind.value)
