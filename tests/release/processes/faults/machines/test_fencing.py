"""Pumps that are away for longer than their leases, and come back with what they did meanwhile."""

import pytest

from backwave_django.models import Job, Outcome
from backwave_django.monitor import database_clock
from tests.release.processes.app import jobs as field_jobs
from tests.release.processes.faults import jobs
from tests.release.processes.faults.final_checks import TimeBounds
from tests.release.processes.faults.pausing import freeze, sleep_for, thaw
from tests.release.processes.faults.runner import QUICK_TIMINGS
from tests.release.processes.faults.seeding import count_scheduled_jobs, schedule_every_second
from tests.support.waiting import until

LEASE = QUICK_TIMINGS["LEASE_DURATION"]
#: So that only a hint can be what woke a pump.
HINTED = {"POLL_INTERVAL": 600}


@pytest.mark.smoke
def test_a_pump_that_slept_through_its_lease_changes_nothing_and_goes_on(
    runner, ledger, assert_healthy
):
    schedule_every_second()
    first = runner.start_pump_and_wait(**HINTED)
    handle = jobs.first_waits.enqueue(str(runner.gate))
    until(lambda: ledger.of("start"))
    second = runner.start_pump_and_wait(**HINTED)
    freeze(first)
    until(lambda: handle.refresh().state == "succeeded")
    assert handle.output == second.pid
    made = count_scheduled_jobs()
    until(lambda: count_scheduled_jobs() > made, what="the other pump minds the schedules")
    thaw(first)
    lost = f"job {handle.id} (ground.first_waits) lost its lease"  # A scheduled run may, too.
    until(lambda: lost in first.log)
    runner.open_gate()
    until(lambda: len(ledger.of("finish")) == 2)
    assert runner.stop(second) == [0]
    made, started = count_scheduled_jobs(), len(ledger.of("start"))
    field_jobs.noop.enqueue()
    until(lambda: len(ledger.of("start")) > started, what="a hint wakes it")
    until(lambda: count_scheduled_jobs() > made, what="it minds the schedules again")
    assert_healthy()
    assert runner.stop(first) == [0]
    assert first.log.count(lost) == 1
    assert handle.refresh().output == second.pid
    assert list(
        Outcome.objects.filter(job_id=handle.id).order_by("run").values_list("kind", flat=True)
    ) == ["lapsed", "succeeded"]


@pytest.mark.long
def test_a_lonely_pump_that_slept_goes_on_where_it_was(runner, ledger, assert_healthy):
    schedule_every_second()
    process = runner.start_pump_and_wait()
    handle = field_jobs.until.enqueue(str(runner.gate))
    until(lambda: ledger.of("start"))
    until(lambda: count_scheduled_jobs() > 0)
    freeze(process)
    asleep_at = database_clock()
    sleep_for(2 * LEASE)
    awake_at = database_clock()
    thaw(process)
    until(lambda: Job.objects.filter(schedule="ticking", scheduled_for__gt=awake_at).exists())
    missed = Job.objects.filter(
        schedule="ticking", scheduled_for__gt=asleep_at, scheduled_for__lt=awake_at
    )
    assert missed.count() <= 2  # the one that was due before it slept, and one made up for
    runner.open_gate()
    until(lambda: handle.refresh().state == "succeeded")
    assert_healthy()
    assert runner.stop(process) == [0]
    assert len(Outcome.objects.filter(job_id=handle.id, state="succeeded")) == 1


@pytest.mark.parametrize(
    "count", [40, pytest.param(500, marks=pytest.mark.long)], ids=["small", "large"]
)
@pytest.mark.long
def test_bodies_about_as_long_as_the_lease_have_one_accepted_outcome_each(
    runner, ledger, assert_healthy, count
):
    lease = 2.0
    settings = {"LEASE_DURATION": lease, "HEARTBEAT_INTERVAL": 0.4, "POOL_SIZE": 16}
    steady, sleepy = runner.start_pump_and_wait(**settings), runner.start_pump_and_wait(**settings)
    # From 0.8 to 1.2 leases, evenly.
    lengths = [lease * (0.8 + 0.4 * number / count) for number in range(count)]
    handles = field_jobs.sleep.enqueue_many([(seconds,) for seconds in lengths])
    until(lambda: len(ledger.of("start")) >= 16)

    def ended() -> int:
        return Job.objects.filter(state="succeeded").count()

    for _ in range(max(2, count // 50)):
        freeze(sleepy)
        sleep_for(1.5 * lease)
        thaw(sleepy)
        sleep_for(lease / 2)
    until(lambda: ended() == count, seconds=30 + count / 4)
    assert_healthy(TimeBounds(lease=lease))
    assert runner.stop(steady, sleepy) == [0, 0]
    finished = {entry.job_id for entry in ledger.of("finish")}
    assert {handle.id for handle in handles} <= finished
    accepted = Outcome.objects.filter(state="succeeded", kind="succeeded")
    assert accepted.filter(job_id__in=[handle.id for handle in handles]).count() == count


# On SQLite, the pump's thread may hold the only write lock at that moment.
@pytest.mark.database("postgresql", "mysql")
@pytest.mark.long
@pytest.mark.not_on_pool("needs a job that holds its pump's GIL")
def test_a_body_that_holds_the_interpreter_past_the_lease_is_fenced(runner, ledger, assert_healthy):
    pumps = [runner.start_pump_and_wait(), runner.start_pump_and_wait()]
    handle = jobs.seize_interpreter.enqueue(3 * LEASE)
    until(lambda: handle.refresh().state == "succeeded")
    until(lambda: len(ledger.of("finish")) == 2)
    assert_healthy()
    assert runner.stop(*pumps) == [0, 0]
    seized, other = ledger.of("start")[:2]
    assert {seized.pid, other.pid} == {pump.pid for pump in pumps}
    assert list(
        Outcome.objects.filter(job_id=handle.id).order_by("run").values_list("kind", flat=True)
    ) == ["lapsed", "succeeded"]
