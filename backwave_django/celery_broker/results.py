"""Adapts any Celery result backend to Backwave's transactions and its test ``Harness``."""

from __future__ import annotations

import time
from collections.abc import Callable
from contextvars import ContextVar
from datetime import timedelta
from functools import partial
from typing import Any, Final

from celery import Task, exceptions, signals, states
from celery.backends.base import DisabledBackend
from celery.worker.request import Request
from django.utils import timezone

from backwave_django.celery_broker.connections import (
    in_harness,
    is_autocommit_off,
    jobs_connection,
    outside_transaction,
)
from backwave_django.celery_broker.steps import step_of
from backwave_django.core.errors import InsideTransaction
from backwave_django.jobs import ports
from backwave_django.logs import warn_once
from backwave_django.pumps.joblog import current_log
from backwave_django.store.report.celery_values import Success

#: How much virtual time a harness lets pass for a ``get()`` without a timeout.
_WITHOUT_TIMEOUT: Final = timedelta(days=1)
#: How long a transaction may keep asking for the state of a task that it has published.
_POLLING_SECONDS: Final = 5.0
_LOOKS: Final = 10
#: A task stores a larger result itself, so that it does not delay the pump.
_MAX_LEFT: Final = 10_000
#: Whether storing its result is the last thing that the running task does.
_is_last: Final = ContextVar("backwave_celery_is_last", default=False)
_UNSEEN: Final = (
    "cannot wait for a task in the transaction that published tasks: pumps see "
    "them only after the commit; wait after it, or use transaction.non_atomic_requests"
)


def adopt(backend: Any) -> None:
    """Patch a Celery result backend, once, to respect Backwave's transactions and ``Harness``."""
    if "mark_as_done" not in vars(backend):
        backend.mark_as_done = partial(_mark_as_done, backend.mark_as_done)
        for name in ("mark_as_done", "mark_as_failure", "mark_as_retry"):
            setattr(backend, name, partial(_mark, getattr(backend, name)))
        backend.store_result = partial(_store_result, backend, backend.store_result)
        if not isinstance(backend, DisabledBackend):
            backend.wait_for_pending = partial(_wait, backend.wait_for_pending)
            backend.get_task_meta = partial(_poll, backend.get_task_meta)
            backend.iter_native = partial(_wait, backend.iter_native)


class _Published:
    """The Celery tasks sent in the open transaction, kept as an ``on_commit`` callback."""

    def __init__(self) -> None:
        #: When the state of each task was asked for.
        self.asked_at: dict[str, list[float]] = {}

    def __call__(self) -> None:
        self.asked_at.clear()


def note_publication(task_id: str) -> None:
    """Remember that the open transaction sent this task, to detect a wait that cannot end."""
    connection = jobs_connection()
    if connection.in_atomic_block:
        if (published := _published()) is None:
            connection.on_commit(published := _Published())
        published.asked_at[task_id] = []


def _published() -> _Published | None:
    callbacks = (entry[1] for entry in jobs_connection().run_on_commit)
    return next((each for each in callbacks if isinstance(each, _Published)), None)


def _poll(original: Callable[..., Any], task_id: str, *args: Any, **kwargs: Any) -> Any:
    """Read a task's state. Raise if the transaction that sent the task keeps polling for it."""
    meta, published = original(task_id, *args, **kwargs), _published()
    times = None if published is None or in_harness() else published.asked_at.get(task_id)
    if times is not None and meta["status"] == states.PENDING:
        times.append(time.perf_counter())
        if len(times) > _LOOKS and times[-1] - times[0] > _POLLING_SECONDS:
            raise InsideTransaction(_UNSEEN)
    return meta


def _mark(original: Callable[..., Any], task_id: str, *args: Any, **kwargs: Any) -> Any:
    """Call a backend's ``mark_as_*`` method, but later if a task hook has a transaction open."""
    call, step = partial(original, task_id, *args, **kwargs), step_of(task_id)
    if step is None or step.postponed is None or not (step.awaits_hook or is_autocommit_off()):
        return call()
    return step.postponed.append(call)


def _mark_as_done(original: Callable[..., Any], task_id: str, *args: Any, **kwargs: Any) -> None:
    call, step = partial(original, task_id, *args, **kwargs), step_of(task_id)
    if step is not None and step.has_returned and step.has_next_steps:
        step.end(call)
    elif step is not None and step.has_returned and not _has_hooks(step.request):
        token = _is_last.set(True)
        try:
            call()
        finally:
            _is_last.reset(token)
    else:
        call()


def _has_hooks(request: Any) -> bool:
    """Return whether code of the project runs after a success, and may read the result."""
    task = request.task
    return bool(
        type(request) is not Request
        or signals.task_success.receivers
        or signals.task_postrun.receivers
        or getattr(task.on_success, "__func__", None) is not Task.on_success
        or getattr(task.after_return, "__func__", None) is not Task.after_return
    )


def leave_to_pump(name: str, value: bytes, *, keep_for: timedelta | None) -> bool:
    """Queue a Celery result for the pump to store. Return false if the caller must store it.

    A pump stores many results at once. A connection and a commit for each would cost more than a
    short task does.
    """
    log = current_log.get(None)
    if not _is_last.get() or log is None or log.board.results is None or len(value) > _MAX_LEFT:
        return False
    expires_at = None if keep_for is None else timezone.now() + keep_for
    log.board.results.append(Success(name, value, expires_at, log.lease_id))
    return True


def _store_result(
    backend: Any,
    original: Callable[..., Any],
    task_id: str,
    result: Any,
    state: str,
    *args: Any,
    **kwargs: Any,
) -> Any:
    """Store a task's state. A custom state is committed at once, and shown as job progress."""
    call, step = partial(original, task_id, result, state, *args, **kwargs), step_of(task_id)
    if step is None or state in states.READY_STATES | {states.RETRY}:
        return call()
    if step.has_begun:
        meta = result if isinstance(result, dict) else {}
        done, total = _number(meta.get("current", meta.get("done"))), _number(meta.get("total"))
        step.ctx.progress(done or 0, total, meta.get("description") or state)
    # The task's own transaction may have locked the row of another backend, such as django-db.
    return outside_transaction(call) if getattr(backend, "is_backwave", False) else call()


def _number(value: Any) -> int | None:
    try:
        return int(value)
    except (TypeError, ValueError, OverflowError):
        return None


def _wait(
    original: Callable[..., Any], result: Any, timeout: Any = None, *args: Any, **kwargs: Any
) -> Any:
    """Wait for a Celery result; a test ``Harness`` runs jobs first. Raises if it can never come."""
    advance = ports.get_ports().advance
    if advance is not None and not _has_ended(result):
        patience = _WITHOUT_TIMEOUT if timeout is None else timedelta(seconds=timeout)
        advance(patience, partial(_has_ended, result))
        if not _has_ended(result):
            raise exceptions.TimeoutError("The operation timed out.")
    elif advance is None and _published() is not None and not _has_ended(result):
        raise InsideTransaction(_UNSEEN)
    elif advance is None and _reads_snapshot(result.backend) and not _has_ended(result):
        warn_once("get() waits in a transaction that never sees a later result: wait outside it")
    return original(result, timeout, *args, **kwargs)


def _reads_snapshot(backend: Any) -> bool:
    """Return whether the open transaction cannot see results that are stored later."""
    connection = jobs_connection()
    is_in_database = hasattr(backend, "is_backwave") or hasattr(backend, "TaskModel")
    # On MySQL, Backwave refuses any isolation level but READ COMMITTED.
    if not (is_in_database and connection.in_atomic_block) or connection.vendor == "mysql":
        return False
    if connection.vendor == "sqlite":
        return True
    with connection.cursor() as cursor:
        cursor.execute("SHOW transaction_isolation")
        return cursor.fetchone()[0] in {"repeatable read", "serializable"}


def _has_ended(result: Any) -> bool:
    """Return whether ``get()`` on this Celery result would return or raise without waiting."""
    parent = result.parent
    while parent is not None and not parent.failed():
        parent = parent.parent
    return parent is not None or bool(result.ready())
