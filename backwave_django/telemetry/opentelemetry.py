"""Traces with OpenTelemetry, in processes that have set it up.

Jobs keep the W3C trace context of the span that enqueued them. Attributes follow version 1.45 of
OpenTelemetry's conventions for messaging. Payloads and the messages of exceptions are left out.
"""

import sys
from collections.abc import Callable, Sequence
from functools import lru_cache
from typing import Final
from uuid import UUID
from weakref import WeakValueDictionary

from msgspec.structs import replace
lazy from opentelemetry.context import Context, attach
lazy from opentelemetry.trace import Span, SpanKind, StatusCode, Tracer, TracerProvider, use_span
lazy from opentelemetry.trace.propagation import tracecontext

from backwave_django.core.lifecycle.job import EnqueueResult, LeasedJob, NewJob
from backwave_django.logs import SafeLogger, warn_once

logger = SafeLogger("backwave.job")

_SCHEMA_URL: Final = "https://opentelemetry.io/schemas/1.45.0"
_TRACEPARENT_HEADER: Final = "traceparent"
_QUEUE_ATTRIBUTE: Final = "messaging.destination.name"

#: The open span of each shared call, by its leader's lease, for log lines outside its context.
spans_of_calls: Final[WeakValueDictionary[UUID, Span]] = WeakValueDictionary()


def get_tracer() -> Tracer | None:
    """Return the tracer, or ``None`` if this process has no working provider of OpenTelemetry."""
    api = sys.modules.get("opentelemetry.trace")
    if api is None:
        return None  # any setup of it imports this module
    try:
        provider = api.get_tracer_provider()
        if isinstance(provider, api.ProxyTracerProvider):
            return None
        return _get_cached_tracer(provider)
    except Exception as error:  # a project's provider must not fail an enqueue or halt a pump
        # Django would email an error, and sending that email may enqueue a job. So only warn.
        warn_once("jobs are not traced, because OpenTelemetry's provider raised %s", repr(error))
        return None


@lru_cache(maxsize=1)
def _get_cached_tracer(provider: TracerProvider) -> Tracer:
    return provider.get_tracer("backwave_django", schema_url=_SCHEMA_URL)


def insert_in_producer_span(
    jobs: Sequence[NewJob], insert: Callable[[Sequence[NewJob]], tuple[EnqueueResult, ...]]
) -> tuple[EnqueueResult, ...]:
    """Call ``insert(jobs)`` in a span and return its result.

    Each job stores the span's context.
    """
    tracer = get_tracer()
    if tracer is None:
        return insert(jobs)
    initial_attributes = build_span_attributes("send", jobs)
    queue = initial_attributes.get(_QUEUE_ATTRIBUTE)
    name = f"send {queue}" if queue else "send"
    try:
        span = tracer.start_span(name, kind=SpanKind.PRODUCER, attributes=initial_attributes)
    except Exception as error:  # The SDK catches the errors of processors, but not of samplers.
        warn_once("an enqueue was not traced, because OpenTelemetry raised %s", repr(error))
        span = None
    if span is None:
        return insert(jobs)
    with use_span(span, end_on_exit=True, record_exception=False, set_status_on_exception=False):
        trace = current_traceparent()
        try:
            results = insert([replace(job, trace=trace) for job in jobs])
        except BaseException as error:
            mark_failed(span, type(error).__qualname__)
            raise
        if len(results) == 1:  # which may be an earlier job with the same unique key
            span.set_attribute("messaging.message.id", str(results[0].id))
        return results


def add_creation_span(job: NewJob) -> NewJob:
    """Return a schedule's new job with the trace context of a new span.

    If tracing fails, this logs the error and returns ``job`` unchanged.
    """
    tracer = get_tracer()
    if tracer is None:
        return job
    try:
        initial_attributes = build_span_attributes("create", [job])
        initial_attributes |= {
            "messaging.message.id": str(job.id),
            "backwave.schedule": job.schedule or "",
        }
        name = f"create {job.queue}"
        with tracer.start_as_current_span(
            name, kind=SpanKind.PRODUCER, attributes=initial_attributes
        ):
            return replace(job, trace=current_traceparent())
    except Exception:  # a project's sampler must not halt a pump
        logger.exception("could not trace a job of schedule %s", job.schedule)
        return job


def build_span_attributes(
    operation: str, jobs: Sequence[NewJob | LeasedJob]
) -> dict[str, str | int]:
    """Return the initial attributes of a span about ``jobs``."""
    values: dict[str, str | int] = {
        "messaging.system": "backwave",
        "messaging.operation.name": operation,
        "messaging.operation.type": operation,
    }
    if len(jobs) > 1:
        values["messaging.batch.message_count"] = len(jobs)
    if len({job.queue for job in jobs}) == 1:
        values[_QUEUE_ATTRIBUTE] = jobs[0].queue
    if len({job.wire_name for job in jobs}) == 1:
        values["backwave.job.type"] = jobs[0].wire_name
    return values


def mark_failed(span: Span, error: str) -> None:
    """Mark a span as failed.

    ``error`` is the kind of error, such as a class, not a message.
    """
    span.set_attribute("error.type", error)
    span.set_status(StatusCode.ERROR)


def current_traceparent() -> str | None:
    """Return the current span's W3C ``traceparent`` header, which jobs store."""
    carrier: dict[str, str] = {}
    tracecontext.TraceContextTextMapPropagator().inject(carrier)
    return carrier.get(_TRACEPARENT_HEADER)


def find_traceparent_of_call(lease_id: UUID) -> str | None:
    """Return the header of a shared call's span. In a job's own process, it is the current one."""
    if (span := spans_of_calls.get(lease_id)) is None:
        return current_traceparent()
    with use_span(span):
        return current_traceparent()


def context_from_traceparent(traceparent: str | None) -> Context:
    """Return the context for a ``traceparent`` header, or an empty context if it is invalid."""
    carrier = {_TRACEPARENT_HEADER: traceparent or ""}
    return tracecontext.TraceContextTextMapPropagator().extract(carrier, Context())


def attach_parent_span(span: str | None) -> None:
    """Make this thread's next spans children of ``span``, a header from another process."""
    if span is not None:
        attach(context_from_traceparent(span))
