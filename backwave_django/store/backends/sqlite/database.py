"""SQLite's SQL. It uses the plain forms of all operations."""

from datetime import timedelta, tzinfo

from backwave_django.store.backends.base import COMMON_WORDS, Database
from backwave_django.store.backends.sqlite.connection import SqlitePump, sqlite_values
from backwave_django.store.sql import time_limits
from backwave_django.store.sql.executor import Executor
from backwave_django.store.sql.statements import Delete, Statement, Word
from backwave_django.store.sql.values import Values


class _IndexedByPlaceholder(Word):
    """The SQL placeholder ``{index:name}``, which on SQLite forces only the job table's indexes.

    Without it, SQLite may read all ended jobs. After ``ANALYZE``, it may even build a temporary
    index of the whole table for each claim. The indexes of constraints have other names here.
    """

    def __format__(self, argument: str) -> str:
        return super().__format__(argument) if argument.startswith("backwave_job_") else ""


class SQLite(Database):
    """The backend for SQLite, which has one writer at a time, and cheap statements."""

    name = "sqlite"
    words = COMMON_WORDS | {
        "skip_locked": Word(""),
        "skip_locked_no_key": Word(""),
        "lock": Word(""),
        "index": _IndexedByPlaceholder(" INDEXED BY ?"),
        "any": Word("IN (SELECT value FROM json_each(%(?)s))"),
        "each": Word("IN (SELECT value FROM json_each(%(?)s))"),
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
        "steps_since": Word("CAST((julianday(%(now)s) - julianday(?)) * 86400 / %(step)s AS INT)"),
    }
    has_one_writer = True
    take_write_lock = Statement("DELETE FROM {settle} WHERE 0")
    time_limit = staticmethod(time_limits.by_steps)

    def values(self, zone: tzinfo | None) -> Values:
        """Return the object that converts values for SQLite, with stored times in ``zone``."""
        return sqlite_values(zone)

    def open_pump(self, using: str, *, lease_duration: timedelta, **_unused: object) -> Executor:
        """Return a pump's own connection.

        SQLite has no application names and no poolers.
        """
        return SqlitePump(using, self, lease_duration=lease_duration)
