"""The database sessions of bodies, counted and looked into on a real server."""

import json

import pytest
from django.db import connection

from backwave_django.models import Job
from tests.release.processes.app import jobs

pytestmark = pytest.mark.database("postgresql")

POOLED = {"FIELD_POOL": json.dumps({"min_size": 1, "max_size": 3, "timeout": 20})}
#: Where bodies' sessions come from: the dial, and what else the process is told.
kinds = pytest.mark.parametrize(
    ("connections", "environ"),
    [("fresh", {}), ("new_session", {}), ("fresh", POOLED)],
    ids=["fresh", "new session", "pooled"],
)


def advisory_locks() -> int:
    """How many there are in the test's database."""
    with connection.cursor() as cursor:
        cursor.execute(
            "SELECT count(*) FROM pg_locks l JOIN pg_database d ON d.oid = l.database"
            " WHERE l.locktype = 'advisory' AND d.datname = current_database()"
        )
        return int(cursor.fetchone()[0])


@pytest.mark.long
@kinds
def test_what_a_body_sets_in_its_session_does_not_reach_the_next(runner, connections, environ):
    before = jobs.tell_session.enqueue()
    process = runner.runpumps(POOL_SIZE=1, CONNECTIONS=connections, environ=environ)
    runner.until(lambda: before.refresh().state == "succeeded")
    spoilt = jobs.spoil.enqueue()
    runner.until(lambda: spoilt.refresh().state == "succeeded")
    after = jobs.tell_session.enqueue()
    runner.until(lambda: after.refresh().state == "succeeded")
    assert after.output == before.output
    runner.until(lambda: advisory_locks() == 0)  # but for those that a pump takes for a moment
    process.terminate()
    assert process.wait() == 0


@pytest.mark.long
def test_a_pool_smaller_than_the_workers_only_makes_them_wait(runner):
    jobs.hold.enqueue_many([(0.05,)] * 40)
    process = runner.runpumps("--drain", POOL_SIZE=8, environ=POOLED)
    assert process.wait() == 0
    assert Job.objects.filter(state="succeeded").count() == 40


@pytest.mark.long
@kinds
def test_sessions_that_bodies_close_themselves_are_not_missing_later(runner, connections, environ):
    jobs.break_session.enqueue_many([()] * 6)
    jobs.hold.options(priority=-1).enqueue_many([(0,)] * 6)
    process = runner.runpumps("--drain", POOL_SIZE=2, CONNECTIONS=connections, environ=environ)
    assert process.wait() == 0
    assert Job.objects.filter(state="succeeded").count() == 12


@pytest.mark.long
def test_no_session_outlives_its_attempt(runner):
    jobs.hold.enqueue_many([(0,)] * 100)
    process = runner.runpumps(POOL_SIZE=8)
    runner.until(lambda: Job.objects.filter(state="succeeded").count() == 100)
    runner.until(lambda: sessions() == {"pump": 1, "hints": 1, "other": 0})
    process.terminate()
    assert process.wait() == 0
    runner.until(lambda: sessions() == {"pump": 0, "hints": 0, "other": 0})


def sessions() -> dict[str, int]:
    """How many sessions there are, besides our own, by what they are for."""
    with connection.cursor() as cursor:
        cursor.execute(
            "SELECT application_name FROM pg_stat_activity "
            "WHERE datname = current_database() AND pid <> pg_backend_pid()"
        )
        names = [name for (name,) in cursor.fetchall()]
    hints = sum(name.startswith("backwave:hints") for name in names)
    pumps = sum(name.startswith("backwave:field") for name in names)
    return {"pump": pumps, "hints": hints, "other": len(names) - pumps - hints}
