"""Adapts any Celery result backend to Backwave's transactions and its test ``Harness``.

``patch_result_backend`` wraps the backend's methods with the functions below, each of which gets
the method that it wraps as ``original``.

*Follow-ups* are the tasks that a chain, a chord or a callback sends next.
"""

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
    call_outside_transaction,
    is_autocommit_off,
    is_test_harness_active,
    jobs_connection,
)
from backwave_django.celery_broker.task_attempts import get_running_attempt
from backwave_django.core.errors import InsideTransaction
from backwave_django.jobs import ports
from backwave_django.jobs.enqueue.owners import current_owner
from backwave_django.logs import warn_once
from backwave_django.pumps.joblog import current_log
from backwave_django.pumps.reporting.deferred_writes import DeferredWrite, current_deferred_writes
from backwave_django.store.report.celery_values import CeleryTaskResult
from backwave_django.store.store import DatabaseStore

#: How much virtual time a harness lets pass for a ``get()`` without a timeout.
_DEFAULT_VIRTUAL_WAIT: Final = timedelta(days=1)
#: A transaction may ask for the state of a task that it has published. But if it exceeds both
#: this time and this number of polls, it is taken to be waiting for the task.
_POLLING_SECONDS: Final = 5.0
_MAX_PENDING_POLLS: Final = 10
#: A task stores a larger result itself, so that it does not delay the pump.
_MAX_DEFERRED_RESULT_BYTES: Final = 10_000
#: Whether storing its result is the last thing that the running task does.
_is_storing_final_result: Final = ContextVar("backwave_celery_is_last", default=False)
_WAIT_IN_TRANSACTION_MESSAGE: Final = (
    "cannot wait for a task in the transaction that published tasks: pumps see "
    "them only after the commit; wait after it, or use transaction.non_atomic_requests"
)


def patch_result_backend(backend: Any) -> None:
    """Patch a Celery result backend to respect Backwave's transactions and ``Harness``.

    A second call changes nothing.
    """
    # The instance has this attribute only if it has been patched before.
    if "mark_as_done" not in vars(backend):
        backend.mark_as_done = partial(_mark_as_done_with_follow_ups, backend.mark_as_done)
        backend.mark_as_failure = partial(_mark_as_failure_and_note_it, backend.mark_as_failure)
        for name in ("mark_as_done", "mark_as_failure", "mark_as_retry"):
            setattr(backend, name, partial(_mark_result_now_or_after_hooks, getattr(backend, name)))
        backend.store_result = partial(
            _store_state_and_report_progress, backend, backend.store_result
        )
        if not isinstance(backend, DisabledBackend):
            backend.wait_for_pending = partial(_wait_for_result, backend.wait_for_pending)
            backend.get_task_meta = partial(
                _get_task_meta_or_detect_deadlock, backend.get_task_meta
            )
            backend.iter_native = partial(_wait_for_result, backend.iter_native)


class _UncommittedTasks:
    """The Celery tasks that the open transaction has sent.

    No pump sees them before the commit, so a wait for one of them would never end. This object is
    registered as an ``on_commit`` callback only so that Django drops it when the transaction ends.
    """

    def __init__(self) -> None:
        #: When the state of each task was asked for.
        self.state_polled_at: dict[str, list[float]] = {}

    def __call__(self) -> None:
        self.state_polled_at.clear()


def record_uncommitted_task(task_id: str) -> None:
    """Remember that the open transaction sent this task, to detect a wait that cannot end."""
    connection = jobs_connection()
    if connection.in_atomic_block:
        if (published := _get_uncommitted_tasks()) is None:
            connection.on_commit(published := _UncommittedTasks())
        published.state_polled_at[task_id] = []


def _get_uncommitted_tasks() -> _UncommittedTasks | None:
    callbacks = (entry[1] for entry in jobs_connection().run_on_commit)
    return next(
        (callback for callback in callbacks if isinstance(callback, _UncommittedTasks)), None
    )


def _get_task_meta_or_detect_deadlock(
    original: Callable[..., Any], task_id: str, *args: Any, **kwargs: Any
) -> Any:
    """Read a task's state.

    Raises ``InsideTransaction`` if the transaction that sent the task keeps polling for it.
    """
    meta = original(task_id, *args, **kwargs)
    published = _get_uncommitted_tasks()
    if published is None or is_test_harness_active():
        return meta
    polled_at = published.state_polled_at.get(task_id)
    if polled_at is not None and meta["status"] == states.PENDING:
        polled_at.append(time.perf_counter())
        if len(polled_at) > _MAX_PENDING_POLLS and polled_at[-1] - polled_at[0] > _POLLING_SECONDS:
            raise InsideTransaction(_WAIT_IN_TRANSACTION_MESSAGE)
    return meta


def _mark_result_now_or_after_hooks(
    original: Callable[..., Any], task_id: str, *args: Any, **kwargs: Any
) -> Any:
    """Call one of a backend's ``mark_as_*`` methods.

    If a hook has a transaction open, the call is postponed until all hooks have run, because a
    later hook may roll that transaction back. Outside Celery's tracer, no hooks follow, and
    ``postponed_backend_calls`` is ``None``.
    """
    call = partial(original, task_id, *args, **kwargs)
    attempt = get_running_attempt(task_id)
    if (
        attempt is None
        or attempt.postponed_backend_calls is None
        or not (attempt.is_in_hook_transaction or is_autocommit_off())
    ):
        return call()
    attempt.postponed_backend_calls.append(call)
    return None


def _mark_as_done_with_follow_ups(
    original: Callable[..., Any], task_id: str, *args: Any, **kwargs: Any
) -> None:
    """Store a task's success. If it has follow-ups, enqueue them in the same transaction."""
    call = partial(original, task_id, *args, **kwargs)
    attempt = get_running_attempt(task_id)
    if attempt is None or not attempt.has_returned or attempt.sent_retry is not None:
        # This is not the final success of the running task, so it needs no special treatment.
        call()
    elif attempt.has_next_steps:
        attempt.commit_result_and_messages(call)
    else:
        # If nothing in this attempt will read the result, the pump may store it later.
        token = _is_storing_final_result.set(not _has_success_hooks(attempt.request))
        try:
            call()
        finally:
            _is_storing_final_result.reset(token)


def _mark_as_failure_and_note_it(
    original: Callable[..., Any], task_id: str, *args: Any, **kwargs: Any
) -> None:
    """Store a task's failure, and note that in its attempt, so that it is not reported twice."""
    original(task_id, *args, **kwargs)
    if (attempt := get_running_attempt(task_id)) is not None:
        attempt.has_reported_failure = True


def _has_success_hooks(request: Any) -> bool:
    """Return whether code of the project runs after a success, and may read the result."""
    task = request.task
    return bool(
        type(request) is not Request
        or signals.task_success.receivers
        or signals.task_postrun.receivers
        or getattr(task.on_success, "__func__", None) is not Task.on_success
        or getattr(task.after_return, "__func__", None) is not Task.after_return
    )


def try_defer_result_to_pump(name: str, value: bytes, *, keep_for: timedelta | None) -> bool:
    """Queue a Celery result for the pump to store. Return false if the caller must store it.

    Only a small result is queued, and only if nothing in the running attempt will read it. The
    attempt's ``log`` is needed only for the ID of its lease.
    """
    log = current_log.get(None)
    writes = current_deferred_writes.get()
    if (
        not _is_storing_final_result.get()
        or log is None
        or writes is None
        or len(value) > _MAX_DEFERRED_RESULT_BYTES
    ):
        return False
    expires_at = None if keep_for is None else timezone.now() + keep_for
    result = CeleryTaskResult(name, value, expires_at, current_owner())
    writes.add(DeferredWrite(log.lease_id, DatabaseStore.write_unlocked_celery_results, result))
    return True


def _store_state_and_report_progress(
    backend: Any,
    original: Callable[..., Any],
    task_id: str,
    result: Any,
    state: str,
    *args: Any,
    **kwargs: Any,
) -> Any:
    """Store a task's state.

    A custom state is committed at once, and shown as job progress.
    """
    call = partial(original, task_id, result, state, *args, **kwargs)
    attempt = get_running_attempt(task_id)
    if attempt is None:
        return call()
    attempt.has_stored_failure = state == states.FAILURE
    attempt.stored_result = result
    if state in states.READY_STATES | {states.RETRY}:
        return call()
    # Any other state is progress, unless Celery stores it before calling the task's function.
    if attempt.has_begun:
        meta = result if isinstance(result, dict) else {}
        done = _to_int_or_none(meta.get("current", meta.get("done")))
        total = _to_int_or_none(meta.get("total"))
        attempt.ctx.progress(done or 0, total, meta.get("description") or state)
    # Only our own backend commits the state at once. With another, such as django-db, the task's
    # transaction may have locked the result's row, and a second connection would wait for it.
    return call_outside_transaction(call) if getattr(backend, "is_backwave", False) else call()


def _to_int_or_none(value: Any) -> int | None:
    try:
        return int(value)
    except TypeError, ValueError, OverflowError:
        return None


def _wait_for_result(
    original: Callable[..., Any], result: Any, timeout: Any = None, *args: Any, **kwargs: Any
) -> Any:
    """Wait for a Celery result.

    If the result is not ready, three situations could make Celery's own wait last forever:

    - In a test ``Harness``, no pump runs. So this runs the jobs first, and times out by itself.
    - The open transaction has sent tasks, which no pump sees yet. This raises an error.
    - The open transaction reads from a snapshot, which lacks later results. This logs a warning.
    """
    # Only a test ``Harness`` has this function, which runs jobs while virtual time passes.
    advance = ports.get_ports().advance
    if advance is not None and not _is_result_ready(result):
        max_wait = _DEFAULT_VIRTUAL_WAIT if timeout is None else timedelta(seconds=timeout)
        advance(max_wait, partial(_is_result_ready, result))
        if not _is_result_ready(result):
            raise exceptions.TimeoutError("The operation timed out.")
    elif advance is None and _get_uncommitted_tasks() is not None and not _is_result_ready(result):
        raise InsideTransaction(_WAIT_IN_TRANSACTION_MESSAGE)
    elif (
        advance is None
        and _is_in_snapshot_transaction(result.backend)
        and not _is_result_ready(result)
    ):
        warn_once(
            "get() is waiting in a transaction that cannot see later results: wait outside the "
            "transaction"
        )
    return original(result, timeout, *args, **kwargs)


def _is_in_snapshot_transaction(backend: Any) -> bool:
    """Return whether the open transaction cannot see results that are stored later."""
    connection = jobs_connection()
    # Results are in the database with our backend, and with that of django-celery-results.
    is_in_database = hasattr(backend, "is_backwave") or hasattr(backend, "TaskModel")
    # On MySQL, Backwave refuses any isolation level but READ COMMITTED.
    if not (is_in_database and connection.in_atomic_block) or connection.vendor == "mysql":
        return False
    if connection.vendor == "sqlite":
        return True
    with connection.cursor() as cursor:
        cursor.execute("SHOW transaction_isolation")
        return cursor.fetchone()[0] in {"repeatable read", "serializable"}


def _is_result_ready(result: Any) -> bool:
    """Return whether ``get()`` on this Celery result would return or raise without waiting."""
    # In a chain, ``get()`` also raises as soon as any earlier task has failed.
    parent = result.parent
    while parent is not None and not parent.failed():
        parent = parent.parent
    return parent is not None or bool(result.ready())
