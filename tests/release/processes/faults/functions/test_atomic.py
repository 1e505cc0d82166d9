"""Atomic bodies in processes that die, and on connections that break."""

import json

import pytest
from django.contrib.auth.models import Group

import backwave_django as backwave
from backwave_django.core.lifecycle.job import NewJob
from backwave_django.jobs.ids import new_id
from backwave_django.jobs.payload.codec import encode_call
from backwave_django.models import Job, Lease, Outcome
from backwave_django.store import default_store
from tests.release.processes.processes import Process
from tests.support.waiting import until

ATOMIC = {"FIELD_ATOMIC": "1"}
KNOWN = "field.write_atomically"


def kinds(handle: backwave.JobHandle) -> list[str]:
    rows = Outcome.objects.filter(job_id=handle.id).order_by("run")
    return list(rows.values_list("kind", flat=True))


def names() -> set[str]:
    return set(Group.objects.values_list("name", flat=True))


def enqueue(name: str, path: str = "") -> backwave.JobHandle:
    """Enqueue what only some processes know."""
    payload = encode_call((name, path), {})
    job = NewJob(id=new_id(), wire_name=KNOWN, queue="default", payload=payload)
    default_store().enqueue([job])
    return backwave.JobHandle(job.id)


@pytest.mark.smoke
def test_body_that_dies_with_its_process_leaves_no_write_and_runs_again(runner, ledger):
    handle = enqueue("killed", str(runner.gate))
    first: Process = runner.start_pump_and_wait(environ=ATOMIC, LEASE_DURATION=600)
    until(lambda: ledger.of("start"))
    first.kill()
    assert names() == set()
    runner.open_gate()
    second = runner.start_pump("--drain", environ=ATOMIC, LEASE_DURATION=600)
    assert second.wait() == 0
    assert (kinds(handle), names()) == (["lapsed", "succeeded"], {"killed 2"})
    assert not Lease.objects.exists()


@pytest.mark.database("postgresql", "mysql")
def test_commit_whose_answer_is_lost_is_looked_for(runner, ledger, assert_healthy, proxy):
    environ = {**ATOMIC, "DATABASE_URL": proxy.url}
    process = runner.start_pump_and_wait(environ=environ, LEASE_DURATION=60, POOL_SIZE=1)
    proxy.drop_response_to(
        "of-a-commit 1"
    )  # goes by with the body's write, in the transaction to be lost
    handle = enqueue("of-a-commit")
    until(proxy.response_dropped.is_set, what="the commit's answer is lost")
    until(lambda: handle.refresh().state == "succeeded")
    assert_healthy()
    assert runner.stop(process) == [0]
    assert (kinds(handle), names()) == (["succeeded"], {"of-a-commit 1"})
    starts = [entry.attempt for entry in ledger.of("start") if entry.job_id == handle.id]
    assert starts == [1]
    assert process.log.count("although the database's response was lost") == 1
    assert "lost its lease" not in process.log
    assert Job.objects.get(pk=handle.id).spent == 0


@pytest.mark.database("postgresql")
def test_pool_of_django_serves_atomic_bodies(runner):
    handles = [enqueue(f"pooled {number}") for number in range(8)]
    pool = json.dumps({"min_size": 1, "max_size": 2, "timeout": 20})
    process = runner.start_pump("--drain", environ={**ATOMIC, "FIELD_POOL": pool}, POOL_SIZE=4)
    assert process.wait() == 0
    assert [kinds(handle) for handle in handles] == [["succeeded"]] * 8
    assert names() == {f"pooled {number} 1" for number in range(8)}


@pytest.mark.database("sqlite")
@pytest.mark.parametrize("options", [["--processes", "2"], ["--group", "other"]])
def test_sqlite_lets_no_other_pump_start_beside_atomic_bodies(runner, options):
    process = runner.start_pump(*options, environ=ATOMIC)
    assert process.wait() == 1
    assert "'field.write_atomically' is atomic, and 2 pumps would share" in process.log


@pytest.mark.long
@pytest.mark.database("sqlite")
def test_sqlite_lets_no_other_process_start_beside_atomic_bodies(runner):
    first = runner.start_pump_and_wait(environ=ATOMIC)
    second = runner.start_pump(environ=ATOMIC)
    assert second.wait() == 1
    assert "already uses this SQLite database" in second.log
    assert runner.stop(first) == [0]
