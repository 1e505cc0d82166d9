"""MySQL and MariaDB: their values, a pump's own connection, and the transactions of jobs."""

import json
import math
import re
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from datetime import timedelta
from typing import Any, Final
from zlib import crc32

from django.db import transaction

from backwave_django.core.errors import ConfigurationError
from backwave_django.core.lifecycle.leases import max_database_wait
from backwave_django.core.signals import GiveUp
from backwave_django.store.sql.connecting import connect_as_django
from backwave_django.store.sql.executor import PumpConnection
from backwave_django.store.sql.faults import (
    MYSQL_NO_SAVEPOINT,
    database_errors,
    is_outage,
    is_transient,
    mysql_error_number,
)
from backwave_django.store.sql.statements import Dialect, Statement
from backwave_django.store.sql.transactions import atomic_preserving_exception
from backwave_django.store.sql.values import UNCONVERTED_TYPES, StringValueConverter, ValueConverter

#: A healthy server gives up on a lock before its client gives up on the server, and reports why.
_SERVER_TIMEOUT_FRACTION: Final = 0.8
#: How long a pump's session may be idle outside of transactions.
_IDLE_TIMEOUT_SECONDS: Final = 28_800
#: The longest wait for a named lock. The server does not detect a deadlock between a named lock and
#: a row's lock, so only this timeout ends one.
_LOCK_WAIT_SECONDS: Final = 3
_IN_TRANSACTION_ERRNO: Final = 1568
#: No limit. In a session, ``DEFAULT`` would mean the server's limit.
_NO_SELECT_LIMIT: Final = 2**64 - 1


class MySQLValueConverter(StringValueConverter):
    """Converts values for MySQL.

    A list becomes a tuple for ``IN``, or JSON for ``name.json``. The driver returns sums as
    decimals, so integers are converted.
    """

    def __init__(self) -> None:
        super().__init__()
        self.converters = {**self.converters, int: int}

    def bind_parameters(
        self, parameters: Mapping[str, object], names: Sequence[str]
    ) -> Mapping[str, Any]:
        """Return the ``parameters`` listed in ``names``, converted for the driver."""
        converted: dict[str, Any] = {}
        for name in names:
            parameter, _dot, suffix = name.partition(".")
            value = parameters[parameter]
            if type(value) in UNCONVERTED_TYPES:
                converted[name] = value
            elif not isinstance(value, list | tuple):
                converted[name] = self.to_database_value(value)
            elif suffix:
                converted[name] = json.dumps(
                    list(map(self.to_database_value, value)), ensure_ascii=False
                )
            else:  # An empty list is not valid, and nothing equals NULL.
                converted[name] = tuple(map(self.to_database_value, value)) or (None,)
        return converted


MYSQL_CONVERTER: Final = MySQLValueConverter()


def is_raw_in_transaction(raw: Any) -> bool:
    """Return whether a raw connection is in a transaction.

    Finding that out takes a test statement.
    """
    try:
        # The server refuses this inside a transaction. Otherwise the COMMIT takes it back.
        raw.query("SET TRANSACTION READ WRITE")
    except raw.Error as error:
        return mysql_error_number(error) == _IN_TRANSACTION_ERRNO
    raw.commit()
    return False


@contextmanager
def hold_named_lock(connection: Any, row: int) -> Iterator[None]:
    """Hold a named lock in the block, so that one connection at a time waits to insert ``row``.

    If a row is rolled back or purged, all inserts that wait for it get a lock on its gap, and two
    of them deadlock. A session waits ``_LOCK_WAIT_SECONDS`` at most for the named lock, and
    then continues without it. The lock is released after the block, even in a broken transaction.
    """
    raw = connection.connection
    name = f"'backwave:{crc32(str(connection.settings_dict['NAME']).encode())}:{row}'"
    try:
        # A cluster may refuse named locks. If the connection is lost, the block says so.
        with suppress(raw.Error):
            raw.query(
                f"DO GET_LOCK({name}, LEAST(@@innodb_lock_wait_timeout, {_LOCK_WAIT_SECONDS}))"
            )
        yield
    finally:
        with suppress(raw.Error):
            raw.query(f"DO RELEASE_LOCK({name})")


def find_isolation_error(connection: Any) -> ConfigurationError | None:
    """Return an error if the connection is not really at READ COMMITTED, otherwise ``None``."""
    is_old_mariadb = connection.mysql_is_mariadb and connection.mysql_version < (11, 1)
    with connection.cursor() as cursor:
        cursor.execute(
            "SELECT @@tx_isolation" if is_old_mariadb else "SELECT @@transaction_isolation"
        )
        (level,) = cursor.fetchone()
    if level == "READ-COMMITTED":
        return None
    return ConfigurationError(
        f'The sessions of DATABASES["{connection.alias}"] are at {level}, not at READ COMMITTED.',
        "Remove what sets that level: an option, an init_command or a receiver of "
        'connection_created. Or set BACKWAVE["DATABASE"] to another alias.',
    )


def round_up_timeout(seconds: float) -> int:
    """Round a timeout up to whole seconds, at least 1, as MySQL requires."""
    return max(math.ceil(seconds), 1)


class MySQLPumpConnection(PumpConnection):
    """A pump's own connection to MySQL or MariaDB, opened with Django's settings."""

    def __init__(self, using: str, database: Dialect, *, lease_duration: timedelta) -> None:
        super().__init__(using, database)
        # The server gives up a little earlier than the pump.
        self._max_wait_seconds = round_up_timeout(
            max_database_wait(lease_duration).total_seconds() * _SERVER_TIMEOUT_FRACTION
        )
        self._lease_duration = lease_duration
        self._cursor: Any = None
        #: The error that may have ended the open transaction. Later statements would each commit
        #: on their own, so they raise this error instead, until the transaction is rolled back.
        self._transaction_error: Exception | None = None
        self.values: ValueConverter = MYSQL_CONVERTER

    def execute_raw(self, text: str) -> object:
        """Run a statement without values and rows, like BEGIN.

        A frozen pump must not keep its locks, but MySQL has no timeout for idle transactions. So
        this shortens the session's ``wait_timeout`` at BEGIN, and restores it afterwards.
        """
        statements = [text]
        if text == self.begin:
            statements.insert(0, f"SET wait_timeout = {self._max_wait_seconds}")
        elif text in {"COMMIT", "ROLLBACK"}:
            # A ROLLBACK clears an earlier error. A COMMIT keeps it, and so raises it below.
            if text == "ROLLBACK":
                self._transaction_error = None
            statements.append(f"SET wait_timeout = {_IDLE_TIMEOUT_SECONDS}")

        def send(cursor: Any) -> None:
            # ``_connect`` has noted on the cursor whether statements may share a round trip.
            may_join = cursor.executemany_fallback == "multi"
            round_trips = ["; ".join(statements)] if may_join else statements
            for sql in round_trips:
                cursor.execute(sql)
                cursor.nextset()

        return self._call_with_cursor(send)

    def fetch[R: tuple[Any, ...]](
        self, statement: Statement[R], parameters: Mapping[str, object]
    ) -> list[R]:
        """Run one statement and return its rows."""
        if statement.steps is not None:
            return statement.steps(self, parameters)
        self.execute(statement, parameters)
        return self.values.rows(statement, self._cursor)

    def execute(self, statement: Statement[Any], parameters: Mapping[str, object]) -> int:
        """Run one statement and return how many rows it changed."""
        if statement.steps is not None:
            return len(statement.steps(self, parameters))
        rendered = statement.render(self.database)
        bound = self.values.bind_parameters(parameters, rendered.names)
        return int(self._call_with_cursor(lambda cursor: cursor.execute(rendered.named, bound)))

    def execute_many(
        self, statement: Statement[Any], parameters: Sequence[Mapping[str, object]]
    ) -> None:
        """Run one statement for each of ``parameters``, in few round trips."""
        if statement.steps is not None:
            for row in parameters:
                statement.steps(self, row)
        elif parameters:
            rendered = statement.render(self.database)
            bound = [self.values.bind_parameters(row, rendered.names) for row in parameters]
            self._call_with_cursor(lambda cursor: cursor.executemany(rendered.named, bound))

    def create_lock_connection(self) -> MySQLPumpConnection:
        """Return a second connection with the same settings, for holding a lock."""
        return MySQLPumpConnection(self.using, self.database, lease_duration=self._lease_duration)

    def fileno(self) -> int:
        """Return the file descriptor of the open connection."""
        return int(self._cursor.connection.fileno())

    def drop(self) -> None:
        """Close the connection; the next statement opens a new one."""
        super().drop()
        cursor, self._cursor = self._cursor, None
        self._transaction_error = None
        if cursor is not None:
            with suppress(*database_errors()):
                cursor.connection.close()

    def _call_with_cursor(self, call: Callable[[Any], Any]) -> Any:
        if self._transaction_error is not None:
            raise self._transaction_error
        self._cursor = self._cursor or self._connect()
        try:
            return call(self._cursor)
        except database_errors() as error:
            if self._in_transaction and is_outage(error):
                self._transaction_error = error
            raise

    @contextmanager
    def transaction(self) -> Iterator[None]:
        """Open a transaction, or a savepoint if a transaction is already open."""
        try:
            with super().transaction():
                yield
        finally:
            if not self._in_transaction:
                self._transaction_error = None

    def _connect(self) -> Any:
        options = {
            "connect_timeout": self._max_wait_seconds + 1,
            "read_timeout": self._max_wait_seconds + 1,
            "write_timeout": self._max_wait_seconds + 1,
            "isolation_level": "read committed",
            "charset": "utf8mb4",
            "multi_statements": True,
        }
        cursor = connect_as_django(self.using, options).cursor()
        try:
            cursor.execute(
                "SET sql_mode = 'STRICT_ALL_TABLES', innodb_lock_wait_timeout = %s,"
                " lock_wait_timeout = %s, wait_timeout = %s, sql_select_limit = %s,"
                " completion_type = 'NO_CHAIN', unique_checks = 1",
                [
                    self._max_wait_seconds,
                    self._max_wait_seconds,
                    _IDLE_TIMEOUT_SECONDS,
                    _NO_SELECT_LIMIT,
                ],
            )
            # A receiver of connection_created may have set another level.
            cursor.execute("SET SESSION TRANSACTION ISOLATION LEVEL READ COMMITTED")
            cursor.execute(
                "SHOW VARIABLES WHERE Variable_name IN ('innodb_snapshot_isolation', 'wsrep_on')"
            )
            variables = dict(cursor.fetchall())
            # With this default of MariaDB 11.8, a statement that has waited for a row fails if the
            # row has changed. The store's statements are written to go on with the new version.
            if variables.get("innodb_snapshot_isolation") == "ON":
                cursor.execute("SET SESSION innodb_snapshot_isolation = OFF")
            # If Galera aborts a transaction in a round trip with several statements, the error can
            # get lost. The next statements would then commit without the earlier ones.
            is_galera = variables.get("wsrep_on") == "ON"
            cursor.executemany_fallback = "loop" if is_galera else "multi"
        except BaseException:
            cursor.connection.close()
            raise
        return cursor


#: Limits waits and idleness in the rest of a job's transaction. These settings outlive it, so the
#: old values are kept in session variables, from which ``job_transaction`` restores them.
SET_TIMEOUTS_SQL: Final = """
SET @backwave_idle = COALESCE(@backwave_idle, @@wait_timeout),
  @backwave_wait = COALESCE(@backwave_wait, @@innodb_lock_wait_timeout),
  wait_timeout = %(seconds)s, innodb_lock_wait_timeout = %(seconds)s
"""
_RESTORE_TIMEOUTS_SQL: Final = """
SET wait_timeout = CAST(COALESCE(@backwave_idle, @@wait_timeout) AS UNSIGNED),
  innodb_lock_wait_timeout = CAST(COALESCE(@backwave_wait, @@innodb_lock_wait_timeout) AS UNSIGNED),
  @backwave_idle = NULL, @backwave_wait = NULL
"""


_EARLY_ROLLBACK_MESSAGE: Final = (
    "the database ended the job's transaction early: do not catch a deadlock or lock timeout in it"
)
_EARLY_COMMIT_MESSAGE: Final = (
    "the database ended the job's transaction early, and may have committed its writes: do not "
    "change or truncate tables inside it"
)
#: Matches a statement that commits the open transaction before it runs, and therefore even if it
#: fails. The first line skips spaces and comments. Temporary tables cause no commit.
#: A statement inside a stored procedure is not seen, and may commit part of a job's writes.
_IMPLICIT_COMMIT_PATTERN: Final = re.compile(
    r"(?>(?:\s|/\*.*?\*/|(?:--|#)[^\n]*\n)*)"
    r"(?:ALTER|ANALYZE|BEGIN|COMMIT|LOCK|OPTIMIZE|RENAME|REPAIR|START|TRUNCATE"
    r"|(?:CREATE|DROP)(?!\s+(?:OR\s+REPLACE\s+)?TEMPORARY))\b",
    re.IGNORECASE | re.DOTALL,
)


class PartlyCommitted(transaction.TransactionManagementError, GiveUp):
    """A statement has committed a job's transaction early.

    A retry would repeat its writes.
    """

    # Outcomes and groups of failures have stored the class under this name.
    __module__ = "backwave_django.store.database.mysql"


@contextmanager
def job_transaction(connection: Any, *, durable: bool) -> Iterator[None]:
    """Open a job's transaction, and raise if the server ends it before the block does.

    Without this, a job that catches a deadlock would commit only its later writes, and succeed.
    """

    def restore_timeouts() -> None:
        if connection.connection is not None:
            with suppress(connection.Database.Error):
                connection.connection.query(_RESTORE_TIMEOUTS_SQL)

    # Inside a test's transaction, the end of the block commits nothing, and runs no callback.
    commits = not connection.in_atomic_block
    try:
        with atomic_preserving_exception(connection.alias, durable=durable):
            if commits:
                connection.on_commit(restore_timeouts)  # It must precede the job's own callbacks.
            with _raise_if_transaction_ends(connection):
                yield
    except BaseException:
        restore_timeouts()
        raise
    if not commits:
        restore_timeouts()


@contextmanager
def _raise_if_transaction_ends(connection: Any) -> Iterator[None]:
    """Raise if the server ended the transaction inside the block, even if the block raises too.

    The server does not say whether it has committed or rolled back. So this watches the statements.
    A rollback follows an error: a deadlock, or a lock timeout with ``innodb_rollback_on_timeout``.

    A savepoint shows whether the transaction has ended, because it is lost then. The end counts as
    a rollback if such an error was seen, and no statement that commits. Otherwise, this assumes the
    worse case, and raises ``PartlyCommitted``.
    """
    has_committed = has_failed = False

    def watch_statement(execute: Callable[..., Any], sql: Any, *arguments: Any) -> Any:
        nonlocal has_committed, has_failed
        has_committed |= isinstance(sql, str) and _IMPLICIT_COMMIT_PATTERN.match(sql) is not None
        try:
            return execute(sql, *arguments)
        except database_errors() as error:
            has_failed |= is_transient(error)
            raise

    savepoint = connection.savepoint()
    try:
        with connection.execute_wrapper(watch_statement):
            yield
    except BaseException as error:
        # After a mere rollback, the block's own exception is the right one.
        may_have_committed = has_committed or not has_failed
        if may_have_committed and _release_savepoint_or_find_it_lost(
            connection, savepoint, default=has_committed
        ):
            raise PartlyCommitted(_EARLY_COMMIT_MESSAGE) from error
        raise
    if _release_savepoint_or_find_it_lost(connection, savepoint, default=has_committed):
        if has_failed and not has_committed:
            raise transaction.TransactionManagementError(_EARLY_ROLLBACK_MESSAGE)
        raise PartlyCommitted(_EARLY_COMMIT_MESSAGE)
    connection.validate_no_broken_transaction()  # Otherwise Django would roll back silently.


def _release_savepoint_or_find_it_lost(connection: Any, savepoint: str, *, default: bool) -> bool:
    """Release ``savepoint``, and return whether it was already gone.

    Return ``default`` if that is unknown, because the connection is lost or gives another error.
    """
    if connection.connection is None:
        return default
    try:
        connection.connection.query(f"RELEASE SAVEPOINT `{savepoint}`")
    except connection.Database.Error as error:
        return default or error.args[0] == MYSQL_NO_SAVEPOINT
    return False
