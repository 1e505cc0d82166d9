"""Jobs that fail, for those who watch from outside."""

import os
from datetime import timedelta

import sentry_sdk
from opentelemetry import _logs, metrics, trace

import backwave_django as backwave

TWICE = backwave.Retry(max_attempts=2, initial=timedelta(0))
ONCE = backwave.Retry(max_attempts=1)


@backwave.job("watched.charge", retry=TWICE)
def charge(order: int) -> None:
    """Fail for one reason, with another message for each order."""
    sentry_sdk.set_tag(f"order-{order}", "seen")
    raise ConnectionError(f"no answer about order {order}")


@backwave.job("watched.apart", retry=ONCE, own_process=True)
def apart() -> None:
    """Fail in a process that ends right afterwards."""
    raise ValueError("no such order")


@backwave.job("watched.fatal", retry=ONCE, own_process=True)
def fatal() -> None:
    """End the process, and say nothing."""
    os._exit(7)


@backwave.job("watched.late", retry=ONCE, timeout=timedelta(seconds=0.1))
def late(ctx: backwave.JobContext = backwave.context()) -> None:
    """Exceed the timeout, and end without an exception."""
    ctx.wait(timedelta(minutes=1))


@backwave.job("watched.sender", retry=ONCE, own_process=True)
def sender() -> None:
    """Enqueue a job that ends its process, log a line and count."""
    fatal.enqueue()
    _logs.get_logger(__name__).emit(body="logged apart")
    metrics.get_meter(__name__).create_counter("counted_apart").add(1)


@backwave.job("watched.unheard", retry=ONCE, own_process=True, timeout=2)
def unheard() -> None:
    """End a span that the collector never accepts."""
    trace.get_tracer(__name__).start_span("hangs").end()
