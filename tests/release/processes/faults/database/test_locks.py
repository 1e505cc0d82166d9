"""A transaction of somebody else's that holds what a pump wants to write."""

import pytest
from django.db import connection

from backwave_django.models import Job, Lease, Outcome
from tests.conformance.subjects import other_transaction
from tests.release.processes.app import jobs as field_jobs
from tests.release.processes.app.ledger import now
from tests.release.processes.faults import jobs
from tests.release.processes.faults.pausing import sleep_for
from tests.release.processes.faults.runner import QUICK_TIMINGS
from tests.support.waiting import until

LEASE = QUICK_TIMINGS["LEASE_DURATION"]
#: What somebody's transaction holds: of the first, second, ... of some pairs of jobs.
HELD = (
    "SELECT id FROM backwave_job WHERE id = '{parent}' FOR UPDATE",
    "SELECT id FROM backwave_job WHERE id = '{parent}' {share}",
    "SELECT id FROM backwave_lease WHERE job_id = '{parent}' FOR UPDATE",
    "SELECT id FROM backwave_job WHERE id = '{child}' FOR UPDATE",
)


@pytest.mark.database("postgresql", "mysql")
def test_a_transaction_that_holds_rows_holds_up_those_rows_only(runner, ledger, assert_healthy):
    parents = field_jobs.until.enqueue_many([(str(runner.gate),)] * len(HELD))
    children = [field_jobs.noop.options(after=parent).enqueue() for parent in parents]
    lease = 2 * LEASE  # The pump's timeouts follow from it, and none may pass.
    process = runner.start_pump_and_wait(POOL_SIZE=len(HELD), LEASE_DURATION=lease)
    until(lambda: len(ledger.of("start")) == len(HELD))
    share = "LOCK IN SHARE MODE" if connection.vendor == "mysql" else "FOR KEY SHARE"
    statements = [
        statement.format(parent=parent.id.hex, child=child.id.hex, share=share)
        for statement, parent, child in zip(HELD, parents, children, strict=True)
    ]
    with other_transaction() as cursor:
        for statement in statements:
            cursor.execute(statement)
        runner.open_gate()
        until(lambda: len(ledger.of("finish")) == len(HELD))
        others = field_jobs.noop.enqueue_many([()] * 8)
        until(lambda: all(other.refresh().state == "succeeded" for other in others))
        sleep_for(1.5 * lease)
        more = field_jobs.noop.enqueue()
        until(lambda: more.refresh().state == "succeeded")
        assert [parent.refresh().state for parent in parents] == [*(["leased"] * 3), "succeeded"]
        assert {child.refresh().state for child in children} == {"awaiting"}
    until(lambda: all(child.refresh().state == "succeeded" for child in children))
    assert {parent.refresh().state for parent in parents} == {"succeeded"}
    assert_healthy()
    assert runner.stop(process) == [0]
    assert not Outcome.objects.exclude(kind="succeeded").exists()
    assert process.log.count("database call failed") == 0


@pytest.mark.long
@pytest.mark.database("sqlite")
def test_a_body_that_holds_the_only_lock_past_the_lease_runs_once(runner, ledger, assert_healthy):
    processes = [runner.start_pump_and_wait(), runner.start_pump_and_wait()]
    handle = jobs.hold_lock.enqueue("held", str(runner.gate))
    until(lambda: ledger.of("holds"))
    sleep_for(2 * LEASE)
    runner.open_gate()
    until(lambda: handle.refresh().state == "succeeded")
    assert_healthy()
    assert runner.stop(*processes) == [0, 0]
    assert len(ledger.of("start")) - 1 == 1  # and the fresh one
    assert list(Outcome.objects.filter(job_id=handle.id).values_list("kind", flat=True)) == [
        "succeeded"
    ]


@pytest.mark.database("sqlite")
@pytest.mark.parametrize("advised", [False, True], ids=["as Django comes", "as advised"])
@pytest.mark.parametrize(
    "count",
    [
        150,
        pytest.param(1000, marks=pytest.mark.long),
    ],
    ids=["small", "large"],
)
def test_another_writer_costs_no_outcome(runner, assert_healthy, advised, count):
    options = {} if advised else {"transaction_mode": None, "timeout": 5, "init_command": None}
    jobs.write.enqueue_many([(f"row {number}",) for number in range(count)])
    writer = runner.manage("shell", "-v0", "-c", WRITER.format(gate=str(runner.gate)))
    process = runner.start_pump_and_wait(database={"OPTIONS": options}, POOL_SIZE=4)
    began = now()
    until(
        lambda: Job.objects.filter(state="succeeded").count() == count,
        seconds=60 + count / 10,
        what=f"all have succeeded, {now() - began:.0f} s",
    )
    runner.open_gate()
    assert writer.wait() == 0
    assert_healthy()
    assert runner.stop(process) == [0]
    assert not Lease.objects.exists()
    assert not Outcome.objects.exclude(kind="succeeded").exists()


WRITER = """
import os, time
from django.contrib.auth.models import Group
number = 0
while not os.path.exists({gate!r}):
    Group.objects.update_or_create(name="writer", defaults={{}})
    Group.objects.filter(name="writer").update(name="writer")
    time.sleep(0.005)
"""
