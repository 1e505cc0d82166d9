"""Database errors, classified by class and SQLSTATE, never by message.

Servers, proxies and clusters have too many errors to list, and a pump must outlast them all. So an
error counts as an *outage*, and is retried, unless it is a known fault of our statements or tables.
Jobs have a stricter rule: an atomic job runs again without using an attempt only after an error
that is known to be *transient*.

If a project's own trigger or constraint on our tables rejects a claim or a report, that can halt
the pump. The jobs that it was running then start again.
"""

import functools
import sqlite3
import sys
from collections.abc import Callable
from typing import Final

from django.db import Error as DjangoError
from django.db import InterfaceError, OperationalError, connections

from backwave_django.conf import get_config
from backwave_django.core.errors import StoreBroken, StoreError, StoreUnavailable
from backwave_django.core.strings import mask_passwords
from backwave_django.jobs.runtime.context import current

#: Connection trouble, and resources that run out for a while (connections, memory, disk).
_TRANSIENT_SQLSTATE_CLASSES: Final = frozenset({"08", "53"})
_TRANSIENT_SQLSTATES: Final = frozenset(
    {
        # A prepared statement is older than an ALTER TABLE: the next connection prepares it again.
        # The server supports whatever else our statements do.
        "0A000",
        "25006",  # read-only: a failover left us on a standby
        "25P03",  # idle in transaction for too long
        "25P04",  # transaction timeout
        "40001",  # serialization failure
        "40P01",  # deadlock
        "55P03",  # lock not available in time
        "57014",  # statement timeout
        "57P01",  # server stops
        "57P02",  # server crashed
        "57P03",  # server starts
        "57P05",  # idle session timeout
    }
)
#: A statement is wrong, or does not fit the tables, their rows or the state of its session.
_PERMANENT_SQLSTATE_CLASSES: Final = frozenset(
    {"0B", "0F", "21", "22", "23", "24", "25", "26", "2B", "2D", "34", "3B", "3F", "42", "44", "54"}
)
_SQLITE_PERMANENT_CODES: Final = frozenset(
    {
        *(sqlite3.SQLITE_ERROR, sqlite3.SQLITE_INTERNAL, sqlite3.SQLITE_MISUSE),
        *(sqlite3.SQLITE_CONSTRAINT, sqlite3.SQLITE_MISMATCH, sqlite3.SQLITE_RANGE),
        *(sqlite3.SQLITE_TOOBIG, sqlite3.SQLITE_CORRUPT, sqlite3.SQLITE_NOTADB),
    }
)
#: The database read the statement and refuses a value in it.
_DATA_ERROR_SQLSTATE_CLASSES: Final = frozenset({"22", "54"})
#: Primary codes (the low byte of an extended code): busy, locked, interrupted, full, protocol.
_SQLITE_TRANSIENT_CODES: Final = frozenset(
    {
        sqlite3.SQLITE_BUSY,
        sqlite3.SQLITE_LOCKED,
        sqlite3.SQLITE_INTERRUPT,
        sqlite3.SQLITE_FULL,
        sqlite3.SQLITE_PROTOCOL,
    }
)
_MYSQL_PRIVILEGE_CODES: Final = frozenset({1142, 1143})
MYSQL_NO_SUCH_TABLE: Final = 1146
_MYSQL_READ_ONLY_CODES: Final = frozenset({1290, 1792, 1836})
#: The error numbers of MySQL and MariaDB. Those of the client are all about the connection.
_MYSQL_TRANSIENT_CODES: Final = frozenset(
    {
        *(0, *range(2000, 3000)),
        *(1021, 1037, 1038, 1041, 1114, 1135),  # out of disk, memory or threads
        *(1040, 1203, 1226),  # too many connections
        *(1042, 1043, 1044, 1045, 1049, 1129, 1130),  # connection refused
        *(1047, 1053, 1152, *range(1154, 1162), 1317, 1927, 4031),  # session ended
        *(1020, 1180, 1205, 1213, 3101),  # lock not available in time, deadlock, conflict
        *_MYSQL_READ_ONLY_CODES,  # a failover left us on a replica
        1412,  # a table was altered
        *(1969, 3024),  # statement timeout
    }
)
#: The errors for a value that a column refuses. 4025 is any failed check on MariaDB, which also
#: validates JSON that way.
_MYSQL_DATA_ERROR_CODES: Final = frozenset({1264, 1292, 1300, 1366, 1406, 3140, 3141, 3157, 4025})
_MYSQL_FOREIGN_KEY_CODES: Final = frozenset({1217, 1451})
_MYSQL_UNMIGRATED_CODES: Final = frozenset({1054, 1146, 1176})
#: Faults that the driver raises as ``OperationalError``, like any number that it does not know.
_MYSQL_PERMANENT_CODES: Final = frozenset(
    {
        *_MYSQL_DATA_ERROR_CODES,
        *_MYSQL_UNMIGRATED_CODES,
        *(1052, 1093, 1136, 1241, 1242, 1305, 1582, 1630),  # a wrong statement
        *(1267, 1270, 1271, 1364, 1690, 3819),  # collations, defaults, ranges and checks
        *(1142, 1143, 1175, 1665),  # privileges and settings
    }
)
_MYSQL_DUPLICATE = 1062
_MYSQL_LOCK_TIMEOUT = 1205
_MYSQL_DEADLOCK = 1213
MYSQL_NO_SAVEPOINT = 1305

#: States that have one cause in all likelihood, and what to do about it.
_POOLER_ADVICE: Final = (
    '; a transaction pooler is in use: set "DISABLE_SERVER_SIDE_CURSORS": True in DATABASES and '
    'BACKWAVE["DIRECT_DATABASE"]'
)
_ALTERED_TABLE_ADVICE: Final = "; a table was altered: statements are prepared again"
_MIGRATE_ADVICE: Final = (
    "; run `manage.py migrate backwave`, and pass --database for a separate database"
)
_ADVICE_BY_SQLSTATE: Final = {
    "0A000": _ALTERED_TABLE_ADVICE,
    "26000": _POOLER_ADVICE,
    "42P05": _POOLER_ADVICE,
    "42P01": _MIGRATE_ADVICE,  # no such table
    "42703": _MIGRATE_ADVICE,  # no such column
}
#: SQLite has no codes for these. Only the advice depends on its words.
_SQLITE_UNMIGRATED_MESSAGES: Final = ("no such table", "no such column", "has no column")


def database_errors() -> tuple[type[Exception], ...]:
    """Return the exception classes that Django and the drivers raise, for ``except``."""
    return (DjangoError, sqlite3.Error, *_psycopg_error_classes("Error"), *_mysql_error_classes())


def _psycopg_error_classes(*names: str) -> tuple[type[Exception], ...]:
    # No error is psycopg's unless something has imported it. On SQLite nothing should: that takes
    # a fifth of the time in which a process starts.
    psycopg = sys.modules.get("psycopg")
    return () if psycopg is None else tuple(getattr(psycopg, name) for name in names)


def _mysql_error_classes() -> tuple[type[Exception], ...]:
    driver = sys.modules.get("MySQLdb")
    return () if driver is None else (driver.Error,)


def mysql_error_number(error: BaseException) -> int | None:
    """Return the number that MySQL or MariaDB has given to ``error`` or its cause."""
    return _mysql_errno_in_args(_unwrap_driver_error(error))


def _mysql_errno_in_args(error: BaseException) -> int | None:
    is_numbered = (
        isinstance(error, _mysql_error_classes()) and error.args and isinstance(error.args[0], int)
    )
    return error.args[0] if is_numbered else None


def sqlstate(error: BaseException) -> str | None:
    """Return the SQLSTATE of ``error`` or of its cause."""
    state: object = getattr(_unwrap_driver_error(error), "sqlstate", None)
    return state if isinstance(state, str) else None


def is_transient(error: BaseException) -> bool:
    """Return whether ``error`` is of a kind known to be temporary, such as a deadlock."""
    origin = _unwrap_driver_error(error)
    if isinstance(origin, sqlite3.Error):
        code: int | None = getattr(origin, "sqlite_errorcode", None)
        return code is not None and code & 0xFF in _SQLITE_TRANSIENT_CODES
    if (number := _mysql_errno_in_args(origin)) is not None:
        return number in _MYSQL_TRANSIENT_CODES
    state = sqlstate(origin)
    if state is not None:
        return state[:2] in _TRANSIENT_SQLSTATE_CLASSES or state in _TRANSIENT_SQLSTATES
    # Without a SQLSTATE it was the driver that noticed: the connection is gone or never came.
    # psycopg calls it an internal error if both the server and its pooler report that.
    connection_errors = _psycopg_error_classes(
        "OperationalError", "InterfaceError", "InternalError"
    )
    return isinstance(origin, (OperationalError, InterfaceError, *connection_errors))


def is_outage(error: BaseException) -> bool:
    """Return whether a retry may help: true unless ``error`` is known to be permanent."""
    origin = _unwrap_driver_error(error)
    if is_transient(origin):
        return True
    if isinstance(origin, sqlite3.Error):
        code: int | None = getattr(origin, "sqlite_errorcode", None)
        return code is not None and code & 0xFF not in _SQLITE_PERMANENT_CODES
    if (number := _mysql_errno_in_args(origin)) is not None:
        # The driver uses these two classes for the numbers that it does not know. Its other
        # classes, such as ``IntegrityError``, are faults of the statement.
        is_unclassified = type(origin).__name__ in {"OperationalError", "InternalError"}
        return is_unclassified and number not in _MYSQL_PERMANENT_CODES
    state = sqlstate(origin)
    return state is not None and state[:2] not in _PERMANENT_SQLSTATE_CLASSES


def is_invalid_value_error(error: BaseException) -> bool:
    """Return whether the database or its driver rejected a value, such as an invalid string."""
    origin = _unwrap_driver_error(error)
    if isinstance(origin, UnicodeEncodeError | OverflowError | sqlite3.DataError):
        return True
    state = sqlstate(origin)
    if state is not None:
        return state[:2] in _DATA_ERROR_SQLSTATE_CLASSES
    return (
        isinstance(origin, _psycopg_error_classes("DataError"))
        or _mysql_errno_in_args(origin) in _MYSQL_DATA_ERROR_CODES
    )


def is_unique_violation(error: BaseException) -> bool:
    """Return whether ``error`` means that a unique value is taken."""
    origin = _unwrap_driver_error(error)
    if isinstance(origin, sqlite3.Error):
        return getattr(origin, "sqlite_errorcode", None) == sqlite3.SQLITE_CONSTRAINT_UNIQUE
    return sqlstate(origin) == "23505" or _mysql_errno_in_args(origin) == _MYSQL_DUPLICATE


def is_foreign_key_violation(error: BaseException) -> bool:
    """Return whether ``error`` means that a foreign key forbids deleting a row."""
    origin = _unwrap_driver_error(error)
    if isinstance(origin, sqlite3.Error):
        return getattr(origin, "sqlite_errorcode", None) == sqlite3.SQLITE_CONSTRAINT_FOREIGNKEY
    return sqlstate(origin) == "23503" or _mysql_errno_in_args(origin) in _MYSQL_FOREIGN_KEY_CODES


def is_deadlock(error: BaseException) -> bool:
    """Return whether ``error`` means that two transactions waited for each other."""
    return sqlstate(error) == "40P01" or mysql_error_number(error) == _MYSQL_DEADLOCK


def is_lock_timeout(error: BaseException) -> bool:
    """Return whether a server has given up waiting for a lock."""
    return sqlstate(error) == "55P03" or mysql_error_number(error) == _MYSQL_LOCK_TIMEOUT


def is_sqlite_busy(error: BaseException) -> bool:
    """Return whether SQLite has given up waiting for its write lock."""
    code: int = getattr(_unwrap_driver_error(error), "sqlite_errorcode", 0)
    return code & 0xFF == sqlite3.SQLITE_BUSY


def is_read_only_error(error: BaseException) -> bool:
    """Return whether a write was refused because the server or the transaction is read-only."""
    return sqlstate(error) == "25006" or mysql_error_number(error) in _MYSQL_READ_ONLY_CODES


def is_access_error(error: BaseException) -> bool:
    """Return whether a session may not use a table, or does not find it.

    PostgreSQL hides the tables of a schema that the role may not use.
    """
    is_missing = sqlstate(error) == "42P01" or mysql_error_number(error) == MYSQL_NO_SUCH_TABLE
    return is_missing or is_privilege_error(error)


def is_privilege_error(error: BaseException) -> bool:
    """Return whether a session's role lacks a privilege."""
    return sqlstate(error) == "42501" or mysql_error_number(error) in _MYSQL_PRIVILEGE_CODES


def translate_error(error: Exception) -> StoreError:
    """Return ``StoreUnavailable`` or ``StoreBroken`` for a database error, with advice."""
    error_class = StoreUnavailable if is_outage(error) else StoreBroken
    state = sqlstate(error)
    number = mysql_error_number(error)
    text = str(error if number is None else _unwrap_driver_error(error))
    # These classes are refused values and violated constraints.
    if state and state[:2] in {"22", "23"}:
        # After its first line, PostgreSQL quotes the refused row, which has a job's arguments.
        text = text.partition("\n")[0]
    message = mask_passwords(" ".join(text.split())) or type(_unwrap_driver_error(error)).__name__
    if state:
        message += f" [{state}]{_ADVICE_BY_SQLSTATE.get(state, '')}"
    elif number in _MYSQL_UNMIGRATED_CODES or any(
        phrase in message for phrase in _SQLITE_UNMIGRATED_MESSAGES
    ):
        message += _MIGRATE_ADVICE
    return error_class(message)


def translate_errors[**P, R](method: Callable[P, R]) -> Callable[P, R]:
    """Decorate ``method`` to raise database errors as ``StoreUnavailable`` or ``StoreBroken``."""

    @functools.wraps(method)
    def call(*args: P.args, **kwargs: P.kwargs) -> R:
        try:
            return method(*args, **kwargs)
        except database_errors() as error:
            close_lost_django_connection()
            raise translate_error(error) from error

    return call


def close_lost_django_connection() -> None:
    """Close this thread's connection to the jobs' database if it is lost, so that a retry can work.

    Django does that only at the end of a request, which a scheduler or a daemon never has. Inside a
    transaction or a job, the connection stays as it is, because these must not go on in a new
    session unawares.
    """
    for connection in connections.all(initialized_only=True):
        is_suspect = connection.connection is not None and connection.errors_occurred
        may_close = connection.autocommit and current() is None  # No transaction, and no job.
        is_ours = is_suspect and connection.alias == get_config().database
        if is_ours and may_close and not connection.is_usable():
            connection.close()


def _unwrap_driver_error(error: BaseException) -> BaseException:
    """Return the driver's own exception, which Django wraps and keeps as the cause."""
    if isinstance(error, DjangoError | StoreError) and error.__cause__ is not None:
        return _unwrap_driver_error(error.__cause__)
    if _mysql_errno_in_args(error) == MYSQL_NO_SAVEPOINT and error.__context__ is not None:
        # The savepoint was lost with its transaction, by the error that Django was handling.
        return _unwrap_driver_error(error.__context__)
    return error
