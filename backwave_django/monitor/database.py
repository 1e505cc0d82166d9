"""Django's connection to the jobs' database: its clock, its mode, and a time limit for reads."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from datetime import datetime
from typing import Final

from django.db import connections
from django.db.backends.base.base import BaseDatabaseWrapper

from backwave_django.conf import get_config
from backwave_django.store import default_store, load_database

TIMEOUT_SECONDS: Final = 3
_READ_ONLY: Final = {
    "postgresql": "SELECT pg_is_in_recovery()"
    " OR current_setting('default_transaction_read_only')::boolean",
    "mysql": "SELECT CONCAT(@@global.read_only) NOT IN ('0', 'OFF')",
    "sqlite": "PRAGMA query_only",
}


@contextmanager
def statement_timeout() -> Iterator[None]:
    """Cancel read statements after ``TIMEOUT_SECONDS``, and raise ``StatementTimeout``."""
    here = connection()
    with load_database(here.alias).time_limit(here, seconds=TIMEOUT_SECONDS):
        yield


def connection() -> BaseDatabaseWrapper:
    """Return Django's connection to the database that stores the jobs."""
    return connections[get_config().database]


def is_read_only() -> bool:
    """Return whether the server refuses writes, as a replica does."""
    question = _READ_ONLY.get(connection().vendor)
    if question is None:
        return False
    with connection().cursor() as cursor:
        cursor.execute(question)
        return bool(cursor.fetchone()[0])


def database_clock() -> datetime:
    """Return the current time of the jobs' database."""
    return default_store().clock()
