"""Lets a debugger see the variables of a Celery task that has raised."""

from collections.abc import Iterator
from contextlib import contextmanager

lazy from celery.app import trace

from backwave_django.jobs.declare.registry import registry


@contextmanager
def keep_frames_of_celery_tasks() -> Iterator[None]:
    """Keep Celery from clearing the frames of a failed task, in the whole process."""
    if registry.source is None:
        yield
        return
    original = getattr(trace, "traceback_clear", None)
    trace.traceback_clear = lambda *_args, **_kwargs: None
    try:
        yield
    finally:
        trace.traceback_clear = original
