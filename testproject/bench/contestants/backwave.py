"""backwave_django itself, run as its documentation says."""

import sys
from collections.abc import Sequence

from django.db import connection

import backwave_django as backwave
from testproject.bench.contestants import protocol
from testproject.bench.ours.jobs import BATCHES, KEYED_CALLS, TYPES

TABLES = ("outcome", "lease", "dependency", "settlequeue", "checkpoint", "workflow", "job", "pump")


class Contestant(protocol.Contestant):
    """One ``runpumps`` process per worker; all settings from the benchmark's."""

    vendors = ("postgresql", "sqlite", "mysql")
    keyed_calls = KEYED_CALLS
    batch_bodies = BATCHES

    def prepare(self) -> None:
        """Migrations were all there is to do."""

    def clear(self) -> None:
        """Empty the tables."""
        with connection.cursor() as cursor:
            if connection.vendor == "postgresql":
                names = ", ".join(f"backwave_{table}" for table in TABLES)
                cursor.execute(f"TRUNCATE {names}")
                return
            verb = "TRUNCATE" if connection.vendor == "mysql" else "DELETE FROM"
            for table in TABLES:
                cursor.execute(f"{verb} backwave_{table}")

    def enqueue(self, body: str, number: int) -> None:
        """Enqueue one job."""
        if body in BATCHES:
            job_type, arguments_of = BATCHES[body]
            job_type.enqueue(*arguments_of(number))
        else:
            TYPES[body].enqueue(number)

    def enqueue_many(self, body: str, numbers: Sequence[int]) -> bool:
        """Enqueue in one call."""
        if body in BATCHES:
            job_type, arguments_of = BATCHES[body]
            job_type.enqueue_many(map(arguments_of, numbers))
        else:
            TYPES[body].enqueue_many([(number,) for number in numbers])
        return True

    def enqueue_chain(self, numbers: Sequence[int]) -> None:
        """Enqueue a workflow."""
        backwave.chain(*map(TYPES["noop"].s, numbers)).enqueue()

    def worker(self, *, slots: int) -> list[str]:
        """``slots`` is in the settings already."""
        return [sys.executable, "testproject/manage.py", "runpumps", "--group", "bench"]

    def unfinished(self) -> int:
        """Count by the two partial indexes of live jobs."""
        with connection.cursor() as cursor:
            cursor.execute(
                "SELECT (SELECT count(*) FROM backwave_lease) + (SELECT count(*) FROM backwave_job"
                " WHERE state = 'scheduled' AND limit_key IS NULL AND queue = 'bench')"
            )
            return int(cursor.fetchone()[0])
