"""A long transaction beside the measured jobs."""

from collections.abc import Iterator
from contextlib import contextmanager

from django.db import connections


@contextmanager
def open_snapshot() -> Iterator[None]:
    """Keep a snapshot open on another connection, as a backup or a long report does."""
    other = connections.create_connection("default")
    begin = {
        "postgresql": ["BEGIN ISOLATION LEVEL REPEATABLE READ"],
        "mysql": ["SET TRANSACTION ISOLATION LEVEL REPEATABLE READ", "BEGIN"],
        "sqlite": ["BEGIN DEFERRED"],
    }
    try:
        with other.cursor() as cursor:
            for sql in (*begin[other.vendor], "SELECT count(*) FROM django_migrations"):
                cursor.execute(sql)
            cursor.fetchall()
        yield
    finally:
        other.close()
