"""The SQL of MySQL and MariaDB, and the settings that they need."""

from datetime import timedelta, tzinfo
from typing import Any, Final

from django.db.backends.base.base import BaseDatabaseWrapper

from backwave_django.core.errors import ConfigurationError
from backwave_django.core.limits.keys import queue_key
from backwave_django.store.backends.base import Database
from backwave_django.store.backends.mysql import operations
from backwave_django.store.backends.mysql.connection import (
    MYSQL_CONVERTER,
    MySQLPumpConnection,
    is_raw_in_transaction,
    job_transaction,
)
from backwave_django.store.claim import mysql as claim_mysql
from backwave_django.store.sql import time_limits
from backwave_django.store.sql.executor import Executor
from backwave_django.store.sql.statements import DeletePlaceholder, SqlPlaceholder
from backwave_django.store.sql.values import ValueConverter


def _json_table_sql(parameter: str, columns: str) -> str:
    return f"JSON_TABLE(%({parameter}.json)s, '$[*]' COLUMNS ({columns}))"


# Each of the two servers reads one of these comments.
_EXACT_COLLATION: Final = (
    "CHARSET utf8mb4 COLLATE /*!80000 utf8mb4_0900_bin */ /*M! utf8mb4_nopad_bin */"
)
#: MariaDB returns IDs with dashes.
_ID_COLUMNS: Final = f"id varchar(36) {_EXACT_COLLATION} PATH '$', place FOR ORDINALITY"
_TIME_COLUMNS: Final = "until datetime(6) PATH '$', place FOR ORDINALITY"
_SERVER_ADDRESS: Final = "CONCAT(@@hostname, ':', @@port)"
#: The upper bits of a short UUID are the server's ID and the time at which it started.
SERVER_RUN_SQL: Final = f"CONCAT({_SERVER_ADDRESS}, ' ', UUID_SHORT() >> 24)"


class MySQL(Database):
    """The backend for MySQL and MariaDB, which skip locked rows but lack NOTIFY and RETURNING.

    They lock each row that a locking statement reads. So each such statement names its index.
    """

    name = "mysql"
    placeholders = {
        # MariaDB has no OF, so these lock the rows of all joined tables.
        "skip_locked": SqlPlaceholder("FOR UPDATE SKIP LOCKED"),
        "skip_locked_no_key": SqlPlaceholder("FOR UPDATE SKIP LOCKED"),
        "lock": SqlPlaceholder("FOR UPDATE"),
        "type_and_version": SqlPlaceholder("CONCAT(?.wire_name, ' ', ?.payload_version)"),
        "any": SqlPlaceholder("IN %(?)s"),
        "texts": SqlPlaceholder(
            _json_table_sql("?", f"value varchar(255) {_EXACT_COLLATION} PATH '$'") + " AS s"
        ),
        "ids": SqlPlaceholder(_json_table_sql("?", _ID_COLUMNS) + " AS o"),
        "key_of": SqlPlaceholder(f"CONCAT('{queue_key('')}', ?)"),
        # The table ``s`` of the running pumps, whose leases get a grace period after they expire;
        # see ``store.maintenance.expired``.
        "spared": f"(SELECT p.id AS pump, u.until FROM {_json_table_sql('pumps', _ID_COLUMNS)} p"  # noqa: S608 - constants
        f" JOIN {_json_table_sql('untils', _TIME_COLUMNS)} u ON u.place = p.place) AS s",
        "take_shutdown_lock": "GET_LOCK(%(lock)s, 0)",
        "is_shutdown_lock_free": "IS_FREE_LOCK(%(lock)s)",
        "server_run": SERVER_RUN_SQL,
        "instant": SqlPlaceholder("%(?)s"),
        # Statements get the current time as a parameter instead; see ``Dialect.has_sql_clock``.
        "now": "NULL",
        "clock": "UTC_TIMESTAMP(6)",
        "hours_since": SqlPlaceholder("TIMESTAMPDIFF(HOUR, ?, %(now)s)"),
        "true": "1",
        "false": "0",
        "open": SqlPlaceholder("?.settled = 0"),
        "json": SqlPlaceholder("%(?)s"),
        "text": SqlPlaceholder("?"),
        "bytewise": SqlPlaceholder("?"),
        "steps_since": SqlPlaceholder("TIMESTAMPDIFF(SECOND, ?, %(now)s) DIV %(step)s"),
        "name": SqlPlaceholder("`?`"),
        "index": SqlPlaceholder(" FORCE INDEX (?)"),
        # With IN, both servers scan a small table despite the hint, and wait for all its rows.
        "delete": DeletePlaceholder(
            f"DELETE t FROM {_json_table_sql('{ids}', _ID_COLUMNS)} AS o"
            " STRAIGHT_JOIN {table} t FORCE INDEX (PRIMARY) ON t.id = o.id"
        ),
        "in_index_order": "",
        "join_in_order": "STRAIGHT_JOIN",
        "or_update": SqlPlaceholder("ON DUPLICATE KEY UPDATE"),
        "or_nothing": SqlPlaceholder("ON DUPLICATE KEY UPDATE `?` = `?`"),
        "new": SqlPlaceholder("VALUES(?)"),
        # The index has plain jobs too. Filtering them out could read any number of them.
        "by_due_time": SqlPlaceholder("?.state = 'scheduled'"),
        "by_shelf": SqlPlaceholder("?.state = 'scheduled'"),
        "null_column": SqlPlaceholder(""),
        "is_key": SqlPlaceholder("= ?"),
        "bigint": "signed",
        "varchar": "char",
        "bytes": SqlPlaceholder("octet_length(?)"),
        # A heartbeat records which server it has reached, and since when it has been that one.
        "note_server": f", server_since = IF(server = {_SERVER_ADDRESS}, server_since, %(now)s),"
        f" server = {_SERVER_ADDRESS}",
    }
    quote = "`"
    is_stepwise = True
    deadlock_ends_transaction = True
    read_only = "SET TRANSACTION READ ONLY"

    insert = staticmethod(operations.insert_jobs)
    claim_by_fast_path = staticmethod(claim_mysql.claim_by_fast_path)
    lock_unique_keys = staticmethod(operations.lock_unique_keys)
    lock_unique_key_holders = staticmethod(operations.lock_unique_key_holders)
    try_lock_limit_keys = staticmethod(operations.try_lock_limit_keys)
    lock_lease = staticmethod(operations.lock_lease)
    save_checkpoint_row = staticmethod(operations.save_checkpoint_row)
    job_transaction = staticmethod(job_transaction)
    time_limit = staticmethod(time_limits.mysql_time_limit)
    is_raw_in_transaction = staticmethod(is_raw_in_transaction)
    timeouts = {"connect_timeout": 10}

    def exact_collation(self, connection: Any) -> str:
        """Return the collation for exact comparisons of computed strings."""
        return "utf8mb4_nopad_bin" if connection.mysql_is_mariadb else "utf8mb4_0900_bin"

    def find_settings_error(self, connection: BaseDatabaseWrapper) -> ConfigurationError | None:
        """Return an error if the connection's settings would give wrong results, or ``None``."""
        setting = f'DATABASES["{connection.alias}"]'
        options = connection.settings_dict["OPTIONS"]
        if str(options.get("isolation_level", "read committed")).lower() != "read committed":
            return ConfigurationError(
                f"{setting} is not at READ COMMITTED, so two jobs could get one unique key.",
                'Remove "isolation_level" from its OPTIONS.',
            )
        if connection.settings_dict["TIME_ZONE"] not in {None, "UTC"}:
            return ConfigurationError(
                f"{setting} stores local times, which repeat when clocks change.",
                'Remove its "TIME_ZONE", or set BACKWAVE["DATABASE"] to an alias without one.',
            )
        if options.get("charset", "utf8mb4").lower() != "utf8mb4":
            return ConfigurationError(
                f"{setting} has a character set that cannot store all Unicode characters.",
                'Set "charset": "utf8mb4" in its OPTIONS.',
            )
        return None

    def values(self, zone: tzinfo | None) -> ValueConverter:  # noqa: ARG002 - it is UTC
        """Return the object that converts UUIDs, times and lists to and from MySQL's forms."""
        return MYSQL_CONVERTER

    def open_pump_connection(
        self, using: str, *, lease_duration: timedelta, **_unused: object
    ) -> Executor:
        """Return a pump's own connection.

        The other options apply only to PostgreSQL.
        """
        return MySQLPumpConnection(using, self, lease_duration=lease_duration)
