"""Django's connection to the jobs' database: its clock, and a time limit for reads."""

from __future__ import annotations

from contextlib import contextmanager
from datetime import datetime
from typing import TYPE_CHECKING, Final

from django.db import connections

from backwave_django.conf import get_config
from backwave_django.store import default_store, load_database

if TYPE_CHECKING:
    from collections.abc import Iterator

    from django.db.backends.base.base import BaseDatabaseWrapper


TIMEOUT_SECONDS: Final = 3


@contextmanager
def statement_timeout() -> Iterator[None]:
    """Cancel read statements after ``TIMEOUT_SECONDS``, and raise ``StatementTimeout``."""
    here = connection()
    with load_database(here.alias).time_limit(here, seconds=TIMEOUT_SECONDS):
        yield


def connection() -> BaseDatabaseWrapper:
    """Return Django's connection to the database that stores the jobs."""
    return connections[get_config().database]


def database_clock() -> datetime:
    """Return the current time of the jobs' database."""
    return default_store().clock()
