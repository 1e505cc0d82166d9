"""Unique keys and limits of jobs whose process was killed."""

from datetime import timedelta
from itertools import pairwise

import pytest

from backwave_django.models import Lease, Outcome, Pump
from tests.release.processes.app.ledger import now
from tests.release.processes.faults import jobs
from tests.release.processes.faults.final_checks import SLACK_SECONDS
from tests.release.processes.faults.runner import QUICK_TIMINGS
from tests.support.waiting import until

#: Nobody waits for this one: who runs again was recovered in another way.
ENDLESS = {"LEASE_DURATION": 600, "POOL_SIZE": 11}


def kinds(handle):
    rows = Outcome.objects.filter(job_id=handle.id).order_by("run")
    return list(rows.values_list("kind", flat=True))


@pytest.mark.parametrize("first", ["lost", "waits for its retry"])
@pytest.mark.long
def test_lost_jobs_come_back_though_the_key_of_one_is_asked_for_again(
    runner, ledger, assert_healthy, first
):
    others = jobs.first_waits.enqueue_many([(str(runner.gate),)] * 10)
    job_type, args = (
        (jobs.first_waits, [str(runner.gate)]) if first == "lost" else (jobs.fail_first, [])
    )
    with_key = job_type.options(unique="k", if_duplicate="allow_after_failure")
    keyed = with_key.enqueue(*args)
    killed = runner.start_pump_and_wait(**ENDLESS)
    until(lambda: len(ledger.of("start")) == 11)
    if first != "lost":
        until(lambda: kinds(keyed) == ["failed"])
    killed.kill()
    again = with_key.enqueue(*args)
    assert (again.id, again.created) == (keyed.id, False)
    second = runner.start_pump_and_wait(**ENDLESS)
    until(lambda: all(handle.refresh().state == "succeeded" for handle in [keyed, *others]))
    assert_healthy()
    assert runner.stop(second) == [0]
    ends = ["lapsed" if first == "lost" else "failed", "succeeded"]
    assert kinds(keyed) == ends
    assert [kinds(handle) for handle in others] == [["lapsed", "succeeded"]] * 10
    assert not {word for word in ("ERROR", "Traceback", "unique") if word in second.log}


def turns(ledger, handles):
    """When each of these bodies began and ended, in the order of their beginnings."""
    ids = {handle.id for handle in handles}
    spans = [
        (start.at, end.at)
        for start in ledger.of("start")
        for end in ledger.of("finish")
        if start.job_id in ids and (start.job_id, start.run) == (end.job_id, end.run)
    ]
    return sorted(spans)


@pytest.mark.long
def test_a_killed_jobs_limit_is_free_after_its_lease_and_anothers_is_never_passed(
    runner, ledger, assert_healthy
):
    lost = jobs.alone.options(unique="k", if_duplicate="allow_after_failure").enqueue(
        str(runner.gate)
    )
    first = runner.start_pump_and_wait(POOL_SIZE=1)
    until(lambda: ledger.of("start"))
    second = runner.start_pump_and_wait(POOL_SIZE=4)
    beside = jobs.in_turn.enqueue_many([(0.2,)] * 12)
    until(lambda: turns(ledger, beside))
    # As if it were on another host: nobody sees that it is gone.
    Pump.objects.filter(pid=first.pid).update(boot_id="another boot of another host")
    first.kill()
    killed_at, expires_at = now(), Lease.objects.get(job_id=lost.id).expires_at
    first = runner.start_pump_and_wait(POOL_SIZE=1)
    again = jobs.alone.options(unique="k", if_duplicate="allow_after_failure").enqueue(
        str(runner.gate)
    )
    assert (again.id, again.created) == (lost.id, False)
    waiting = jobs.alone.enqueue(str(runner.gate))
    until(lambda: Outcome.objects.filter(job_id=lost.id))
    lapsed = Outcome.objects.get(job_id=lost.id)
    maximum = timedelta(seconds=QUICK_TIMINGS["MAINTENANCE_INTERVAL"] + 2 + SLACK_SECONDS)
    assert expires_at <= lapsed.finished_at <= expires_at + maximum
    until(lambda: Lease.objects.filter(limit_key="ground.alone"))
    assert Lease.objects.filter(limit_key="ground.alone").count() == 1
    runner.open_gate()
    until(lambda: all(h.refresh().state == "succeeded" for h in [lost, waiting, *beside]))
    assert_healthy()
    assert runner.stop(first, second) == [0, 0]
    for handles, count in (([lost, waiting], 2), (beside, 12)):
        spans = turns(ledger, handles)
        assert len(spans) == count
        assert all(end <= start for (_, end), (start, _) in pairwise(spans))
    # The others went on while the lost one had its slot.
    free_again_at = turns(ledger, [lost, waiting])[0][0]
    assert any(killed_at < start < free_again_at for start, _ in turns(ledger, beside))
