"""Spans and trace propagation with versions 2 and 3 of Sentry's SDK.

The SDK has two tracing APIs. Version 3 streams spans. Version 2 collects them in transactions,
unless the project has turned streaming on. This module hides the difference.

Import it only if ``telemetry.has_sentry()`` is true.
"""

from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from typing import Any, Final

import sentry_sdk
from msgspec.structs import replace

from backwave_django.core.lifecycle.job import EnqueueResult, LeasedJob, NewJob
from backwave_django.logs import SafeLogger
from backwave_django.telemetry.contexts import decode_sentry_headers, encode_trace_context

logger = SafeLogger("backwave.job")

type Attributes = Mapping[str, str | int | float]

_SPAN_ORIGIN: Final = "auto.queue.backwave"
#: A made-up trace ID and span ID, followed by the flag for "not sampled".
_UNSAMPLED_TRACE_HEADERS: Final = {"sentry-trace": f"{'1' * 32}-{'1' * 16}-0"}
#: The types of the installed version describe only one of the two APIs.
_sdk: Final[Any] = sentry_sdk


@contextmanager
def log_and_suppress_errors() -> Iterator[None]:
    """Log and swallow the errors of the block, because a failing Sentry must fail no job."""
    try:
        yield
    except Exception:
        logger.warning("could not report to Sentry", exc_info=True)


def is_celery_task(wire_name: str) -> bool:
    """Return whether a job runs a Celery task, which Sentry's own integration reports."""
    return wire_name.startswith("celery:")


def _uses_span_streaming() -> bool:
    if not hasattr(_sdk, "start_transaction"):
        return True
    options = _sdk.get_client().options
    experiments = options.get("_experiments") or {}
    return (options.get("trace_lifecycle") or experiments.get("trace_lifecycle")) == "stream"


class Span:
    """A span that is the current one of its scope, from its creation until ``end``."""

    def __init__(self, span: Any, *, transaction: Any = None) -> None:
        self._span = span
        self._transaction = transaction
        span.__enter__()

    def set(self, attributes: Attributes) -> None:
        """Add attributes to the span."""
        setter = self._span.set_attribute if _uses_span_streaming() else self._span.set_data
        for key, value in attributes.items():
            setter(key, value)

    def end(self, *, has_failed: bool) -> None:
        """End the span, and its transaction if it has started one."""
        for span in filter(None, (self._span, self._transaction)):
            if _uses_span_streaming():
                span.status = "error" if has_failed else "ok"
            else:
                span.set_status("internal_error" if has_failed else "ok")
            span.__exit__(None, None, None)


def continue_trace(stored: str | None) -> None:
    """Put the current scopes into the trace that a job has stored, or else into a new trace."""
    continue_from = _sdk.traces.continue_trace if _uses_span_streaming() else _sdk.continue_trace
    continue_from(decode_sentry_headers(stored))


def start_root_span(name: str, *, op: str, stored: str | None, attributes: Attributes) -> Span:
    """Start this process's outermost span in the trace that a job has stored, or in a new one."""
    headers = decode_sentry_headers(stored)
    if _uses_span_streaming():
        _sdk.traces.continue_trace(headers)
        span_attributes = {
            "sentry.op": op,
            "sentry.origin": _SPAN_ORIGIN,
            "sentry.segment.name.source": "task",
        }
        return Span(
            _sdk.traces.start_span(
                name=name, attributes={**span_attributes, **attributes}, parent_span=None
            )
        )
    continued = _sdk.continue_trace(headers, "queue.task.backwave", name, "task", _SPAN_ORIGIN)
    transaction = _sdk.start_transaction(continued).__enter__()
    span = Span(
        transaction.start_child(op=op, name=name, origin=_SPAN_ORIGIN), transaction=transaction
    )
    span.set(attributes)
    return span


def _start_child_span(name: str, *, op: str, attributes: Attributes) -> Span | None:
    """Start a child of the current span.

    Return ``None`` if there is no current span.
    """
    if _uses_span_streaming():
        if _sdk.traces.get_current_span() is None:
            return None
        span_attributes = {"sentry.op": op, "sentry.origin": _SPAN_ORIGIN, **attributes}
        return Span(_sdk.traces.start_span(name=name, attributes=span_attributes))
    if _sdk.get_current_span() is None:
        return None
    span = Span(_sdk.start_span(op=op, name=name, origin=_SPAN_ORIGIN))
    span.set(attributes)
    return span


def encode_current_trace_context(traceparent: str | None) -> str | None:
    """Return what a job stores to continue the current span, next to a W3C ``traceparent``."""
    sentry_trace = _sdk.get_traceparent()
    if not sentry_trace:
        return traceparent
    return encode_trace_context(
        traceparent, sentry_trace=sentry_trace, baggage=_sdk.get_baggage() or ""
    )


def messaging_attributes(jobs: Sequence[NewJob | LeasedJob]) -> dict[str, str | int | float]:
    """Return the attributes that Sentry's queue monitoring reads of producers and consumers."""
    attributes: dict[str, str | int | float] = {
        "messaging.system": "backwave",
        "messaging.message.body.size": sum(len(job.payload.encode()) for job in jobs),
    }
    if len(jobs) > 1:
        attributes["messaging.batch.message_count"] = len(jobs)
    if len({job.queue for job in jobs}) == 1:
        attributes["messaging.destination.name"] = jobs[0].queue
    return attributes


def insert_in_producer_span(
    jobs: Sequence[NewJob], insert: Callable[[Sequence[NewJob]], tuple[EnqueueResult, ...]]
) -> tuple[EnqueueResult, ...]:
    """Call ``insert(jobs)`` in a span and return its result. Each job stores the span's context.

    Outside any span, the jobs store nothing. They would otherwise all join the one trace that the
    SDK gives a whole process, and share its sampling decision.
    """
    names = {job.wire_name for job in jobs}
    span = None
    results = None
    with log_and_suppress_errors():
        if not all(map(is_celery_task, names)):
            name = jobs[0].wire_name if len(names) == 1 else "several job types"
            span = _start_child_span(
                name, op="queue.publish", attributes=messaging_attributes(jobs)
            )
        if span is not None:
            stored = {
                trace: encode_current_trace_context(trace) for trace in {job.trace for job in jobs}
            }
            jobs = [replace(job, trace=stored[job.trace]) for job in jobs]
    try:
        results = insert(jobs)
        return results
    finally:
        if span is not None:
            with log_and_suppress_errors():
                if results is not None and len(results) == 1:
                    span.set({"messaging.message.id": str(results[0].id)})
                span.end(has_failed=results is None)


@contextmanager
def suppress_tracing() -> Iterator[None]:
    """Run the block, and the threads that it starts, in a trace that is not sampled.

    With streaming, each query outside a span becomes a trace of its own. Besides the noise, sending
    those would open a connection that the forks of this process then share.
    """
    with _sdk.new_scope():
        stop_sampling()
        yield


@log_and_suppress_errors()
def stop_sampling() -> None:
    """Put the current scope into a trace that is not sampled, until something starts another."""
    if _uses_span_streaming():
        _sdk.get_current_scope().generate_propagation_context(_UNSAMPLED_TRACE_HEADERS)
