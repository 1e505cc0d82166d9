"""Django's connection to the jobs' database: its clock, and a time limit for reads."""

import threading
from collections.abc import Callable, Iterator
from concurrent.futures import FIRST_COMPLETED, Future, wait
from contextlib import contextmanager
from contextvars import copy_context
from datetime import datetime
from typing import Any, Final

from django.db import Error as DatabaseError
from django.db import connections

from backwave_django.core.errors import StoreError
from backwave_django.store import default_store, load_database_backend
from backwave_django.store.opening import connection
from backwave_django.store.pooled import releases_pooled_connection
from backwave_django.store.sql.time_limits import StatementTimeout

#: The errors of a database that is down or too slow.
DATABASE_UNAVAILABLE_ERRORS: Final = (DatabaseError, StoreError, StatementTimeout)
TIMEOUT_SECONDS: Final = 3
#: The timeout of commands that should also work with a slow database.
PATIENT_TIMEOUT_SECONDS: Final = 8


@contextmanager
def statement_timeout(seconds: float | None = None) -> Iterator[None]:
    """Cancel read statements after ``seconds``, and raise ``StatementTimeout``.

    The default is ``TIMEOUT_SECONDS``.
    """
    db_connection = connection()
    with load_database_backend(db_connection.alias).time_limit(
        db_connection, seconds=seconds or TIMEOUT_SECONDS
    ):
        yield


def read_with_timeout[T](read: Callable[[datetime], T]) -> T:
    """Return ``read(database_clock())``. Raises ``StatementTimeout`` if the server hangs.

    A frozen or unreachable server cannot cancel a statement, so ``read`` runs on another thread.
    That thread has ``TIMEOUT_SECONDS`` to read the clock, and three times as long for ``read``.
    """
    has_responded = threading.Event()

    def read_with_statement_timeout() -> T:
        with statement_timeout():
            clock = database_clock()
            has_responded.set()
            return read(clock)

    if _needs_current_connection():
        return read_with_statement_timeout()
    result = _start_on_new_connection(read_with_statement_timeout)
    result.add_done_callback(lambda _result: has_responded.set())
    if has_responded.wait(TIMEOUT_SECONDS) and wait([result], 3 * TIMEOUT_SECONDS).done:
        return result.result()
    raise StatementTimeout(TIMEOUT_SECONDS)


def read_while_server_responds[T](read: Callable[[], T]) -> T:
    """Return ``read()``, however long it takes. Raises ``StatementTimeout`` if the server hangs.

    While ``read`` runs on another thread, the server is probed every ``TIMEOUT_SECONDS``.
    """
    if _needs_current_connection():
        return read()
    result = _start_on_new_connection(read)
    while not wait([result], TIMEOUT_SECONDS).done:
        calls: list[Future[Any]] = [result, _start_on_new_connection(database_clock)]
        if not wait(calls, PATIENT_TIMEOUT_SECONDS, return_when=FIRST_COMPLETED).done:
            raise StatementTimeout(PATIENT_TIMEOUT_SECONDS)
    return result.result()


def _needs_current_connection() -> bool:
    # Another connection would not see the rows of this transaction, or of a database in memory.
    return connection().in_atomic_block or connection().vendor == "sqlite"


def _start_on_new_connection[T](read: Callable[[], T]) -> Future[T]:
    """Call ``read`` on a thread that does not keep the process from exiting."""
    result: Future[T] = Future()

    def run() -> None:
        thread_connection = connection()
        options = {
            **load_database_backend(thread_connection.alias).timeouts,
            **thread_connection.settings_dict["OPTIONS"],
        }
        thread_connection.settings_dict = {**thread_connection.settings_dict, "OPTIONS": options}
        try:
            try:
                value = read()
            finally:
                connections.close_all()
            result.set_result(value)
        except BaseException as error:  # A command may end with SystemExit.
            result.set_exception(error)

    threading.Thread(target=copy_context().run, args=[run], daemon=True).start()
    return result


@releases_pooled_connection
def database_clock() -> datetime:
    """Return the current time of the jobs' database."""
    return default_store().clock()
