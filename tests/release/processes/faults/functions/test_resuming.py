"""An import whose process is killed again and again, into a table without a unique constraint."""

import threading
from collections.abc import Iterator
from typing import Any

import pytest
from django.db import connection

import backwave_django as backwave
from backwave_django.models import Job, Outcome
from tests.release.processes.app import jobs as field_jobs
from tests.release.processes.faults.pausing import freeze, thaw
from tests.release.processes.faults.runner import FaultRunner
from tests.release.processes.processes import Process
from tests.support.scale import SCALE
from tests.support.waiting import until

ROWS = 8000 * SCALE
KILLS = 3 * SCALE
SIZE = 100


@pytest.fixture(autouse=True)
def _imported(transactional_db: None) -> Iterator[None]:
    with connection.cursor() as cursor:
        cursor.execute("CREATE TABLE imported (number integer NOT NULL)")
    yield
    with connection.cursor() as cursor:
        cursor.execute("DROP TABLE imported")


def counted() -> tuple[int, int]:
    """How many rows there are, and how many different ones."""
    with connection.cursor() as cursor:
        cursor.execute("SELECT count(*), count(DISTINCT number) FROM imported")
        rows, different = cursor.fetchone()
        return rows, different


def kinds(handle: backwave.JobHandle) -> list[str]:
    rows = Outcome.objects.filter(job_id=handle.id).order_by("run")
    return [*rows.values_list("kind", flat=True)]


def begun(runner: FaultRunner, **settings: Any) -> Process:
    """A process that has written some rows more than there were."""
    runs = Job.objects.get().run
    process = runner.start_pump_and_wait(POOL_SIZE=1, **settings)
    # Until then, the job's own process of the run before may still commit a chunk.
    until(lambda: Job.objects.get().run > runs, what="the job is claimed")
    before, _different = counted()
    until(lambda: counted()[0] > before, what="rows are written")
    return process


def kill_while_it_writes(runner: FaultRunner, *, times: int) -> None:
    """Kill the process of the job, each time at another moment of a chunk."""
    for kill in range(times):
        process = begun(runner, LEASE_DURATION=600)
        threading.Event().wait(kill * 37 % 100 / 1000)
        process.kill()


def finish(runner: FaultRunner) -> None:
    runner.open_gate()
    assert runner.start_pump("--drain", POOL_SIZE=1, LEASE_DURATION=600).wait() == 0


@pytest.mark.smoke
def test_import_that_a_deploy_stops_and_that_is_killed_writes_each_row_once_and_pays_once(
    runner, ledger
):
    handle = field_jobs.import_rows.enqueue(ROWS, SIZE, str(runner.gate), saves=True)
    due_at = Job.objects.get(pk=handle.id).due_at
    assert runner.stop(begun(runner)) == [0]
    assert (kinds(handle), Job.objects.get(pk=handle.id).due_at) == (["released"], due_at)
    kill_while_it_writes(runner, times=KILLS)
    assert 0 < counted()[0] < ROWS
    assert Job.objects.get(pk=handle.id).lost == 1
    finish(runner)
    assert counted() == (ROWS, ROWS)
    assert len(ledger.of("charged")) == 1
    assert kinds(handle) == ["released", *["lapsed"] * KILLS, "succeeded"]
    assert Job.objects.get(pk=handle.id).spent == 0


@pytest.mark.database("postgresql", "mysql")
def test_process_that_was_frozen_in_a_chunk_writes_nothing_when_it_wakes_up(runner):
    handle = field_jobs.import_rows.enqueue(ROWS, SIZE, str(runner.gate), saves=True)
    first = begun(runner)
    freeze(first)
    runner.open_gate()
    second = runner.start_pump_and_wait(POOL_SIZE=1)
    until(lambda: handle.refresh().state == "succeeded")
    thaw(first)
    until(lambda: "lost its lease" in first.log, what="the first process has woken up")
    assert runner.stop(first, second) == [0, 0]
    assert (kinds(handle), counted()) == (["lapsed", "succeeded"], (ROWS, ROWS))


@pytest.mark.long
def test_same_import_without_checkpoints_writes_rows_twice(runner):
    field_jobs.import_rows.enqueue(ROWS, SIZE, str(runner.gate), saves=False)
    kill_while_it_writes(runner, times=1)
    finish(runner)
    rows, different = counted()
    assert (rows > ROWS, different) == (True, ROWS)
