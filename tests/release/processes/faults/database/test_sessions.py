"""How many sessions a process holds on PostgreSQL: never more than its documented number.

A process holds one for each pump's loop, one to listen for hints, and one for each worker that is
inside a body which uses the database.
"""

import contextlib
from collections import Counter

import pytest

from backwave_django.models import Job, Outcome
from tests.release.processes.faults import jobs
from tests.release.processes.faults.pausing import sleep_for
from tests.release.processes.faults.servers import (
    JOB_SESSIONS,
    RepeatingThread,
    admin_session,
    count_sessions,
)
from tests.support.waiting import until

pytestmark = pytest.mark.database("postgresql")

POOL_SIZE = 6
#: What a session is called that has no name of its own: those of bodies.
NAMED = {"PGAPPNAME": JOB_SESSIONS}
POOL = {"OPTIONS": {"pool": {"min_size": 1, "max_size": 3, "timeout": 20}}}


def kinds_of_sessions() -> Counter[str]:
    found: Counter[str] = Counter()
    for name, count in count_sessions().items():
        found[":".join(name.split(":")[:2])] += count
    return found


WAYS = {
    "0": ({"CONN_MAX_AGE": 0}, {}, POOL_SIZE, 0),
    "60": ({"CONN_MAX_AGE": 60}, {}, POOL_SIZE, 0),
    "None": ({"CONN_MAX_AGE": None}, {}, POOL_SIZE, 0),
    "new session": ({"CONN_MAX_AGE": None}, {"CONNECTIONS": "new_session"}, POOL_SIZE, 0),
    "persistent": ({"CONN_MAX_AGE": None}, {"CONNECTIONS": "persistent"}, POOL_SIZE, 0),
    "pool": (POOL, {}, 3, 3),
}


@pytest.mark.parametrize("way", list(WAYS))
@pytest.mark.long
def test_sessions_stay_within_the_documented_number(runner, assert_healthy, way, is_on_pool):
    database, dials, maximum, idle = WAYS[way]
    if is_on_pool and database is POOL:
        maximum += POOL_SIZE  # Django's pool bounds only the worker's own process.
    process = runner.start_pump_and_wait(
        database=database, environ=NAMED, POOL_SIZE=POOL_SIZE, **dials
    )
    highest: Counter[str] = Counter()

    def sample() -> None:
        highest.__ior__(kinds_of_sessions())

    with RepeatingThread(sample, every_seconds=0.02):
        jobs.query.enqueue_many([()] * 250)
        until(lambda: Job.objects.filter(state="succeeded").count() == 250)
    assert highest["backwave:field"] <= 1
    assert highest["backwave:hints"] <= 1
    assert highest[JOB_SESSIONS] <= maximum
    until(
        lambda: kinds_of_sessions()[JOB_SESSIONS] <= idle,
        seconds=10 + 10,
        what="sessions are closed",
    )
    assert_healthy()
    until(lambda: kinds_of_sessions()[JOB_SESSIONS] <= idle, what="sessions are closed")
    assert runner.stop(process) == [0]
    until(lambda: not count_sessions(), what="all sessions are closed")


@pytest.mark.long
def test_a_parent_holds_no_session_and_its_children_what_one_process_holds(runner, ledger):
    process = runner.start_pump_and_wait("--processes", "2", pumps=4, PUMPS=2, environ=NAMED)
    expected = {"backwave:field": 4, "backwave:hints": 2}
    until(lambda: kinds_of_sessions() == expected, what=f"the sessions are {expected}")
    assert runner.stop(process) == [0]
    until(lambda: not count_sessions())


@pytest.fixture
def url(own_server):
    """The URL of a role that may have five sessions."""
    with admin_session(own_server.url) as session:
        with contextlib.suppress(Exception):
            session.execute("CREATE ROLE few LOGIN")
        session.execute("ALTER ROLE few LOGIN CONNECTION LIMIT 5")
        session.execute("GRANT pg_read_all_data, pg_write_all_data TO few")
    return own_server.url.replace("postgres://postgres@", "postgres://few@")


def test_a_server_that_refuses_more_sessions_only_makes_bodies_wait(
    runner, ledger, assert_healthy, url, is_on_pool
):
    process = runner.start_pump_and_wait(environ={"DATABASE_URL": url}, POOL_SIZE=8)
    until(lambda: "backwave:hints" in kinds_of_sessions())
    held_up = jobs.crowded.enqueue_many([(0.1,)] * 40)
    until(lambda: all(handle.refresh().state == "succeeded" for handle in held_up), seconds=60)
    assert_healthy()
    assert runner.stop(process) == [0]
    assert set(Outcome.objects.values_list("kind", flat=True)) == {"succeeded"}
    # Each process that is refused warns once.
    assert 1 <= process.log.count("allow 8 for this process") <= (8 if is_on_pool else 1)


@pytest.mark.long
def test_job_that_may_not_log_in_fails_with_the_reason(runner, url, own_server):
    runner.start_pump_and_wait(environ={"DATABASE_URL": url})
    with admin_session(own_server.url) as session:
        session.execute("ALTER ROLE few NOLOGIN")
    jobs.crowded.enqueue(0)
    until(Outcome.objects.filter(kind="failed", message__contains="not permitted to log in").exists)


@pytest.mark.long
def test_long_wait_for_a_session_uses_no_attempt_even_in_a_shutdown(runner, url, own_server):
    process = runner.start_pump_and_wait(
        environ={"DATABASE_URL": url}, LEASE_DURATION=60, SHUTDOWN_TIMEOUT=4
    )
    with admin_session(own_server.url) as session:
        session.execute("ALTER ROLE few CONNECTION LIMIT 1")
    handle = jobs.crowded.enqueue(0)
    until(lambda: "refuses more connections" in process.log)
    sleep_for(12)
    assert runner.stop(process) == [0]
    assert list(Outcome.objects.values_list("kind", flat=True)) == ["released"]
    assert (handle.refresh().state, handle.record.spent) == ("scheduled", 0)
