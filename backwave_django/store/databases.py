"""The differences between databases. All other code of the store runs unchanged on each.

``Database`` does everything in plain SQL, step by step. SQLite leaves it at that. ``PostgreSQL``
runs the hot operations in one statement each. ``MySQL`` needs more steps, and locks of its own.
"""

from __future__ import annotations

import socket
from abc import abstractmethod
from contextlib import contextmanager, suppress
from typing import TYPE_CHECKING, Any, ClassVar, Final

from django.db import connections, transaction

from backwave_django.core.errors import ConfigurationError
from backwave_django.core.limits.keys import queue_key
from backwave_django.store import checkpoints, insert, mysql
from backwave_django.store.claim import lease, limited
from backwave_django.store.claim import mysql as claim_mysql
from backwave_django.store.claim import postgresql as claim_postgresql
from backwave_django.store.database import time_limits
from backwave_django.store.database.mysql import VALUES, MySQLPump, has_begun, job_transaction
from backwave_django.store.database.session import Operations, Session
from backwave_django.store.database.sqlite import SqlitePump, sqlite_values
from backwave_django.store.database.statements import Delete, Statement, Word, table
from backwave_django.store.database.transactions import atomic_keeping_error
from backwave_django.store.database.values import DjangosValues
from backwave_django.store.report import portable
from backwave_django.store.report import postgresql as report_postgresql

if TYPE_CHECKING:
    from collections.abc import Collection, Iterator, Mapping, Sequence
    from contextlib import AbstractContextManager
    from datetime import datetime, timedelta, tzinfo

    from django.db.backends.base.base import BaseDatabaseWrapper

    from backwave_django.core.contract import ClaimRequest
    from backwave_django.core.jobs.job import LeasedJob
    from backwave_django.core.jobs.outcomes import Outcome
    from backwave_django.store.database.executor import Executor
    from backwave_django.store.database.rows import Applied
    from backwave_django.store.database.values import Values

#: The words that PostgreSQL and SQLite share.
_COMMON: Final = {
    "key_of": Word(f"('{queue_key('')}' || ?)"),  # the key of a queue's limit
    "name": Word("?"),  # a name that some database reserves
    "index": Word(""),  # the index to use, on a database that may choose badly
    "join_in_order": "JOIN",
    "or_update": Word("ON CONFLICT (?) DO UPDATE SET"),
    "or_nothing": Word("ON CONFLICT (?) DO NOTHING"),
    "new": Word("excluded.?"),
    "bigint": "bigint",
    "varchar": "varchar",
    "length": "length",
}
#: libpq's states of a transaction: active, open, failed.
_BEGUN: Final = range(1, 4)
#: How long PostgreSQL may take to end a session; it takes a millisecond.
_CLOSE_SECONDS: Final = 0.25
_TRY_LOCKS: Final = Statement("SELECT k.key FROM {locked:keys}")
_LOCK_GATHERS: Final = Statement(
    f"SELECT 1 FROM pg_advisory_xact_lock('{table('dependency')}'::regclass::oid::int, 0)"  # noqa: S608 - a constant
)


class Database(Operations):
    """The operations that databases do in their own way, here in plain SQL.

    There is one object for each, which a session has had since it was opened.
    """

    insert = staticmethod(insert.insert_one_by_one)
    claim = staticmethod(limited.take_within_limits)
    lease = staticmethod(lease.lease_one_by_one)
    apply = staticmethod(portable.apply)
    lock_lease = staticmethod(portable.lock_lease)
    save = staticmethod(checkpoints.save_at_once)

    #: Options that keep a connection from waiting forever in a network outage.
    timeouts: ClassVar[Mapping[str, int]] = {}

    def has_begun(self, raw: Any) -> bool:
        """Return whether a driver's connection is in a transaction."""
        return bool(getattr(raw, "in_transaction", False))

    def end_session(self, raw: Any) -> None:
        """Close a driver's connection before Django does, if the server's side takes a while."""

    def lock_keys(self, executor: Executor, keys: Collection[str]) -> None:
        """Do nothing, because unique indexes keep keys apart."""

    def lock_gathers(self, executor: Executor) -> None:
        """Wait until no other transaction lets a job wait for jobs that existed before."""
        self.lock_keys(executor, ["ctx.gather"])

    def hold_keys(self, executor: Executor, keys: Collection[str], *, started: bool) -> set[str]:  # noqa: ARG002 - MySQL needs them
        """Hold none, because an enqueue can try again after a holder has changed."""
        return set()

    def try_locks(self, executor: Executor, keys: Sequence[str]) -> set[str]:
        """Return those limit keys that this transaction has to itself until it ends."""
        return {key for (key,) in executor.fetch(_TRY_LOCKS, {"keys": keys})}

    def job_transaction(
        self, connection: BaseDatabaseWrapper, *, durable: bool
    ) -> AbstractContextManager[None]:
        """Return the transaction in which a job's own writes commit with ours."""
        return atomic_keeping_error(connection.alias, durable=durable)

    @contextmanager
    def reading(self, connection: BaseDatabaseWrapper) -> Iterator[None]:
        """Open a transaction that refuses writes, where the database can do that."""
        # MySQL cannot change a transaction that has begun.
        is_possible = self.read_only and (connection.get_autocommit() or not self.is_stepwise)
        with transaction.atomic(using=connection.alias):
            if is_possible:
                with connection.cursor() as cursor:
                    cursor.execute(self.read_only)
            yield

    def exact_collation(self, connection: BaseDatabaseWrapper) -> str | None:  # noqa: ARG002 - others ask it
        """Return the collation that a computed text needs to equal only itself, if it needs one."""
        return None

    def problem(self, connection: BaseDatabaseWrapper) -> ConfigurationError | None:  # noqa: ARG002 - as above
        """Return the error for settings under which the store would give wrong results."""
        return None

    def claim_known(
        self, session: Session, request: ClaimRequest, *, now: datetime
    ) -> list[LeasedJob] | None:
        """Lease due jobs, if it is known where they are: here it never is."""

    def turn(
        self, session: Session, outcomes: Sequence[Outcome], request: ClaimRequest, *, now: datetime
    ) -> tuple[list[Applied], list[LeasedJob]] | None:
        """Apply outcomes and lease jobs at one commit, if it is known where they are."""

    @abstractmethod
    def time_limit(
        self, connection: BaseDatabaseWrapper, *, seconds: float
    ) -> AbstractContextManager[None]:
        """Limit reads on Django's connection to ``seconds``. Raises ``StatementTimeout``."""

    @abstractmethod
    def values(self, zone: tzinfo | None) -> Values:
        """Return how values pass through Django's connection, which keeps instants in ``zone``."""

    @abstractmethod
    def open_pump(
        self, using: str, *, application_name: str, lease_duration: timedelta, pooler: bool
    ) -> Executor:
        """Return a pump's own connection. Nothing is opened before its first statement."""


class PostgreSQL(Database):
    """PostgreSQL runs each hot operation in one statement, and skips rows that are locked."""

    name = "postgresql"
    words = _COMMON | {
        "skip_locked": Word("FOR UPDATE OF ? SKIP LOCKED"),
        "skip_locked_no_key": Word("FOR NO KEY UPDATE OF ? SKIP LOCKED"),
        "lock": Word("FOR UPDATE OF ?"),
        "any": Word("= ANY(%(?)s)"),
        "delete": Delete("DELETE FROM {table} WHERE id = ANY(%({ids})s)"),
        "texts": Word("unnest(%(?)s::text[]) AS s(value)"),
        "ids": Word("unnest(%(?)s::uuid[]) WITH ORDINALITY AS o(id, place)"),
        # Those keys that this transaction has to itself until it ends.
        "locked": Word(
            "unnest(%(?)s::text[]) AS k(key) WHERE pg_try_advisory_xact_lock("
            f"'{table('limit')}'::regclass::oid::int, hashtext(k.key))"
        ),
        "spared": "unnest(%(pumps)s::uuid[], %(untils)s::timestamptz[]) AS s(pump, until)",
        "instant": Word("%(?)s::timestamptz"),
        "now": "statement_timestamp()",
        "clock": "clock_timestamp()",
        # Whole hours up to %(now)s.
        "hours_since": Word("floor(date_part('epoch', %(now)s::timestamptz - ?) / 3600)::int"),
        "true": "true",
        "false": "false",
        "open": Word("NOT ?.settled"),
        "json": Word("%(?)s::jsonb"),
        "text": Word("?::text"),
        "bytewise": Word('? COLLATE "C"'),
        "minute": Word("date_trunc('minute', ?)"),
        # A stored retry policy, or NULL if it is none: a cast that fails would end the claim.
        "policy": Word("substring(? FROM '^([0-9]{1,5}(;[0-9.e+-]+){4})')"),
    }
    has_lateral = True
    has_now = True
    notify = Statement("SELECT pg_notify(%(channel)s, %(payload)s)")
    read_only = "SET TRANSACTION READ ONLY"
    read_committed = Statement("SET TRANSACTION ISOLATION LEVEL READ COMMITTED")

    insert = staticmethod(insert.insert_at_once)
    claim = staticmethod(claim_postgresql.claim)
    claim_known = staticmethod(claim_postgresql.claim_known)
    lease = staticmethod(claim_postgresql.lease)
    apply = staticmethod(report_postgresql.apply)
    lock_lease = staticmethod(report_postgresql.lock_lease)
    time_limit = staticmethod(time_limits.by_timeout)
    turn = staticmethod(claim_postgresql.turn)
    # Nothing here limits how long a statement takes: a server that works on it answers.
    timeouts = {
        "connect_timeout": 10,
        "keepalives": 1,
        "keepalives_idle": 30,
        "keepalives_interval": 10,
        "keepalives_count": 3,
        "tcp_user_timeout": 30_000,
    }

    def has_begun(self, raw: Any) -> bool:
        """Return whether a driver's connection is in a transaction."""
        return raw.info.transaction_status in _BEGUN

    def end_session(self, raw: Any) -> None:
        """Close a driver's connection, and wait a moment for the server's side of it."""
        if not raw.closed:
            with socket.socket(fileno=socket.dup(raw.fileno())) as other_end:
                # Closed here, because Django would give it back to its pool as it is.
                raw.close()
                other_end.settimeout(_CLOSE_SECONDS)
                with suppress(OSError):
                    while other_end.recv(4096):
                        continue

    def values(self, zone: tzinfo | None) -> Values:  # noqa: ARG002 - instants know their own
        """Return how values pass through Django's connection."""
        return _DJANGOS_VALUES

    def open_pump(
        self, using: str, *, application_name: str, lease_duration: timedelta, pooler: bool
    ) -> Executor:
        """Return a pump's own connection.

        ``pooler`` means that it leads to a transaction pooler.
        """
        # Here, because a project on SQLite has no psycopg.
        from backwave_django.store.database.postgresql import PostgresPump  # noqa: PLC0415

        return PostgresPump(
            using,
            self,
            application_name=application_name,
            lease_duration=lease_duration,
            pooler=pooler,
        )

    def lock_gathers(self, executor: Executor) -> None:
        """Take an advisory lock, until the transaction ends."""
        executor.fetch(_LOCK_GATHERS, {})


class SQLite(Database):
    """SQLite has one writer at a time and no round trips, so that steps cost it nothing."""

    name = "sqlite"
    words = _COMMON | {
        "skip_locked": Word(""),
        "skip_locked_no_key": Word(""),
        "lock": Word(""),
        "any": Word("IN (SELECT value FROM json_each(%(?)s))"),
        "delete": Delete(
            "DELETE FROM {table} WHERE id IN (SELECT value FROM json_each(%({ids})s))"
        ),
        "texts": Word("json_each(%(?)s) AS s"),
        "ids": Word("(SELECT value AS id, key AS place FROM json_each(%(?)s)) AS o"),
        "locked": Word("(SELECT value AS key FROM json_each(%(?)s)) AS k"),
        "spared": "(SELECT p.value AS pump, u.value AS until FROM json_each(%(pumps)s) p"
        " JOIN json_each(%(untils)s) u ON u.key = p.key) AS s",
        "instant": Word("%(?)s"),
        "now": "NULL",
        # SQLite 3.35 has only milliseconds. It truncates, so nothing is due in the future.
        # The Z tells the clock from stored instants, which may be in another zone.
        "clock": "strftime('%%Y-%%m-%%d %%H:%%M:%%fZ', 'now')",
        "hours_since": Word("CAST((julianday(%(now)s) - julianday(?)) * 24 AS INTEGER)"),
        "true": "1",
        "false": "0",
        # SQLite takes a partial index only if its condition stands in the text, word by word, and
        # Django 5.2 and 6.1 write the one of open edges differently.
        "open": Word("(NOT ?.settled AND ?.settled = 0)"),
        "json": Word("%(?)s"),
        "text": Word("?"),
        "bytewise": Word("?"),
        "minute": Word("substr(?, 1, 16)"),  # "2027-03-01 14:30"
    }
    has_one_writer = True
    take_write_lock = Statement("DELETE FROM {settle} WHERE 0")
    time_limit = staticmethod(time_limits.by_steps)

    def values(self, zone: tzinfo | None) -> Values:
        """Return how values pass through Django's connection, which keeps instants in ``zone``."""
        return sqlite_values(zone)

    def open_pump(
        self,
        using: str,
        *,
        application_name: str,  # noqa: ARG002 - nobody sees it
        lease_duration: timedelta,
        pooler: bool,  # noqa: ARG002 - there is none
    ) -> Executor:
        """Return a pump's own connection."""
        return SqlitePump(using, self, lease_duration=lease_duration)


def _json_table(parameter: str, columns: str) -> str:
    return f"JSON_TABLE(%({parameter}.json)s, '$[*]' COLUMNS ({columns}))"


# Each of the two servers reads one of these comments.
_EXACT: Final = "CHARSET utf8mb4 COLLATE /*!80000 utf8mb4_0900_bin */ /*M! utf8mb4_nopad_bin */"
#: MariaDB returns IDs with dashes.
_IDS: Final = f"id varchar(36) {_EXACT} PATH '$', place FOR ORDINALITY"
_INSTANTS: Final = "until datetime(6) PATH '$', place FOR ORDINALITY"


class MySQL(Database):
    """MySQL and MariaDB skip rows that are locked, and have neither notifications nor RETURNING.

    They lock each row that a statement reads. So a statement that locks names its index.
    """

    name = "mysql"
    words = {
        # MariaDB has no OF, so these lock the rows of all joined tables.
        "skip_locked": Word("FOR UPDATE SKIP LOCKED"),
        "skip_locked_no_key": Word("FOR UPDATE SKIP LOCKED"),
        "lock": Word("FOR UPDATE"),
        "any": Word("IN %(?)s"),
        "texts": Word(_json_table("?", f"value varchar(255) {_EXACT} PATH '$'") + " AS s"),
        "ids": Word(_json_table("?", _IDS) + " AS o"),
        "key_of": Word(f"CONCAT('{queue_key('')}', ?)"),
        "spared": f"(SELECT p.id AS pump, u.until FROM {_json_table('pumps', _IDS)} p"  # noqa: S608 - constants
        f" JOIN {_json_table('untils', _INSTANTS)} u ON u.place = p.place) AS s",
        "instant": Word("%(?)s"),
        "now": "NULL",
        "clock": "UTC_TIMESTAMP(6)",
        "hours_since": Word("TIMESTAMPDIFF(HOUR, ?, %(now)s)"),
        "true": "1",
        "false": "0",
        "open": Word("?.settled = 0"),
        "json": Word("%(?)s"),
        "text": Word("?"),
        "bytewise": Word("?"),
        "minute": Word("LEFT(?, 16)"),
        "name": Word("`?`"),
        "index": Word(" FORCE INDEX (?)"),
        # With IN, both servers scan a small table despite the hint, and wait for all its rows.
        "delete": Delete(
            f"DELETE t FROM {_json_table('{ids}', _IDS)} AS o"
            " STRAIGHT_JOIN {table} t FORCE INDEX (PRIMARY) ON t.id = o.id"
        ),
        "join_in_order": "STRAIGHT_JOIN",
        "or_update": Word("ON DUPLICATE KEY UPDATE"),
        "or_nothing": Word("ON DUPLICATE KEY UPDATE `?` = `?`"),
        "new": Word("VALUES(?)"),
        "bigint": "signed",
        "varchar": "char",
        "length": "char_length",
    }
    quote = "`"
    is_stepwise = True
    loses_transactions = True
    read_only = "SET TRANSACTION READ ONLY"

    insert = staticmethod(mysql.insert)
    claim_known = staticmethod(claim_mysql.claim_known)
    lock_keys = staticmethod(mysql.lock_keys)
    hold_keys = staticmethod(mysql.hold_keys)
    try_locks = staticmethod(mysql.try_locks)
    lock_lease = staticmethod(mysql.lock_lease)
    save = staticmethod(mysql.save)
    job_transaction = staticmethod(job_transaction)
    time_limit = staticmethod(time_limits.by_variable)
    has_begun = staticmethod(has_begun)
    timeouts = {"connect_timeout": 10}

    def exact_collation(self, connection: Any) -> str:
        """Return the collation that a computed text needs to equal only itself."""
        return "utf8mb4_nopad_bin" if connection.mysql_is_mariadb else "utf8mb4_0900_bin"

    def problem(self, connection: BaseDatabaseWrapper) -> ConfigurationError | None:
        """Return the error for settings under which the store would give wrong results."""
        where, options = f'DATABASES["{connection.alias}"]', connection.settings_dict["OPTIONS"]
        if str(options.get("isolation_level", "read committed")).lower() != "read committed":
            return ConfigurationError(
                f"{where} is not at READ COMMITTED, so two jobs could get one unique key.",
                'Remove "isolation_level" from its OPTIONS.',
            )
        if connection.settings_dict["TIME_ZONE"] not in {None, "UTC"}:
            return ConfigurationError(
                f"{where} stores local times, which repeat when clocks change.",
                'Remove its "TIME_ZONE", or set BACKWAVE["DATABASE"] to an alias without one.',
            )
        if options.get("charset", "utf8mb4").lower() != "utf8mb4":
            return ConfigurationError(
                f"{where} has a character set that cannot carry every text.",
                'Set "charset": "utf8mb4" in its OPTIONS.',
            )
        return None

    def values(self, zone: tzinfo | None) -> Values:  # noqa: ARG002 - it is UTC
        """Return how values pass through Django's connection."""
        return VALUES

    def open_pump(
        self,
        using: str,
        *,
        application_name: str,  # noqa: ARG002 - the driver cannot send it
        lease_duration: timedelta,
        pooler: bool,  # noqa: ARG002 - only PostgreSQL has that setting
    ) -> Executor:
        """Return a pump's own connection."""
        return MySQLPump(using, self, lease_duration=lease_duration)


_DJANGOS_VALUES: Final = DjangosValues()
#: The databases that jobs can live in, by the names that Django has for them.
DATABASES: Final = {database.name: database for database in (PostgreSQL(), SQLite(), MySQL())}


def behind(connection: BaseDatabaseWrapper) -> Database | None:
    """Return the database behind any of the project's connections, if it is a known one."""
    return DATABASES.get(connection.vendor)


def database_of(using: str) -> Database:
    """Return the database behind an alias. Raises ``ConfigurationError`` if it is unsupported."""
    connection = connections[using]
    database = behind(connection)
    if database is None:
        raise ConfigurationError(
            f"DATABASES[{using!r}] is {connection.vendor}.",
            "Jobs live in PostgreSQL, MySQL, MariaDB or SQLite.",
        )
    if problem := database.problem(connection):
        raise problem
    return database
