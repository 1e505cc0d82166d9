"""Outcomes that are applied in the transaction of an atomic body, and how to find them again."""

from collections.abc import Callable
from contextlib import AbstractContextManager, suppress
from datetime import timedelta

import pytest

from backwave_django.core.contract import Store
from backwave_django.core.errors import StoreUnavailable
from backwave_django.core.lifecycle.job import LeasedJob
from backwave_django.core.lifecycle.outcomes import Outcome, ReportedOutcome, ReportStatus
from backwave_django.core.lifecycle.states import Cause, JobState
from tests.conformance.subjects import Subject
from tests.conformance.summaries import (
    JobSummary,
    OutcomeSummary,
    column,
    history,
    job_summary,
    states,
)
from tests.support.builders import (
    ACTOR,
    HOUR,
    MINUTE,
    SECOND,
    T0,
    claim_request,
    edges_to,
    failed,
    new_job,
    succeeded,
    uid,
)

NOW = T0 + SECOND


class Undone(Exception):
    """The worker's reason to roll back."""


def leased(store: Store, **options: object) -> LeasedJob:
    """Job 1, and the lease on it."""
    store.enqueue([new_job(1, **options)])
    (job,) = store.claim(claim_request(), now=T0).jobs
    return job


def apply(subject: Subject, outcome: Outcome, *, max_wait: timedelta = MINUTE) -> ReportedOutcome:
    """Apply an outcome and commit."""
    with subject.transaction():
        return subject.store.report_in_transaction(outcome, max_wait=max_wait, now=NOW)


def test_success_is_applied_like_a_report_of_one(subject: Subject) -> None:
    job = leased(subject.store)
    subject.store.enqueue([new_job(2, parents=edges_to(1))])
    row = apply(subject, succeeded(job, output="[1]"))
    assert row == ReportedOutcome(job.lease_id, ReportStatus.APPLIED, JobState.SUCCEEDED)
    snapshot = subject.observe()
    assert job_summary(snapshot, 1) == JobSummary(JobState.SUCCEEDED, 1, 0, T0, Cause.SUCCEEDED)
    assert column(snapshot, 1, "output", "terminal_at") == ("[1]", NOW)
    assert history(snapshot, 1) == (
        OutcomeSummary("succeeded", JobState.SUCCEEDED, Cause.SUCCEEDED, 1, 1),
    )
    assert (snapshot.leases, states(snapshot, 2)) == ({}, (JobState.SCHEDULED,))


def test_success_beats_a_requested_cancellation(subject: Subject) -> None:
    job = leased(subject.store)
    subject.store.cancel([uid(1)], actor=ACTOR, now=T0)
    assert apply(subject, succeeded(job)).verdict is ReportStatus.APPLIED
    assert states(subject.observe(), 1) == (JobState.SUCCEEDED,)


def test_success_without_its_lease_is_stale(subject: Subject) -> None:
    job = leased(subject.store)
    subject.store.expire_leases(limit=10, now=T0 + HOUR)
    before = subject.observe()
    assert apply(subject, succeeded(job)) == ReportedOutcome(job.lease_id, ReportStatus.STALE)
    assert subject.observe() == before


def test_success_of_an_earlier_run_is_stale(subject: Subject) -> None:
    stale = leased(subject.store)
    subject.store.expire_leases(limit=10, now=T0 + HOUR)
    (job,) = subject.store.claim(claim_request(), now=T0 + 2 * HOUR).jobs
    assert apply(subject, succeeded(stale)).verdict is ReportStatus.STALE
    assert states(subject.observe(), 1) == (JobState.LEASED,)
    assert apply(subject, succeeded(job)).verdict is ReportStatus.APPLIED


def held(subject: Subject, row: str) -> AbstractContextManager[None]:
    return (subject.hold_job if row == "job" else subject.hold_lease)(uid(1))


@pytest.mark.row_locks
@pytest.mark.parametrize("row", ["job", "lease"])
def test_row_that_others_hold_is_not_waited_for_too_long(subject: Subject, row: str) -> None:
    job = leased(subject.store)
    before = subject.observe()
    with held(subject, row), pytest.raises(StoreUnavailable):
        apply(subject, succeeded(job), max_wait=SECOND)
    assert subject.observe() == before
    assert apply(subject, succeeded(job)).verdict is ReportStatus.APPLIED


@pytest.mark.on_databases
def test_writes_and_success_roll_back_together(subject: Subject) -> None:
    job = leased(subject.store)
    subject.store.enqueue([new_job(2, parents=edges_to(1))])
    before = subject.observe()
    with suppress(Undone), subject.transaction():
        subject.store.enqueue([new_job(3)])
        assert subject.store.report_in_transaction(
            succeeded(job), max_wait=MINUTE, now=NOW
        ) == ReportedOutcome(job.lease_id, ReportStatus.APPLIED, JobState.SUCCEEDED)
        raise Undone
    assert subject.observe() == before
    assert not subject.store.has_run_succeeded(job_id=uid(1), run=1)


@pytest.mark.on_databases
def test_writes_and_success_are_committed_together(subject: Subject) -> None:
    job = leased(subject.store)
    with subject.transaction():
        subject.store.enqueue([new_job(3)])
        subject.store.report_in_transaction(succeeded(job), max_wait=MINUTE, now=NOW)
    assert states(subject.observe(), 1, 3) == (JobState.SUCCEEDED, JobState.SCHEDULED)


def test_success_is_found_again(store: Store) -> None:
    job = leased(store)
    assert not store.has_run_succeeded(job_id=uid(1), run=1)
    store.report([succeeded(job)], now=NOW)
    found = [store.has_run_succeeded(job_id=uid(1), run=run) for run in (1, 2)]
    assert found == [True, False]


@pytest.mark.parametrize("end", [failed, lambda job: failed(job, due_at=NOW)])
def test_end_that_is_no_success_is_not_found(
    store: Store, end: Callable[[LeasedJob], Outcome]
) -> None:
    store.report([end(leased(store))], now=NOW)
    assert not store.has_run_succeeded(job_id=uid(1), run=1)


def test_success_of_an_unknown_job_is_not_found(store: Store) -> None:
    assert not store.has_run_succeeded(job_id=uid(404), run=1)
