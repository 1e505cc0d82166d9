"""Jobs with a process of their own, for tests of their telemetry."""

import os

from opentelemetry import logs, metrics, trace

import backwave_django as backwave

ONCE = backwave.Retry(max_attempts=1)


@backwave.job("watched.fatal", retry=ONCE, own_process=True)
def fatal() -> None:
    """End the process without any output."""
    os._exit(7)


@backwave.job("watched.sender", retry=ONCE, own_process=True)
def sender() -> None:
    """Enqueue a job that ends its process, log a line and count."""
    fatal.enqueue()
    logs.get_logger(__name__).emit(body="logged apart")
    metrics.get_meter(__name__).create_counter("counted_apart").add(1)


@backwave.job("watched.unheard", retry=ONCE, own_process=True, timeout=2)
def unheard() -> None:
    """End a span that the collector never accepts."""
    trace.get_tracer(__name__).start_span("hangs").end()
