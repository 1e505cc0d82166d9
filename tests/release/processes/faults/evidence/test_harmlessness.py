"""Evidence that the database cannot take fails no job, and halts no pump."""

import pytest
from django.contrib.auth.models import Group

from backwave_django.models import Lease, Outcome
from tests.release.processes.faults.evidence import jobs
from tests.release.processes.faults.servers import admin_session, use_database

pytestmark = pytest.mark.database("postgresql")


def test_sample_does_not_break_the_snapshot_of_an_atomic_job(runner, own_server):
    own_server.set(default_transaction_isolation="repeatable read")
    jobs.book.enqueue()
    runner.runpumps(LEASE_DURATION=300)
    runner.until(Outcome.objects.exists)
    assert Outcome.objects.get().kind == "succeeded"


@pytest.mark.long
def test_atomic_job_is_sampled_when_its_lease_is_renewed(runner):
    jobs.book.enqueue()
    runner.start_pump(LEASE_DURATION=30)
    runner.until(Lease.objects.filter(stack__contains="in book").exists)


@pytest.fixture
def latin1_environ(runner, own_server, postgres_server):
    """Switch the test to a LATIN1 database, and return the environment for its workers."""
    name = f"{own_server.name}_latin1"
    with admin_session(own_server.url) as session:
        session.execute(f"CREATE DATABASE {name} ENCODING 'LATIN1' LOCALE 'C' TEMPLATE template0")
    environ = {"DATABASE_URL": postgres_server.url(name)}
    assert runner.manage("migrate", environ=environ).wait() == 0
    with use_database(postgres_server, name):
        yield environ


def test_atomic_job_may_log_a_character_that_the_database_lacks(runner, latin1_environ):
    logs = jobs.book_euros.enqueue("logs")
    returns = jobs.book_euros.enqueue("returns", returns_sign=True)
    worker = runner.start_pump(environ=latin1_environ, LEASE_DURATION=30)
    runner.until(lambda: Outcome.objects.count() == 2)
    outcomes = [Outcome.objects.get(job=each.id) for each in (logs, returns)]
    assert [each.kind for each in outcomes] == ["succeeded", "output_refused"]
    assert "charging 5 \\u20ac" in outcomes[0].log
    assert [group.name for group in Group.objects.all()] == ["logs"]
    assert runner.stop(worker) == [0]


@pytest.mark.long
def test_characters_that_the_database_lacks_are_escaped(runner, latin1_environ):
    slow = jobs.in_euros.enqueue(12)
    hung = jobs.in_euros.options(timeout=1).enqueue(8)
    exclusive = jobs.in_euros.options(
        timeout=1, unique="a", if_duplicate="allow_after_failure"
    ).enqueue(8)
    worker = runner.start_pump(environ=latin1_environ, LEASE_DURATION=30)
    runner.until(Lease.objects.filter(job=slow.id, stack__contains="waits for 5").exists)
    runner.until(lambda: Outcome.objects.count() == 3)
    outcomes = [Outcome.objects.get(job=each.id) for each in (slow, hung, exclusive)]
    assert [each.kind for each in outcomes] == ["succeeded", "timed_out", "timed_out"]
    assert all("charging 5 \\u20ac" in each.log for each in outcomes)
    assert all("waits for 5 \\u20ac" in each.traceback for each in outcomes[1:])
    assert runner.stop(worker) == [0]
