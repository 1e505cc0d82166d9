"""Counts the connections that clients open. Whoever accepts them counts, so any driver is seen."""

import os
from pathlib import Path

from django.db import connection

_QUERIES = {
    "postgresql": "SELECT sessions FROM pg_stat_database WHERE datname = current_database()",
    # This is for the whole server, but only one contestant runs at a time.
    "mysql": "SHOW GLOBAL STATUS LIKE 'Connections'",
}


class Logins:
    """The connections to the contestant's pooler, or else to its server, from now on."""

    def __init__(self) -> None:
        self._before = None if connection.vendor == "sqlite" else _count()

    def per_job(self, jobs: int) -> float | None:
        """Return how many were opened for each job, or ``None`` on SQLite."""
        return None if self._before is None else (_count() - self._before) / jobs


def _count() -> int:
    if log := os.environ.get("BENCH_POOLER_LOG"):
        return Path(log).read_bytes().count(b" login attempt: ")
    with connection.cursor() as cursor:
        cursor.execute(_QUERIES[connection.vendor])
        return int(cursor.fetchone()[-1])
