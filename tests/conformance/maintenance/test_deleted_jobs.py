"""Jobs whose rows somebody deletes by hand, without a word to the store."""

from copy import replace

import pytest
from django.db import connection

from backwave_django.core.lifecycle.job import EdgeMode
from backwave_django.core.lifecycle.outcomes import ReportStatus
from backwave_django.core.lifecycle.states import Cause, JobState
from backwave_django.core.limits.keys import DeclaredLimits, LimitSpec, LimitTable
from tests.conformance.subjects import Subject
from tests.conformance.summaries import JobSummary, job_summary, states
from tests.support.builders import (
    PUMP,
    SECOND,
    T0,
    claim_request,
    edges_to,
    new_job,
    succeeded,
    uid,
)

ONE = DeclaredLimits(LimitTable({"gateway": LimitSpec(1)}))


def test_slot_of_a_deleted_job_is_free_after_the_next_sweep(subject: Subject) -> None:
    subject.store.enqueue([new_job(number, limit_key="gateway") for number in (1, 2)])
    request = replace(claim_request(), declared=ONE)
    assert [job.job_id for job in subject.store.claim(request, now=T0).jobs] == [uid(1)]
    subject.lose_job(uid(1))
    assert subject.store.claim(request, now=T0).jobs == ()
    answer = subject.store.expire_leases(limit=10, now=T0 + SECOND)
    assert (answer.count, subject.observe().leases) == (1, {})
    assert [job.job_id for job in subject.store.claim(request, now=T0).jobs] == [uid(2)]


def test_outcome_of_a_deleted_job_is_stale_at_once(subject: Subject) -> None:
    subject.store.enqueue([new_job(1), new_job(2)])
    jobs = subject.store.claim(claim_request(), now=T0).jobs
    subject.lose_job(uid(1))
    rows = subject.store.report([succeeded(job) for job in jobs], now=T0).rows
    assert [row.verdict for row in rows] == [ReportStatus.STALE, ReportStatus.APPLIED]


def test_leases_of_deleted_jobs_hold_back_no_recovery(subject: Subject) -> None:
    subject.store.enqueue([new_job(number) for number in range(1, 6)])
    subject.store.claim(claim_request(), now=T0)
    for number in range(1, 5):
        subject.lose_job(uid(number))
    assert subject.store.release_unknown_leases(pump_id=PUMP, held=[], now=T0 + SECOND).count == 1
    assert states(subject.observe(), 5) == (JobState.SCHEDULED,)
    answers = [subject.store.expire_leases(limit=3, now=T0 + SECOND) for _ in range(3)]
    assert [(answer.count, answer.full) for answer in answers] == [
        (3, True),
        (1, False),
        (0, False),
    ]


@pytest.mark.on_databases
@pytest.mark.database("postgresql")
def test_sweep_keeps_its_limit_if_the_planner_expects_no_lease(subject: Subject) -> None:
    subject.store.enqueue([new_job(9)])
    subject.store.claim(claim_request(), now=T0)
    subject.lose_lease(uid(9))
    subject.lose_job(uid(9))
    with connection.cursor() as cursor:
        cursor.execute("ANALYZE backwave_lease")
    test_leases_of_deleted_jobs_hold_back_no_recovery(subject)


def test_dependents_of_a_deleted_job_are_settled_by_the_next_sweep(subject: Subject) -> None:
    store = subject.store
    store.enqueue([new_job(1), new_job(2), new_job(4)])
    store.enqueue(
        [
            new_job(3, parents=(*edges_to(1), *edges_to(4))),
            new_job(5, parents=edges_to(2)),
            new_job(6, parents=edges_to(2, mode=EdgeMode.ON_ANY)),
        ]
    )
    store.settle(limit=10, now=T0)
    subject.lose_job(uid(2))
    subject.lose_job(uid(3))
    store.settle(limit=10, now=T0 + SECOND)
    assert job_summary(subject.observe(), 5) == JobSummary(
        JobState.CANCELLED, 0, 0, T0, Cause.PARENT
    )
    assert job_summary(subject.observe(), 6) == JobSummary(JobState.SCHEDULED, 0, 0, T0 + SECOND)
    # The one that waited is gone, and those that it waited for end as if it had never been.
    jobs = store.claim(claim_request(limit=10), now=T0).jobs
    rows = store.report([succeeded(job) for job in jobs], now=T0 + SECOND).rows
    assert {row.verdict for row in rows} == {ReportStatus.APPLIED}
