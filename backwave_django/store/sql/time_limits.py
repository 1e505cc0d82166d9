"""A bound on how long statements on Django's connection may read."""

from collections.abc import Iterator
from contextlib import contextmanager, suppress
from itertools import count
from typing import Any, Final

from django.db import OperationalError, transaction
from django.db.backends.base.base import BaseDatabaseWrapper
from django.utils.translation import gettext as _

_QUERY_CANCELED_SQLSTATE: Final = "57014"
_MYSQL_TIMEOUT_CODES: Final = frozenset({1969, 3024})
#: SQLite counts the steps of its virtual machine, about 20 million of which take a second.
_STEPS_PER_PROGRESS_CALL: Final = 1_000_000
_PROGRESS_CALLS_PER_SECOND: Final = 20


class StatementTimeout(Exception):
    """A query was cancelled because it exceeded its time limit."""

    def __init__(self, seconds: float) -> None:
        super().__init__(
            _("finding the jobs took longer than %d seconds. Add conditions") % seconds
        )


@contextmanager
def postgresql_time_limit(connection: BaseDatabaseWrapper, *, seconds: float) -> Iterator[None]:
    """Limit PostgreSQL's statements in the block to ``seconds``. Raises ``StatementTimeout``.

    JIT is off, because compiling a statement with many subqueries takes longer than running it.
    """
    is_nested = not connection.get_autocommit()
    try:
        with transaction.atomic(using=connection.alias):
            previous = _swap_timeout_and_jit(connection, f"{int(seconds * 1000)}ms", "off")
            yield
            # A caller's own transaction continues after this with the limit that it had.
            if is_nested:
                _swap_timeout_and_jit(connection, *previous)
    except OperationalError as error:
        if getattr(error.__cause__, "sqlstate", None) != _QUERY_CANCELED_SQLSTATE:
            raise
        raise StatementTimeout(seconds) from error


def _swap_timeout_and_jit(
    connection: BaseDatabaseWrapper, timeout: str, jit: str
) -> tuple[str, str]:
    with connection.cursor() as cursor:
        cursor.execute(
            "SELECT current_setting('statement_timeout'), current_setting('jit'), "
            "set_config('statement_timeout', %s, true), set_config('jit', %s, true)",
            [timeout, jit],
        )
        previous = cursor.fetchone()
        return previous[0], previous[1]


@contextmanager
def mysql_time_limit(connection: Any, *, seconds: float) -> Iterator[None]:
    """Limit MySQL's reads in the block to ``seconds``.

    Raises ``StatementTimeout``.
    """
    name = "max_execution_time"
    value = float(int(seconds * 1000))
    if connection.mysql_is_mariadb:
        name = "max_statement_time"
        value = seconds
    with connection.cursor() as cursor:
        cursor.execute(f"SET @backwave_limit = @@{name}, {name} = {value:g}")
    try:
        # With a savepoint, a caller's transaction continues after a timeout.
        with transaction.atomic(using=connection.alias):
            yield
    except OperationalError as error:
        if error.args[0] not in _MYSQL_TIMEOUT_CODES:
            raise
        raise StatementTimeout(seconds) from error
    finally:
        # On the driver's connection, because Django refuses statements in a broken transaction.
        with suppress(connection.Database.Error):
            connection.connection.query(f"SET {name} = @backwave_limit")


@contextmanager
def sqlite_time_limit(connection: BaseDatabaseWrapper, *, seconds: float) -> Iterator[None]:
    """Limit SQLite's work in the block to about ``seconds``.

    Raises ``StatementTimeout``.
    """
    connection.ensure_connection()
    calls = count(1)
    max_calls = int(_PROGRESS_CALLS_PER_SECOND * seconds)
    connection.connection.set_progress_handler(
        lambda: next(calls) > max_calls, _STEPS_PER_PROGRESS_CALL
    )
    try:
        yield
    except OperationalError as error:
        if getattr(error.__cause__, "sqlite_errorname", None) != "SQLITE_INTERRUPT":
            raise
        raise StatementTimeout(seconds) from error
    finally:
        connection.connection.set_progress_handler(None, 0)
