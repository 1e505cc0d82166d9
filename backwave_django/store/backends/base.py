"""What each database must provide, with defaults in plain SQL that run step by step."""

from abc import abstractmethod
from collections.abc import Iterator, Mapping
from contextlib import AbstractContextManager, contextmanager
from datetime import timedelta, tzinfo
from typing import Any, ClassVar, Final

from django.db import transaction
from django.db.backends.base.base import BaseDatabaseWrapper

from backwave_django.core.errors import ConfigurationError
from backwave_django.core.limits.keys import queue_key
from backwave_django.store import checkpoints, insert
from backwave_django.store.claim import calls, lease
from backwave_django.store.report import portable
from backwave_django.store.sql.executor import Executor
from backwave_django.store.sql.session import BackendOperations
from backwave_django.store.sql.statements import SqlPlaceholder
from backwave_django.store.sql.transactions import atomic_preserving_exception
from backwave_django.store.sql.values import ValueConverter

#: The conditions of the partial indexes ``backwave_job_claim_due`` and
#: ``backwave_job_claim_shelf``, which both contain the scheduled jobs that have a ``limit_key``.
#: ``?`` stands for the table's alias. The last term of each is true for every job. It is there so
#: that a statement can choose one of the two indexes, by repeating that term.
BY_DUE_TIME_SQL: Final = "?.state = 'scheduled' AND ?.limit_key IS NOT NULL AND ?.run >= 0"
BY_SHELF_SQL: Final = "?.state = 'scheduled' AND ?.limit_key IS NOT NULL AND ?.spent >= 0"
#: The SQL placeholders that PostgreSQL and SQLite share.
COMMON_PLACEHOLDERS: Final = {
    "key_of": SqlPlaceholder(f"('{queue_key('')}' || ?)"),  # the key of a queue's limit
    "type_and_version": SqlPlaceholder("?.wire_name || ' ' || ?.payload_version"),
    "name": SqlPlaceholder("?"),  # a name that some database reserves
    "index": SqlPlaceholder(""),  # the index to use, on a database that may choose badly
    "in_index_order": "",  # see ``PostgreSQL.placeholders``
    "join_in_order": "JOIN",
    "or_update": SqlPlaceholder("ON CONFLICT (?) DO UPDATE SET"),
    "or_nothing": SqlPlaceholder("ON CONFLICT (?) DO NOTHING"),
    "new": SqlPlaceholder("excluded.?"),
    "by_due_time": SqlPlaceholder(BY_DUE_TIME_SQL),
    "by_shelf": SqlPlaceholder(BY_SHELF_SQL),
    "null_column": SqlPlaceholder(""),  # see ``PostgreSQL.placeholders``
    "is_key": SqlPlaceholder("= ?"),  # see ``PostgreSQL.placeholders``
    "bigint": "bigint",
    "varchar": "varchar",
    "bytes": SqlPlaceholder("octet_length(?)"),
    # The next three are for databases without shutdown locks, where no such lock is ever granted.
    "take_shutdown_lock": "0",  # see ``store.maintenance.shutdown_locks``
    "is_shutdown_lock_free": "0",
    "server_run": "''",
    "note_server": "",  # more for a heartbeat to set, where several servers may accept writes
}


class Database(BackendOperations):
    """The base class of Backwave's database backends, with each operation in plain SQL.

    ``DATABASES`` has one instance for each kind of database, which all its connections share.
    """

    insert = staticmethod(insert.insert_jobs_one_by_one)
    lease = staticmethod(lease.lease_step_by_step)
    lease_followers = staticmethod(calls.lease_followers_step_by_step)
    apply_outcomes = staticmethod(portable.apply_outcomes)
    lock_lease = staticmethod(portable.lock_lease)
    save_checkpoint_row = staticmethod(checkpoints.upsert_checkpoint_row)

    #: Options that keep a connection from waiting forever in a network outage.
    timeouts: ClassVar[Mapping[str, int]] = {}

    def is_raw_in_transaction(self, raw: Any) -> bool:
        """Return whether the raw DB-API connection ``raw`` is in a transaction."""
        return bool(getattr(raw, "in_transaction", False))

    def end_session(self, raw: Any) -> None:
        """Close the raw connection early.

        Only databases whose server is slow to notice a closed connection need this.
        """

    def job_transaction(
        self, connection: BaseDatabaseWrapper, *, durable: bool
    ) -> AbstractContextManager[None]:
        """Return the transaction in which a job's own writes commit with its outcome."""
        return atomic_preserving_exception(connection.alias, durable=durable)

    @contextmanager
    def read_only_transaction(self, connection: BaseDatabaseWrapper) -> Iterator[None]:
        """Open a transaction that refuses writes, where the database can do that."""
        # MySQL cannot change a transaction that has begun.
        can_set_read_only = self.read_only and (connection.get_autocommit() or not self.is_stepwise)
        with transaction.atomic(using=connection.alias):
            if can_set_read_only:
                with connection.cursor() as cursor:
                    cursor.execute(self.read_only)
            yield

    def exact_collation(self, connection: BaseDatabaseWrapper) -> str | None:  # noqa: ARG002 - others ask it
        """Return the collation for exact comparisons of computed strings, if one is needed."""
        return None

    def find_settings_error(self, connection: BaseDatabaseWrapper) -> ConfigurationError | None:  # noqa: ARG002 - MySQL needs it.
        """Return an error if the connection's settings would give wrong results, or ``None``."""
        return None

    @abstractmethod
    def time_limit(
        self, connection: BaseDatabaseWrapper, *, seconds: float
    ) -> AbstractContextManager[None]:
        """Limit reads on Django's connection to ``seconds``.

        Raises ``StatementTimeout``.
        """

    @abstractmethod
    def values(self, zone: tzinfo | None) -> ValueConverter:
        """Return the object that converts values for SQL, with stored times in ``zone``."""

    @abstractmethod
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

        Nothing is opened before its first statement.
        """
