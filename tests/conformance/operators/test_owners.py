"""Closed owners: claims flag their jobs, and visits cancel and delete them."""

import pytest

from backwave_django.core.lifecycle.owners import VISIT_EVERY, Exemption
from backwave_django.core.lifecycle.states import Cause, JobState
from backwave_django.core.schedules.schedule import ScheduledRunStatus
from tests.conformance.schedules.test_runs import declare, row, turn
from tests.conformance.summaries import column, states
from tests.support.builders import (
    ACTOR,
    HOUR,
    MINUTE,
    SECOND,
    T0,
    claim_request,
    failed,
    new_job,
    released,
    schedule_spec,
    succeeded,
    uid,
)

CANCELLED, LEASED, SCHEDULED = JobState.CANCELLED, JobState.LEASED, JobState.SCHEDULED


def close(store, *, erase_at=None, now=T0):
    store.close_owner("acme", erase_at=erase_at, actor=ACTOR, now=now)


def visit(store, *, now=T0):
    while store.settle(limit=100, now=now).full:
        pass


def acme_job(number, **options):
    return new_job(number, owner="acme", **options)


def run_all(store, make_outcome=succeeded):
    jobs = store.claim(claim_request(limit=500), now=T0).jobs
    store.report([make_outcome(job) for job in jobs], now=T0)


@pytest.mark.parametrize("limit_key", [None, "key"])
def test_claim_flags_the_unexempt_jobs_of_closed_owners(store, limit_key):
    jobs = [
        acme_job(1),
        acme_job(2, exemption=Exemption.MARKED),
        acme_job(3, exemption=Exemption.CLEANUP),
        new_job(4, owner="Acme", limit_key=limit_key),
        new_job(5),
    ]
    store.enqueue(jobs)
    close(store)
    claimed = store.claim(claim_request(), now=T0).jobs
    assert [(job.owner, job.exemption) for job in claimed] == [(j.owner, j.exemption) for j in jobs]
    assert [job.job_id for job in claimed if job.is_owner_closed] == [uid(1)]


@pytest.mark.parametrize(("is_reopened", "state"), [(False, CANCELLED), (True, SCHEDULED)])
def test_released_job_is_cancelled_if_its_owner_is_still_closed(store, observe, is_reopened, state):
    store.enqueue([acme_job(1)])
    close(store)
    (job,) = store.claim(claim_request(), now=T0).jobs
    if is_reopened:
        store.reopen_owner("acme", actor=ACTOR, now=T0)
    store.report_and_claim([released(job, is_owner_closed=True)], claim_request("mail"), now=T0)
    assert column(observe(), 1, "state", "spent") == (state, 0)


def test_visit_cancels_waiting_jobs_and_asks_running_ones_to_stop(store, observe):
    store.enqueue([acme_job(1), acme_job(2, exemption=Exemption.MARKED)])
    store.claim(claim_request(), now=T0)
    store.enqueue([acme_job(number, due_at=T0 + HOUR) for number in range(3, 300)])
    close(store)
    visit(store)
    snapshot = observe()
    assert [snapshot.leases[uid(n)]["cancel_requested"] for n in (1, 2)] == [True, False]
    assert {column(snapshot, n, "state", "cause") for n in range(3, 300)} == {
        (CANCELLED, Cause.OPERATOR)
    }


def test_daily_visit_finds_latecomers(store, observe):
    close(store)
    visit(store)
    store.enqueue([acme_job(1, due_at=T0 + 9 * VISIT_EVERY)])
    visit(store, now=T0 + VISIT_EVERY - SECOND)
    assert states(observe(), 1) == (SCHEDULED,)
    visit(store, now=T0 + VISIT_EVERY)
    assert states(observe(), 1) == (CANCELLED,)


@pytest.mark.row_locks
def test_visit_skips_locked_rows_and_soon_comes_back(subject, store, observe):
    store.enqueue([acme_job(1)])
    store.claim(claim_request(), now=T0)
    store.enqueue([acme_job(2), acme_job(3)])
    close(store)
    with subject.hold_lease(uid(1)), subject.hold_job(uid(2)):
        visit(store)
    assert states(observe(), 1, 2, 3) == (LEASED, SCHEDULED, CANCELLED)
    visit(store, now=T0 + SECOND)
    assert states(observe(), 2) == (CANCELLED,)
    assert observe().leases[uid(1)]["cancel_requested"]


def test_erasure_waits_for_its_time_and_for_running_jobs(store, observe):
    store.enqueue([acme_job(1), acme_job(2), new_job(3, owner="globex")])
    first, running, other = store.claim(claim_request(), now=T0).jobs
    store.report([succeeded(first), succeeded(other)], now=T0)
    close(store, erase_at=T0 + MINUTE)
    for now in (T0, T0 + MINUTE):
        visit(store, now=now)
        assert len(observe().jobs) == 3
    store.report([failed(running)], now=T0 + MINUTE)
    visit(store, now=T0 + MINUTE + SECOND)
    assert (set(observe().jobs), set(observe().outcomes)) == ({uid(3)}, {uid(3)})


def test_failed_marked_job_keeps_all_jobs_of_its_owner(store, observe):
    store.enqueue([acme_job(1), acme_job(2, exemption=Exemption.MARKED)])
    run_all(store, failed)
    close(store, erase_at=T0)
    visit(store)
    assert len(observe().jobs) == 2
    store.delete([uid(2)], actor=ACTOR, now=T0)
    visit(store, now=T0 + SECOND)
    assert not observe().jobs


def test_erasure_keeps_only_the_schedules_that_code_declares(store, observe):
    declare(store, schedule_spec("declared", job_owner="acme"))
    store.save_runtime_schedule(schedule_spec("saved", job_owner="acme"), owner="shop", now=T0)
    store.save_runtime_schedule(schedule_spec("other", job_owner="globex"), owner="shop", now=T0)
    close(store, erase_at=T0)
    visit(store)
    assert set(observe().schedules) == {"declared", "other"}


def test_schedule_of_a_closed_owner_skips_its_runs_and_misses_none(store, observe):
    declare(
        store,
        schedule_spec("bill", job_owner="acme", even_if_closed=True),
        schedule_spec("report", job_owner="acme"),
    )
    close(store)
    assert turn(store, now=T0 + HOUR) == [
        ("bill", ScheduledRunStatus.ENQUEUED),
        ("report", ScheduledRunStatus.CLOSED),
    ]
    (job,) = observe().jobs.values()
    assert (job["owner"], job["exemption"]) == ("acme", Exemption.MARKED)
    turn(store, now=T0 + 3 * HOUR + 30 * MINUTE)
    report = row(observe(), "report")
    assert (report.skipped, report.last_skip_reason, report.missed_at) == (3, "owner_closed", None)


def test_saved_schedule_keeps_its_owner_unless_it_gets_another(store, observe):
    def save(**options):
        store.save_runtime_schedule(schedule_spec(**options), owner="shop", now=T0)
        spec = row(observe()).spec
        return spec.job_owner, spec.even_if_closed

    assert save(job_owner="acme", even_if_closed=True) == ("acme", True)
    assert save(priority=1) == ("acme", True)
    assert save(job_owner="") == ("", False)


def test_closing_cancels_a_job_whose_workflow_has_no_row(store, observe):
    store.enqueue([acme_job(1, workflow=uid(500))])
    close(store)
    visit(store)
    assert states(observe(), 1) == (CANCELLED,)
