"""What job functions see of limits, when real processes share them."""

import json

import pytest
from django.db import connection

from backwave_django.models import Job, Lease, Pump
from tests.release.processes.app.ledger import now
from tests.release.processes.limits import jobs
from tests.release.processes.limits.late import jobs as late

WITH_THE_JOBS = {"FIELD_APPS": "tests.release.processes.limits"}
#: A queue gets the slot within 3 s, or 60 jobs of the other one. The rest is for a paused process.
MAY_GO_FIRST = 100
#: Pumps go by their estimate of the database's clock, and the ledger goes by this machine's.
CLOCKS_DIFFER_BY_SECONDS = 0.1


def test_two_groups_share_a_limit_of_one_while_one_has_a_backlog(runner, ledger):
    groups = {"bulk": {"QUEUES": ["default"]}, "other": {"QUEUES": ["other"]}}
    environ = {**WITH_THE_JOBS, "FIELD_BACKWAVE": json.dumps({"GROUPS": groups})}
    for group in groups:
        runner.runpumps(group=group, environ=environ)
    runner.until(lambda: Pump.objects.count() == 2)
    jobs.call_api.enqueue_many([()] * 10 * MAY_GO_FIRST)

    def finished():
        return [entry.job_id for entry in ledger.of("finish")]

    # Luck can win the slot once, so the other group asks several times.
    for _ in range(3):
        before = len(finished())
        runner.until(lambda before=before: len(finished()) > before)
        other = jobs.call_api.options(queue="other").enqueue()
        before = len(finished())
        runner.until(lambda other=other: other.id in finished())
        assert finished().index(other.id) - before <= MAY_GO_FIRST
    events = [entry.event for entry in ledger.entries()]
    assert (set(events[::2]), set(events[1::2])) == ({"start"}, {"finish"})


def test_strict_rate_holds_across_two_processes_and_a_kill(runner, ledger):
    victim, _survivor = (runner.runpumps(environ=WITH_THE_JOBS) for _ in range(2))
    runner.until(lambda: Pump.objects.count() == 2)
    enqueued_at = now()
    jobs.call_vendor.enqueue_many([(str(runner.gate),)] * 5 * jobs.STARTS)
    # A process has four slots, so the first burst needs both.
    runner.until(lambda: len(ledger.of("start")) >= jobs.STARTS)
    assert len({entry.pid for entry in ledger.of("start")}) == 2
    victim.kill()
    runner.open_gate()
    runner.runpumps(environ=WITH_THE_JOBS)
    runner.until(lambda: any(entry.run == 2 for entry in ledger.of("start")))
    runner.until(lambda: len(ledger.of("start")) > 2 * jobs.STARTS)
    # A function may stall before it writes the time, so two entries can be close together. But none
    # can come before the period to which its place in the order belongs.
    waits = sorted(entry.at - enqueued_at for entry in ledger.of("start"))
    too_early = [
        (place, wait)
        for place, wait in enumerate(waits)
        if wait < place // jobs.STARTS * jobs.PERIOD_SECONDS - CLOCKS_DIFFER_BY_SECONDS
    ]
    assert too_early == []


@pytest.mark.parametrize(
    "job_type",
    [
        late.LateOnAThread,
        late.LateInAProcess,
        late.LateOnTheLoop,
        late.LateInATransaction,
    ],
    ids=lambda job_type: job_type.wire_name,
)
def test_strict_rate_spreads_out_the_calls_of_jobs_that_start_late(runner, ledger, job_type):
    job_type.enqueue_many([()] * 4)
    app = "tests.release.processes.limits.late"
    runner.runpumps(environ={"FIELD_APPS": app, "LIMITS_GATE": str(runner.gate)})
    # On SQLite, the first transaction keeps the pump from claiming more.
    is_pump_blocked = job_type.atomic and connection.vendor == "sqlite"
    runner.until(lambda: Lease.objects.count() >= (2 if is_pump_blocked else 4))
    opened_at = now()
    runner.open_gate()
    runner.until(lambda: Job.objects.filter(state="succeeded", spent=0).count() == 4)
    _first, _second, third, _fourth = sorted(entry.at for entry in ledger.of("start"))
    assert third - opened_at >= 1 - CLOCKS_DIFFER_BY_SECONDS


@pytest.mark.database("postgresql", "mysql")  # SQLite refuses a second worker with atomic jobs.
@pytest.mark.parametrize("gets_ready", [True, pytest.param(False, marks=pytest.mark.long)])
def test_jobs_that_a_shutdown_leaves_uncalled_do_not_use_up_their_rate(runner, ledger, gets_ready):
    late.LatePerDay.enqueue_many([()] * 4)
    environ = {"FIELD_APPS": "tests.release.processes.limits.late", "LIMITS_GATE": str(runner.gate)}
    first = runner.runpumps(environ=environ, SHUTDOWN_TIMEOUT=30 if gets_ready else 0.1)
    runner.until(lambda: Lease.objects.count() == 3)
    if gets_ready:
        runner.runpumps(environ=environ)
        runner.until(lambda: Pump.objects.count() == 2)
        first.terminate()
        # If the jobs' processes have not started yet, the worker has nothing to wait for.
        runner.until(lambda: "shutting down" in first.log or "was released" in first.log)
    else:
        # A refund at the very end of a shutdown is skipped if another worker has locked the key.
        first.terminate()
        first.wait()
        runner.runpumps(environ=environ)
    runner.open_gate()
    runner.until(lambda: Job.objects.filter(state="succeeded").count() == 3)
    assert len(ledger.of("start")) == 3
