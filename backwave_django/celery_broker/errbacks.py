"""Makes Celery 5.5 and 5.6 call errbacks as Celery 5.7 does, with any result backend.

An *errback* is a task that Celery calls after a failure. The earlier versions let two errors escape
from there, after which the failure would be reported again, and the errbacks called again.
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import nullcontext
from functools import partial
from typing import Any

from celery import VERSION
from celery.app.task import Context
from celery.exceptions import NotRegistered
from celery.utils.functional import arity_greater

from backwave_django.celery_broker.connections import jobs_connection
from backwave_django.celery_broker.task_attempts import current_task_attempt
from backwave_django.logs import SafeLogger
from backwave_django.store import celery_results as tables

logger = SafeLogger("backwave.job")


def patch_errbacks(backend: Any) -> None:
    """Patch the methods with which a result backend calls errbacks. Call it once per backend."""
    if VERSION < (5, 7):
        backend.chord_error_from_stack = partial(_fail_chord_body, backend.chord_error_from_stack)
        backend._call_task_errbacks = partial(_call_errbacks, backend, backend._call_task_errbacks)  # noqa: SLF001 - no public hook


def _fail_chord_body(original: Callable[..., Any], callback: Any, exc: Any = None) -> Any:
    """Fail the body of a chord, which needs an ID for that. A chain has none of its own."""
    if not callback.id:
        callback.set(task_id=callback.freeze().id)
    return original(callback, exc)


def _call_errbacks(
    backend: Any, original: Callable[..., None], request: Any, error: Any, traceback: Any
) -> None:
    """Call or publish a task's errbacks.

    An errback's own exception is only logged. A failure to publish an errback is raised.
    """
    if current_task_attempt.get() is None:  # The caller of an eager task gets all exceptions.
        original(request, error, traceback)
        return
    to_publish = []
    for errback in map(backend.app.signature, request.errbacks):
        if not _is_called_directly(errback):
            to_publish.append(errback)
            continue
        try:
            # A query that fails must not break a transaction, such as that of a chord's end.
            with tables.transaction() if jobs_connection().in_atomic_block else nullcontext():
                errback(request, error, traceback)
        except Exception:
            logger.exception("errback %s of task %s failed", errback.name, request.id)
    if to_publish:
        fields = {name: getattr(request, name) for name in ("id", "root_id", "delivery_info")}
        original(Context(fields, errbacks=to_publish), error, traceback)


def _is_called_directly(errback: Any) -> bool:
    """Return whether Celery calls an errback with the request and the error, without a message."""
    try:
        header = getattr(errback.type, "__header__", None)
    except NotRegistered:
        return False
    # The header of a bound task is a partial.
    return header is not None and not isinstance(header, partial) and arity_greater(header, 1)
