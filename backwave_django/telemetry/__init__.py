"""Tracing of enqueues, in processes that have set up OpenTelemetry or Sentry.

A job stores the trace context of its enqueue: see ``contexts``. Neither library is imported here
unless the project has imported it.
"""

import sys
import threading
import time
from collections.abc import Callable, Sequence
from contextlib import AbstractContextManager, nullcontext, suppress
from functools import partial
from typing import Final

from backwave_django.conf import get_config, get_setting_problems
from backwave_django.core.lifecycle.job import EnqueueResult, LeasedJob, NewJob
lazy from backwave_django.telemetry import opentelemetry, sentry

type Insert = Callable[[Sequence[NewJob]], tuple[EnqueueResult, ...]]

_OTEL_PROVIDER_GETTERS: Final = (
    ("opentelemetry.trace", "get_tracer_provider"),
    ("opentelemetry.logs", "get_logger_provider"),
    ("opentelemetry.metrics", "get_meter_provider"),
)
_FLUSH_TIMEOUT_SECONDS: Final = 2.0


def has_sentry() -> bool:
    """Return whether this process has initialized version 2 or later of Sentry's SDK."""
    is_initialized = getattr(sys.modules.get("sentry_sdk"), "is_initialized", None)
    return is_initialized is not None and is_initialized()


def reports_to_sentry() -> bool:
    """Return whether Sentry is initialized, and the project has left our integration on."""
    return has_sentry() and get_config().sentry.enabled


def list_active_libraries() -> list[str]:
    """Return which of Sentry and OpenTelemetry this process has set up."""
    is_active = {"Sentry": has_sentry(), "OpenTelemetry": opentelemetry.get_tracer() is not None}
    return [name for name in is_active if is_active[name]]


def insert_in_producer_span(jobs: Sequence[NewJob], insert: Insert) -> tuple[EnqueueResult, ...]:
    """Call ``insert(jobs)`` in a span and return its result.

    Each job stores the span's context.
    """
    if "sentry_sdk" in sys.modules and reports_to_sentry():
        insert = partial(sentry.insert_in_producer_span, insert=insert)
    if "opentelemetry.trace" in sys.modules:
        insert = partial(opentelemetry.insert_in_producer_span, insert=insert)
    return insert(jobs)


def add_creation_span(job: NewJob) -> NewJob:
    """Return a schedule's new job with the trace context of a new span.

    Raises nothing.
    """
    if "opentelemetry.trace" not in sys.modules:
        return job
    return opentelemetry.add_creation_span(job)


def trace_id(job: LeasedJob) -> str | None:
    """Return the ID of the trace that ``job`` was enqueued in, or that of its shared call."""
    context = _find_context_of_call(job) if job.followers else job.trace
    # In each stored format, the trace ID is the second field.
    parts = str(context).split("-")
    return parts[1] if len(parts) > 1 else None


def _find_context_of_call(leader: LeasedJob) -> str | None:
    if opentelemetry.get_tracer() is not None:
        return opentelemetry.find_traceparent_of_call(leader.lease_id)
    return sentry.encode_current_trace_context(None) if reports_to_sentry() else None


def identify_message(job: LeasedJob) -> dict[str, str]:
    """Return the attribute with the job's ID for an attempt's span. A shared call has none."""
    return {} if job.followers else {"messaging.message.id": str(job.job_id)}


def suppress_tracing() -> AbstractContextManager[None]:
    """Return a context manager that keeps a pump's own queries out of Sentry's traces."""
    # ``reports_to_sentry`` reads the settings, and would raise if they are invalid.
    if not has_sentry() or get_setting_problems() or not reports_to_sentry():
        return nullcontext()
    return sentry.suppress_tracing()


def flush() -> None:
    """Wait up to 2 seconds for pending events, spans, logs and metrics to be sent.

    Call this before ``os._exit()``. A process that is killed loses what it has not sent yet.
    """
    providers = [
        getattr(api, getter)()
        for name, getter in _OTEL_PROVIDER_GETTERS
        if (api := sys.modules.get(name))
    ]
    exports = [provider.force_flush for provider in providers if hasattr(provider, "force_flush")]
    if sdk := sys.modules.get("sentry_sdk"):
        exports.append(partial(sdk.flush, timeout=_FLUSH_TIMEOUT_SECONDS))
    # On threads, because OpenTelemetry ignores its timeout while a collector does not respond.
    threads = [threading.Thread(target=export, daemon=True) for export in exports]
    ends_at = time.perf_counter() + _FLUSH_TIMEOUT_SECONDS
    with suppress(RuntimeError):  # a job has left no memory for a thread
        for thread in threads:
            thread.start()
        for thread in threads:
            thread.join(ends_at - time.perf_counter())
