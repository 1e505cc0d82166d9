"""PostgreSQL's SQL, and its own forms of the store's operations."""

import socket
from collections.abc import Collection
from contextlib import suppress
from datetime import timedelta, tzinfo
from typing import Any, Final

from backwave_django.store import insert
from backwave_django.store.backends.base import (
    BY_DUE_TIME_SQL,
    BY_SHELF_SQL,
    COMMON_PLACEHOLDERS,
    Database,
)
from backwave_django.store.claim import followers_postgresql
from backwave_django.store.claim import postgresql as claim_postgresql
from backwave_django.store.enqueue import postgresql as enqueue_postgresql
from backwave_django.store.report import postgresql as report_postgresql
from backwave_django.store.sql import time_limits
from backwave_django.store.sql.executor import Executor
from backwave_django.store.sql.statements import (
    DeletePlaceholder,
    SqlPlaceholder,
    Statement,
    quoted_table_name,
)
from backwave_django.store.sql.values import DjangoValueConverter, ValueConverter
lazy from backwave_django.store.backends.postgresql.connection import PostgresPumpConnection

#: libpq's states of a transaction: active, open, failed.
_IN_TRANSACTION_STATUSES: Final = range(1, 4)
#: How long PostgreSQL may take to end a session; it takes a millisecond.
_CLOSE_WAIT_SECONDS: Final = 0.25
# Each advisory lock here has two numbers. The first is the OID of one of our tables, which keeps
# the different kinds of locks apart.
_LOCK_GATHERS: Final = Statement(
    "SELECT 1 FROM pg_advisory_xact_lock("  # noqa: S608 - a constant
    f"'{quoted_table_name('dependency')}'::regclass::oid::int, 0)"
)
_SHUTDOWN_LOCK_KEY: Final = f"'{quoted_table_name('pump')}'::regclass::oid::int, hashtext(%(lock)s)"
_DJANGO_CONVERTER: Final = DjangoValueConverter()
# The planner drops a condition that a partial index implies, even on the index's first column. It
# would then read the whole index. It cannot see through this form, and so keeps it for the search.
_SEARCHED_BY_STATE_SQL: Final = "?.state = ANY (ARRAY[(SELECT 'scheduled'::text)])"
#: The server can hold only a few thousand locks. Further keys rely on the locks of their rows.
_MAX_SUPERSEDE_LOCKS: Final = 200
# A setting that lasts for the transaction counts its keys. Once they exceed the limit, the
# condition is false, and this statement locks none.
_LOCK_SUPERSEDES: Final = Statement(
    """
SELECT pg_advisory_xact_lock('{job}'::regclass::oid::int, hashtext(k.key))::text
FROM unnest(%(keys)s::text[]) AS k(key)
WHERE %(limit)s::int >= (  -- This runs once, and counts the keys of the whole transaction.
  SELECT set_config('backwave.supersede_locks', (%(count)s::int + COALESCE(
    NULLIF(current_setting('backwave.supersede_locks', true), '')::int, 0))::text, true)::int)
"""
)


class PostgreSQL(Database):
    """The backend for PostgreSQL, which runs each frequent operation in one statement."""

    name = "postgresql"
    placeholders = COMMON_PLACEHOLDERS | {
        "skip_locked": SqlPlaceholder("FOR UPDATE OF ? SKIP LOCKED"),
        "skip_locked_no_key": SqlPlaceholder("FOR NO KEY UPDATE OF ? SKIP LOCKED"),
        "lock": SqlPlaceholder("FOR UPDATE OF ?"),
        # Follows a table that is read with ORDER BY and LIMIT, and makes the planner use the index
        # that has this order. Statistics often say that no job is scheduled. Sorting then looks
        # free, and the planner may read and sort a whole backlog from any index that contains it.
        # This join has one row, but the planner expects 1,000, so a sort always looks expensive.
        # Turning off ``enable_sort`` would spoil the plans of the connection's other statements.
        "in_index_order": "CROSS JOIN generate_series(1, (SELECT 1)) AS one_row",
        "by_due_time": SqlPlaceholder(f"{BY_DUE_TIME_SQL} AND {_SEARCHED_BY_STATE_SQL}"),
        "by_shelf": SqlPlaceholder(f"{BY_SHELF_SQL} AND {_SEARCHED_BY_STATE_SQL}"),
        # Begins an ORDER BY. An index has the order only if that also names its NULL columns.
        "null_column": SqlPlaceholder("?, "),
        # An equality for reading a unique key's newest job. With "=", the planner drops the key
        # from the ORDER BY, and may then walk back through all jobs by their IDs.
        "is_key": SqlPlaceholder("BETWEEN ? AND ?"),
        "any": SqlPlaceholder("= ANY(%(?)s)"),
        "delete": DeletePlaceholder("DELETE FROM {table} WHERE id = ANY(%({ids})s)"),
        # These two turn a list parameter into a table.
        "texts": SqlPlaceholder("unnest(%(?)s::text[]) AS s(value)"),
        "ids": SqlPlaceholder("unnest(%(?)s::uuid[]) WITH ORDINALITY AS o(id, place)"),
        # Tries to lock each limit key until the transaction ends, and lists the keys that it has
        # locked.
        "locked": SqlPlaceholder(
            "unnest(%(?)s::text[]) AS k(key) WHERE pg_try_advisory_xact_lock("
            f"'{quoted_table_name('limit')}'::regclass::oid::int, hashtext(k.key))"
        ),
        # The lock belongs to the session, so the server must not end that for being idle.
        "take_shutdown_lock": f"pg_try_advisory_lock({_SHUTDOWN_LOCK_KEY})"
        " AND set_config('idle_session_timeout', '0', false) = '0'",
        "is_shutdown_lock_free": f"pg_try_advisory_xact_lock_shared({_SHUTDOWN_LOCK_KEY})",
        # A value that changes whenever the server has ended all sessions. Its start time is not
        # enough: after a crash of one session, the postmaster lives on, but ends all other sessions
        # and resets the statistics.
        "server_run": "concat(date_part('epoch', pg_postmaster_start_time()), ' ',"
        " (SELECT date_part('epoch', stats_reset) FROM pg_stat_bgwriter))",
        # The table ``s`` of the running pumps, whose leases get a grace period after they expire;
        # see ``store.maintenance.expired``.
        "spared": "unnest(%(pumps)s::uuid[], %(untils)s::timestamptz[]) AS s(pump, until)",
        "instant": SqlPlaceholder("%(?)s::timestamptz"),
        "now": "statement_timestamp()",
        "clock": "clock_timestamp()",
        # Whole hours up to %(now)s.
        "hours_since": SqlPlaceholder(
            "floor(date_part('epoch', %(now)s::timestamptz - ?) / 3600)::int"
        ),
        "true": "true",
        "false": "false",
        # A dependency that has not been settled yet.
        "open": SqlPlaceholder("NOT ?.settled"),
        "json": SqlPlaceholder("%(?)s::jsonb"),
        "text": SqlPlaceholder("?::text"),
        "bytewise": SqlPlaceholder('? COLLATE "C"'),
        # Whole periods of %(step)s seconds up to %(now)s.
        "steps_since": SqlPlaceholder(
            "floor(date_part('epoch', %(now)s::timestamptz - ?) / %(step)s)::int"
        ),
        # A job's stored retry policy, or NULL if the text does not look like one. The claim casts a
        # part of it to a number, and a cast that fails would end the whole claim.
        "policy": SqlPlaceholder("substring(? FROM '^([0-9]{1,5}(;[0-9.e+-]+){4,5})')"),
    }
    has_lateral = True
    uses_floors = True
    # A restore adds primary keys after the rows, so the table is filled once it has its key.
    environment_is_loaded = (
        "EXISTS (SELECT FROM pg_index i"
        " WHERE i.indrelid = 'backwave_environment'::regclass AND i.indisprimary)"
    )
    has_sql_clock = True
    notify = Statement("SELECT pg_notify(%(channel)s, %(payload)s)")
    lock_limit_key_with_timeout = Statement(
        "SELECT set_config('lock_timeout', '250ms', true),"
        " pg_advisory_xact_lock('{limit}'::regclass::oid::int, hashtext(%(key)s))"
    )
    read_only = "SET TRANSACTION READ ONLY"
    read_committed = Statement("SET TRANSACTION ISOLATION LEVEL READ COMMITTED")

    insert = staticmethod(insert.insert_jobs_in_bulk)
    try_enqueue_in_one_query = staticmethod(enqueue_postgresql.try_enqueue_in_one_query)
    claim_by_fast_path = staticmethod(claim_postgresql.claim_by_fast_path)
    lease = staticmethod(claim_postgresql.lease)
    lease_unlimited = staticmethod(claim_postgresql.lease_unlimited)
    lease_followers = staticmethod(followers_postgresql.lease_followers)
    apply_outcomes = staticmethod(report_postgresql.apply_outcomes)
    lock_lease = staticmethod(report_postgresql.lock_lease)
    time_limit = staticmethod(time_limits.postgresql_time_limit)
    report_and_claim = staticmethod(claim_postgresql.report_and_claim)
    try_replace_bucket = staticmethod(claim_postgresql.try_replace_bucket)
    # Nothing here limits how long a statement takes: a server that works on it answers.
    timeouts = {
        "connect_timeout": 10,
        "keepalives": 1,
        "keepalives_idle": 30,
        "keepalives_interval": 10,
        "keepalives_count": 3,
        "tcp_user_timeout": 30_000,
    }

    def is_raw_in_transaction(self, raw: Any) -> bool:
        """Return whether the raw psycopg connection ``raw`` is in a transaction."""
        return raw.info.transaction_status in _IN_TRANSACTION_STATUSES

    def end_session(self, raw: Any) -> None:
        """Close a raw connection, and wait briefly until the server has closed its side."""
        if not raw.closed:
            # A duplicate of the socket stays open, so that we can see when the server closes it.
            with socket.socket(fileno=socket.dup(raw.fileno())) as other_end:
                # Closed here, because Django would give it back to its pool as it is.
                raw.close()
                other_end.settimeout(_CLOSE_WAIT_SECONDS)
                with suppress(OSError):
                    while other_end.recv(4096):
                        continue

    def values(self, zone: tzinfo | None) -> ValueConverter:  # noqa: ARG002 - instants know their own
        """Return the object that converts values read from Django's PostgreSQL connection."""
        return _DJANGO_CONVERTER

    def open_pump_connection(
        self,
        using: str,
        *,
        application_name: str,
        lease_duration: timedelta,
        pooler: bool,
        is_named_direct: bool = False,
    ) -> Executor:
        """Return a pump's own connection.

        ``pooler`` is true behind a transaction pooler.
        """
        return PostgresPumpConnection(
            using,
            self,
            application_name=application_name,
            lease_duration=lease_duration,
            pooler=pooler,
            is_named_direct=is_named_direct,
        )

    def take_supersede_lock(self, executor: Executor, keys: Collection[str]) -> None:
        """Make other enqueues that supersede these keys wait until the commit."""
        parameters = {"keys": sorted(keys), "count": len(keys), "limit": _MAX_SUPERSEDE_LOCKS}
        executor.fetch(_LOCK_SUPERSEDES, parameters)

    def take_gather_cycle_lock(self, executor: Executor) -> None:
        """Lock out other ``ctx.gather()`` calls until the commit.

        This keeps two concurrent calls from forming a dependency cycle.
        """
        executor.fetch(_LOCK_GATHERS, {})
