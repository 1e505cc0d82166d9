"""The differences between databases. All other code of the store runs unchanged on each.

``Database`` does everything in plain SQL, step by step. SQLite leaves it at that, and support for
another database would begin with the same: its words and a connection of its own. ``PostgreSQL``
runs the hot operations in one statement each.
"""

from __future__ import annotations

from abc import abstractmethod
from typing import TYPE_CHECKING, Final

from django.db import connections

from backwave_django.core.errors import ConfigurationError
from backwave_django.core.limits.keys import queue_key
from backwave_django.store import insert
from backwave_django.store.claim import lease, limited
from backwave_django.store.claim import postgresql as claim_postgresql
from backwave_django.store.database import time_limits
from backwave_django.store.database.session import Operations, Session
from backwave_django.store.database.sqlite import SqlitePump, sqlite_values
from backwave_django.store.database.statements import Statement, Word, table
from backwave_django.store.database.values import DjangosValues
from backwave_django.store.report import portable
from backwave_django.store.report import postgresql as report_postgresql

if TYPE_CHECKING:
    from collections.abc import Sequence
    from contextlib import AbstractContextManager
    from datetime import datetime, timedelta, tzinfo

    from django.db.backends.base.base import BaseDatabaseWrapper

    from backwave_django.core.contract import ClaimRequest
    from backwave_django.core.jobs.job import LeasedJob
    from backwave_django.core.jobs.outcomes import Outcome
    from backwave_django.store.database.executor import Executor
    from backwave_django.store.database.rows import Applied
    from backwave_django.store.database.values import Values

#: The key of a queue's limit.
_KEY_OF: Final = Word(f"('{queue_key('')}' || ?)")


class Database(Operations):
    """The operations that databases do in their own way, here in plain SQL.

    There is one object for each, which a session has had since it was opened.
    """

    insert = staticmethod(insert.insert_one_by_one)
    claim = staticmethod(limited.take_within_limits)
    lease = staticmethod(lease.lease_one_by_one)
    apply = staticmethod(portable.apply)
    lock_lease = staticmethod(portable.lock_lease)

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
    words = {
        "skip_locked": Word("FOR UPDATE OF ? SKIP LOCKED"),
        "skip_locked_no_key": Word("FOR NO KEY UPDATE OF ? SKIP LOCKED"),
        "lock": Word("FOR UPDATE OF ?"),
        "any": Word("= ANY(%(?)s)"),
        "texts": Word("unnest(%(?)s::text[]) AS s(value)"),
        "ids": Word("unnest(%(?)s::uuid[]) WITH ORDINALITY AS o(id, place)"),
        # Those keys that this transaction has to itself until it ends.
        "locked": Word(
            "unnest(%(?)s::text[]) AS k(key) WHERE pg_try_advisory_xact_lock("
            f"'{table('limit')}'::regclass::oid::int, hashtext(k.key))"
        ),
        "key_of": _KEY_OF,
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


class SQLite(Database):
    """SQLite has one writer at a time and no round trips, so that steps cost it nothing."""

    name = "sqlite"
    words = {
        "skip_locked": Word(""),
        "skip_locked_no_key": Word(""),
        "lock": Word(""),
        "any": Word("IN (SELECT value FROM json_each(%(?)s))"),
        "texts": Word("json_each(%(?)s) AS s"),
        "ids": Word("(SELECT value AS id, key AS place FROM json_each(%(?)s)) AS o"),
        "locked": Word("(SELECT value AS key FROM json_each(%(?)s)) AS k"),
        "key_of": _KEY_OF,
        "spared": "(SELECT p.value AS pump, u.value AS until FROM json_each(%(pumps)s) p"
        " JOIN json_each(%(untils)s) u ON u.key = p.key) AS s",
        "instant": Word("%(?)s"),
        "now": "NULL",
        # SQLite 3.35 has only milliseconds. It truncates, so nothing is due in the future.
        "clock": "strftime('%%Y-%%m-%%d %%H:%%M:%%f', 'now')",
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


_DJANGOS_VALUES: Final = DjangosValues()
#: The databases that jobs can live in, by the names that Django has for them.
DATABASES: Final = {database.name: database for database in (PostgreSQL(), SQLite())}


def database_of(using: str) -> Database:
    """Return the database behind an alias. Raises ``ConfigurationError`` if it is unsupported."""
    vendor = connections[using].vendor
    if vendor not in DATABASES:
        raise ConfigurationError(
            f"DATABASES[{using!r}] is {vendor}.", "Jobs live in PostgreSQL or SQLite."
        )
    return DATABASES[vendor]
