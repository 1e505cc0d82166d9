from collections.abc import Callable
from copy import replace
from uuid import UUID

import pytest

from backwave_django.core.contract import Store
from backwave_django.core.lifecycle.job import IfDuplicate, NewJob
from backwave_django.core.lifecycle.observers import EndedJob
from backwave_django.core.lifecycle.outcomes import Outcome
from backwave_django.core.lifecycle.retries import RetryPolicies
from backwave_django.core.lifecycle.states import TERMINAL_JOB_STATES, Cause, JobState
from backwave_django.core.lifecycle.workflows import NewWorkflow
from backwave_django.core.store_settings import StoreSettings
from tests.conformance.conftest import MakeSubject
from tests.conformance.subjects import Subject
from tests.conformance.summaries import states
from tests.support.builders import (
    ACTOR,
    DAY,
    FAILURE,
    HOUR,
    MINUTE,
    ONCE,
    OTHER_PUMP,
    PUMP,
    RETRY,
    SECOND,
    T0,
    cancelled,
    claim_request,
    edges_to,
    failed,
    gave_up,
    new_job,
    output_refused,
    pump_info,
    released,
    snoozed,
    succeeded,
    timed_out,
    uid,
    undecodable,
    unroutable,
)

NOW = T0 + SECOND
DEAD = JobState.DEAD_LETTERED


class Watch:
    """Observes every job of ``shop.pack`` and keeps what it was told."""

    def __init__(self, *watched: JobState) -> None:
        self.states = frozenset(watched)
        self.told: list[EndedJob] = []

    def jobs(self, ended: EndedJob) -> tuple[NewJob, ...]:
        if ended.state not in self.states or ended.wire_name != "shop.pack":
            return ()
        self.told.append(ended)
        number = 100_000 * len(self.told) + ended.job_id.int
        return (new_job(number, wire_name="shop.alert", queue="alerts", due_at=None),)


Watched = Callable[..., tuple[Subject, Watch]]


@pytest.fixture
def watched(make_subject: MakeSubject) -> Watched:
    """A store in which somebody observes these states."""

    def make(*wanted: JobState) -> tuple[Subject, Watch]:
        watch = Watch(*wanted)
        return make_subject(StoreSettings(observers=watch)), watch

    return make


def alerts(subject: Subject) -> list[int]:
    """The numbers of the jobs that were observed, once for each observer's job."""
    found = (
        job_id.int % 100_000
        for job_id, job in subject.observe().jobs.items()
        if job["wire_name"] == "shop.alert"
    )
    return sorted(found)


def told(watch: Watch) -> list[tuple[int, JobState, Cause, int, int | None]]:
    return [(e.job_id.int, e.state, e.cause, e.attempt, e.run) for e in watch.told]


def run(store: Store, end: Callable[..., Outcome], retry: object = ONCE, **options: object) -> None:
    """Claim what is due of ``default`` and end it."""
    jobs = store.claim(claim_request(retry=retry), now=NOW).jobs
    store.report([end(job, **options) for job in jobs], now=NOW)


def test_dead_letter_inserts_one_job_for_its_observer(watched: Watched) -> None:
    subject, watch = watched(DEAD)
    subject.store.enqueue([new_job(1, tags='{"a":"1"}', about="shop.order:1"), new_job(2)])
    run(subject.store, failed, tags='{"b":"2"}')
    assert alerts(subject) == [1, 2]
    ended = next(end for end in watch.told if end.job_id == uid(1))
    assert replace(ended, tags="") == EndedJob(
        job_id=uid(1),
        wire_name="shop.pack",
        queue="default",
        state=DEAD,
        cause=Cause.FAILED,
        attempt=1,
        run=1,
        finished_at=T0,
        error_class=FAILURE.error_class,
        message=FAILURE.message,
        tags="",
        about="shop.order:1",
    )
    assert sorted(ended.tags.replace(" ", "").strip("{}").split(",")) == ['"a":"1"', '"b":"2"']
    alert = subject.observe().jobs[watch_id(watch, ended)]
    assert (alert["state"], alert["queue"]) == (JobState.SCHEDULED, "alerts")


def watch_id(watch: Watch, ended: EndedJob) -> UUID:
    return uid(100_000 * (watch.told.index(ended) + 1) + ended.job_id.int)


def test_job_of_an_observer_can_be_claimed_at_once(watched: Watched) -> None:
    subject, _watch = watched(DEAD)
    subject.store.enqueue([new_job(1)])
    run(subject.store, failed)
    later = subject.store.report([], now=NOW).clock + MINUTE
    assert len(subject.store.claim(claim_request("alerts"), now=later).jobs) == 1


@pytest.mark.parametrize(
    ("end", "state", "cause", "attempt"),
    [
        (succeeded, JobState.SUCCEEDED, Cause.SUCCEEDED, 1),
        (failed, DEAD, Cause.FAILED, 1),
        (timed_out, DEAD, Cause.TIMED_OUT, 1),
        (gave_up, DEAD, Cause.GAVE_UP, 1),
        (output_refused, DEAD, Cause.OUTPUT_REFUSED, 1),
        (cancelled, JobState.CANCELLED, Cause.JOB, 1),
        (undecodable, JobState.QUARANTINED, Cause.UNDECODABLE, 1),
    ],
)
def test_every_end_of_an_attempt_is_reported(
    watched: Watched, end: Callable[..., Outcome], state: JobState, cause: Cause, attempt: int
) -> None:
    subject, watch = watched(*TERMINAL_JOB_STATES)
    subject.store.enqueue([new_job(1)])
    run(subject.store, end)
    assert told(watch) == [(1, state, cause, attempt, 1)]
    assert alerts(subject) == [1]


@pytest.mark.parametrize("end", [failed, snoozed, released, unroutable, timed_out])
def test_retried_job_notifies_no_observer(watched: Watched, end: Callable[..., Outcome]) -> None:
    subject, watch = watched(*TERMINAL_JOB_STATES)
    subject.store.enqueue([new_job(1)])
    due = {} if end in {released, unroutable} else {"due_at": T0 + MINUTE}
    run(subject.store, end, **due)
    assert states(subject.observe(), 1) == ("scheduled",)
    assert told(watch) == []


def test_attempt_is_the_one_that_ended_the_job(watched: Watched) -> None:
    subject, watch = watched(DEAD)
    subject.store.enqueue([new_job(1)])
    run(subject.store, snoozed, RETRY, due_at=NOW)
    run(subject.store, failed, RETRY, due_at=NOW)
    run(subject.store, failed, RETRY)
    assert told(watch) == [(1, DEAD, Cause.FAILED, 2, 3)]


def test_states_that_nobody_observes_are_reported_to_nobody(watched: Watched) -> None:
    subject, watch = watched(JobState.QUARANTINED)
    subject.store.enqueue([new_job(1), new_job(2)])
    run(subject.store, failed)
    assert told(watch) == []
    assert alerts(subject) == []


def test_types_that_nobody_observes_are_reported_to_nobody(watched: Watched) -> None:
    subject, watch = watched(*TERMINAL_JOB_STATES)
    subject.store.enqueue([new_job(1, wire_name="shop.other")])
    run(subject.store, succeeded)
    assert told(watch) == []


def test_stale_outcome_is_reported_to_nobody(watched: Watched) -> None:
    subject, watch = watched(*TERMINAL_JOB_STATES)
    subject.store.enqueue([new_job(1)])
    (job,) = subject.store.claim(claim_request(retry=ONCE), now=NOW).jobs
    subject.store.report([failed(job)], now=NOW)
    subject.store.report([failed(job), succeeded(job)], now=NOW)
    assert told(watch) == [(1, DEAD, Cause.FAILED, 1, 1)]
    assert alerts(subject) == [1]


def test_cancellation_that_was_requested_is_reported_as_one(watched: Watched) -> None:
    subject, watch = watched(JobState.CANCELLED)
    subject.store.enqueue([new_job(1)])
    (job,) = subject.store.claim(claim_request(), now=NOW).jobs
    subject.store.cancel([uid(1)], actor=ACTOR, now=NOW)
    subject.store.report([failed(job, due_at=NOW + MINUTE)], now=NOW)
    assert told(watch) == [(1, JobState.CANCELLED, Cause.OPERATOR, 1, 1)]


def test_release_whose_grace_is_over_is_reported(watched: Watched) -> None:
    subject, watch = watched(JobState.QUARANTINED)
    subject.store.enqueue([new_job(1)])
    run(subject.store, unroutable, at=T0 - 20 * SECOND)
    (job,) = subject.store.claim(claim_request(), now=NOW + HOUR).jobs
    subject.store.report([unroutable(job, at=NOW + HOUR)], now=NOW + HOUR)
    assert told(watch) == [(1, JobState.QUARANTINED, Cause.UNROUTABLE, 1, 2)]


def test_loss_that_ends_a_job_is_reported(watched: Watched) -> None:
    subject, watch = watched(DEAD)
    once = RetryPolicies(at_most_once=frozenset({"shop.pack"}))
    subject.store.enqueue([new_job(1), new_job(2)])
    subject.store.claim(claim_request(retries=once, limit=1), now=T0)
    subject.store.expire_leases(limit=10, now=T0 + HOUR)
    subject.store.claim(claim_request(retries=once, pump_id=OTHER_PUMP), now=T0 + HOUR)
    subject.store.expire_dead_pump_leases(pumps=[OTHER_PUMP], now=T0 + HOUR)
    assert {ended.error_class for ended in watch.told} == {"backwave_django.JobLost"}
    assert told(watch) == [
        (1, DEAD, Cause.INTERRUPTED, 1, 1),
        (2, DEAD, Cause.INTERRUPTED, 1, 1),
    ]
    assert alerts(subject) == [1, 2]


def test_recovered_lease_that_was_asked_to_stop_is_reported(watched: Watched) -> None:
    subject, watch = watched(JobState.CANCELLED)
    subject.store.register(pump_info(), now=T0)
    subject.store.enqueue([new_job(1)])
    subject.store.claim(claim_request(), now=T0)
    subject.store.cancel([uid(1)], actor=ACTOR, now=T0)
    subject.store.release_unknown_leases(pump_id=PUMP, held=[], now=NOW)
    assert told(watch) == [(1, JobState.CANCELLED, Cause.OPERATOR, 1, 1)]


def test_ends_without_a_lease_are_reported(watched: Watched) -> None:
    subject, watch = watched(*TERMINAL_JOB_STATES)
    subject.store.enqueue([new_job(1, deadline=T0 + SECOND), new_job(2), new_job(3)])
    subject.store.enqueue([new_job(4, parents=edges_to(3)), new_job(5, parents=edges_to(4))])
    subject.store.settle(limit=10, now=T0 + MINUTE)
    assert told(watch) == [(1, JobState.EXPIRED, Cause.EXPIRED, 1, None)]
    subject.store.cancel([uid(3)], actor=ACTOR, now=NOW)
    assert told(watch)[1:] == [
        (3, JobState.CANCELLED, Cause.OPERATOR, 1, None),
        (4, JobState.CANCELLED, Cause.PARENT, 1, None),
        (5, JobState.CANCELLED, Cause.PARENT, 1, None),
    ]
    assert alerts(subject) == [1, 3, 4, 5]
    assert watch.told[0].finished_at == T0 + MINUTE


def test_deadline_that_passes_between_attempts_is_reported(watched: Watched) -> None:
    subject, watch = watched(DEAD)
    subject.store.enqueue([new_job(1, deadline=T0 + MINUTE)])
    run(subject.store, failed, RETRY, due_at=T0 + HOUR)
    subject.store.settle(limit=10, now=T0 + HOUR)
    assert told(watch) == [(1, DEAD, Cause.EXPIRED, 2, None)]


def test_job_that_is_created_cancelled_is_reported(watched: Watched) -> None:
    subject, watch = watched(JobState.CANCELLED)
    subject.store.enqueue([new_job(1)])
    run(subject.store, failed)
    subject.store.enqueue([new_job(2, parents=edges_to(1))])
    assert told(watch) == [(2, JobState.CANCELLED, Cause.PARENT, 1, None)]


def test_job_that_was_replaced_is_reported(watched: Watched) -> None:
    subject, watch = watched(JobState.CANCELLED)
    subject.store.enqueue([new_job(1, unique_key="k")])
    subject.store.enqueue([new_job(2, unique_key="k", if_duplicate=IfDuplicate.REPLACE)])
    assert told(watch) == [(1, JobState.CANCELLED, Cause.SUPERSEDED, 1, None)]


def test_cancelled_workflow_is_reported_job_by_job(watched: Watched) -> None:
    subject, watch = watched(JobState.CANCELLED)
    jobs = [new_job(1, workflow=uid(500)), new_job(2, workflow=uid(500), parents=edges_to(1))]
    subject.store.start_workflow(NewWorkflow(id=uid(500), name="w"), jobs)
    subject.store.cancel_workflow(uid(500), actor=ACTOR, now=NOW)
    assert sorted(told(watch)) == [
        (1, JobState.CANCELLED, Cause.OPERATOR, 1, None),
        (2, JobState.CANCELLED, Cause.OPERATOR, 1, None),
    ]


def test_requeued_job_that_ends_again_is_reported_again(watched: Watched) -> None:
    subject, watch = watched(DEAD)
    subject.store.enqueue([new_job(1)])
    run(subject.store, failed)
    subject.store.requeue([uid(1)], actor=ACTOR, now=NOW)
    run(subject.store, failed)
    assert told(watch) == [(1, DEAD, Cause.FAILED, 1, 1), (1, DEAD, Cause.FAILED, 1, 2)]
    assert alerts(subject) == [1, 1]


def test_a_turn_notifies_observers_of_its_outcomes(watched: Watched) -> None:
    subject, _watch = watched(DEAD)
    subject.store.enqueue([new_job(1), new_job(2)])
    (job,) = subject.store.claim(claim_request(limit=1, retry=ONCE), now=NOW).jobs
    subject.store.claim(claim_request("nothing"), now=NOW)
    _, claimed = subject.store.report_and_claim([failed(job)], claim_request(), now=NOW)
    assert [job.job_id for job in claimed.jobs] == [uid(2)]
    assert alerts(subject) == [1]


@pytest.mark.parametrize("is_cancelled", [False, True])
def test_observed_job_stays_until_its_observer_has_run(watched: Watched, is_cancelled) -> None:
    subject, _watch = watched(JobState.SUCCEEDED, JobState.CANCELLED)
    store = subject.store
    store.enqueue([new_job(1)])
    if is_cancelled:
        store.cancel([uid(1)], actor=ACTOR, now=NOW)
    else:
        run(store, succeeded)
    later = T0 + 100 * DAY
    assert store.purge(limit=10, now=later).count == 0
    (alert,) = store.claim(claim_request("alerts"), now=later).jobs
    store.report([succeeded(alert)], now=later)
    store.purge(limit=10, now=later + 2 * DAY)
    assert uid(1) not in subject.observe().jobs


def test_observed_job_stays_for_a_rerun_of_its_observer(watched: Watched) -> None:
    subject, _watch = watched(JobState.SUCCEEDED)
    store = subject.store
    store.enqueue([new_job(1)])
    run(store, succeeded)
    later = T0 + 100 * DAY
    (alert,) = store.claim(claim_request("alerts"), now=later).jobs
    store.report([succeeded(alert)], now=later)
    store.rerun([alert.job_id], new_id=lambda: uid(2), actor=ACTOR, now=later)
    store.purge(limit=10, now=later)
    assert uid(1) in subject.observe().jobs
