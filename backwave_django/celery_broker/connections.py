"""Chooses the connection and thread for Celery's calls, which also come from async code."""

from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextvars import copy_context
from datetime import timedelta
from typing import Final

from django.db import Error as DatabaseError
from django.db import connections
from django.db.backends.base.base import BaseDatabaseWrapper

from backwave_django.conf import get_config
from backwave_django.jobs import ports
from backwave_django.jobs.runtime.context import current, is_event_loop_running
from backwave_django.store.backends import backend_for_alias
from backwave_django.store.pooled import wrap_to_release_connection
from backwave_django.store.sql.faults import close_lost_django_connection, is_transient
lazy from backwave_django.pumps.sessions.connections import thread_connections

_RETRY_SECONDS: Final = 0.5
_MISSING_TABLES_MESSAGE: Final = (
    "backwave:// has no tables yet: run manage.py migrate; if this error stops that command, run "
    "it once with CELERY_RESULT_BACKEND=cache+memory:// in the environment"
)


def jobs_connection() -> BaseDatabaseWrapper:
    """Return the calling thread's connection to the jobs' database."""
    return connections[get_config().database]


def is_autocommit_off() -> bool:
    """Return whether autocommit is off outside ``atomic()``.

    The caller's writes are then uncommitted, as inside ``atomic()``. This opens no connection.
    """
    using = get_config().database
    for connection in connections.all(initialized_only=True):
        if connection.alias == using and connection.connection is not None:
            return not (connection.autocommit or connection.in_atomic_block)
    return False


def is_table_missing(name: str) -> bool:
    """Return whether the table ``name`` is missing.

    Inside ``atomic()``, this does not ask the database, and returns false.
    """
    connection = jobs_connection()
    return not (connection.in_atomic_block or name in connection.introspection.table_names())


def is_test_harness_active() -> bool:
    """Return whether a test ``Harness`` is running the jobs, instead of real pumps."""
    return ports.get_ports().advance is not None


def call_outside_event_loop[T](call: Callable[[], T]) -> T:
    """Return ``call()``, run on this thread, or on another if this one runs an event loop.

    Django refuses queries on a thread with a running loop. If the call takes a connection from
    Django's pool, that connection is given back afterwards.
    """
    if is_event_loop_running():
        return _call_on_new_thread(call)
    try:
        return wrap_to_release_connection(call, using=get_config().database)()
    except DatabaseError:
        close_lost_django_connection()
        raise


def call_with_reconnect[T](call: Callable[[], T]) -> T:
    """Run the database call ``call`` and return its result. Repeat it if the connection was lost.

    A job keeps trying for as long as its lease lasts, so that a restart of the database fails no
    task.
    """
    has_tried = False
    while True:
        try:
            return call_outside_event_loop(call)
        except DatabaseError as error:
            ctx = current()
            # Only a running job waits for the database, and only while its lease has a finite time
            # left.
            may_wait = ctx is not None and timedelta(0) < ctx.lease_left < timedelta.max
            in_transaction = jobs_connection().in_atomic_block or is_autocommit_off()
            is_permanent = not (in_transaction or is_transient(error))
            # If the project has not been migrated yet, replace the error by one that says so.
            if is_permanent and call_outside_event_loop(
                lambda: is_table_missing("backwave_celeryvalue")
            ):
                raise type(error)(_MISSING_TABLES_MESSAGE) from error
            # A new connection cannot continue a transaction, or cure a permanent error. A caller
            # that may not wait gets one more try.
            if in_transaction or is_permanent or (has_tried and not may_wait):
                raise
        # The next try opens a new connection. The first retry is immediate, and later ones pause.
        call_outside_event_loop(lambda: jobs_connection().close())
        if has_tried and ctx is not None:
            ctx.wait(_RETRY_SECONDS)
        has_tried = True


def call_outside_transaction[T](call: Callable[[], T]) -> T:
    """Run ``call`` on another connection if a transaction is open, so that it commits at once.

    This is for writes that others must see before the caller commits, such as a task's progress.
    On SQLite, which allows only one writer, and in a test ``Harness``, the call runs inside the
    transaction instead.
    """
    allows_second_writer = not (
        is_test_harness_active() or backend_for_alias(get_config().database).has_one_writer
    )
    in_transaction = jobs_connection().in_atomic_block or is_autocommit_off()
    if not (allows_second_writer and in_transaction):
        return call_outside_event_loop(call)
    second = _get_second_connection()
    if second is None:
        return _call_on_new_thread(call)  # Each thread has its own Django connections.
    # Make the alias point to the second connection for the duration of the call.
    first = jobs_connection()
    connections[second.alias] = second
    try:
        return call_outside_event_loop(call)
    finally:
        connections[second.alias] = first


def _get_second_connection() -> BaseDatabaseWrapper | None:
    """Return the running attempt's second connection to the jobs' database, if it may have one.

    It is created on first use, and released with the others when the attempt ends. That works only
    on the attempt's own thread. Anywhere else, nothing would close it, so the result is ``None``.
    """
    if current() is None or is_event_loop_running():
        return None
    first = jobs_connection()
    # These are the attempt's connections to that database, which the pump has lent to it.
    lent = [loan.wrapper for loan in thread_connections.lent if loan.wrapper.alias == first.alias]
    if first not in lent:
        return None
    others = [connection for connection in lent if connection is not first]
    return others[0] if others else connections.create_connection(first.alias)


def _call_on_new_thread[T](call: Callable[[], T]) -> T:
    def call_and_close() -> T:
        try:
            return call()
        finally:
            connections.close_all()

    with ThreadPoolExecutor(1, thread_name_prefix="backwave-celery") as thread:
        return thread.submit(copy_context().run, call_and_close).result()
