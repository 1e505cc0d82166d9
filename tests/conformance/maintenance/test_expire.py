from collections.abc import Callable
from datetime import timedelta
from functools import partial

import pytest

from backwave_django.core.contract import Store
from backwave_django.core.lifecycle.outcomes import OutcomeKind, ReportStatus
from backwave_django.core.lifecycle.retries import Retry, RetryPolicies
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
    ONCE,
    PUMP,
    SECOND,
    T0,
    claim_request,
    crashed,
    edges_to,
    failed,
    heartbeat_request,
    new_job,
    pump_info,
    released,
    succeeded,
    uid,
)
from tests.support.memory_store import Snapshot

Observe = Callable[[], Snapshot]
LAPSE = T0 + MINUTE
TICK = timedelta(microseconds=1)


def test_expired_lease_is_ended_from_its_very_instant_on(store: Store, observe: Observe) -> None:
    store.enqueue([new_job(1)])
    store.claim(claim_request(), now=T0)
    assert store.expire_leases(limit=10, now=LAPSE - TICK).count == 0
    assert store.expire_leases(limit=10, now=LAPSE).count == 1
    assert job_summary(observe(), 1) == JobSummary(JobState.SCHEDULED, 1, 0, T0)
    assert history(observe(), 1) == (
        OutcomeSummary(OutcomeKind.LAPSED, JobState.SCHEDULED, None, 1, 1),
    )
    row = observe().outcomes[uid(1)][0]
    times = (row["started_at"], row["finished_at"], row["next_due_at"], row["pump_id"])
    assert (times, observe().leases) == ((T0, LAPSE, T0, PUMP), {})


def test_lease_expires_once_though_many_sweep(store: Store, observe: Observe) -> None:
    store.enqueue([new_job(1)])
    store.claim(claim_request(), now=T0)
    counts = [store.expire_leases(limit=10, now=LAPSE).count for _ in range(3)]
    assert (counts, len(history(observe(), 1))) == ([1, 0, 0], 1)


def test_lost_job_runs_again_although_it_has_one_attempt(store: Store, observe: Observe) -> None:
    store.enqueue([new_job(1)])
    store.claim(claim_request(retry=ONCE), now=T0)
    store.expire_leases(limit=10, now=LAPSE)
    (again,) = store.claim(claim_request(retry=ONCE), now=LAPSE).jobs
    assert (again.run, again.spent, again.lost, again.crashed) == (2, 0, 1, 0)


def test_tenth_loss_in_a_row_is_the_end_and_later_ones_wait_like_failures(
    store: Store, observe: Observe
) -> None:
    slow = Retry(max_attempts=9, initial=HOUR, multiplier=2.0, maximum=24 * HOUR, jitter=0.25)
    retries = RetryPolicies(own={"shop.slow": slow})
    store.enqueue([new_job(1, wire_name="shop.slow"), new_job(2, parents=edges_to(1))])
    now = T0
    for lost in range(1, 11):
        assert len(store.claim(claim_request(retries=retries), now=now).jobs) == 1
        now += MINUTE
        store.expire_leases(limit=10, now=now)
        if 3 < lost < 10:
            now += slow.delay(job_id=uid(1), attempt=lost - 3)
            assert job_summary(observe(), 1).due_at == now
    assert job_summary(observe(), 1)[:3] == (JobState.DEAD_LETTERED, 10, 0)
    assert (job_summary(observe(), 1).cause, states(observe(), 2)) == (Cause.LAPSED, ("cancelled",))


def test_job_whose_function_ended_by_itself_is_no_suspect_any_more(
    store: Store, observe: Observe
) -> None:
    store.enqueue([new_job(1)])
    store.claim(claim_request(), now=T0)
    store.expire_leases(limit=10, now=LAPSE)
    for end, counts in (
        (released, (1, 0)),
        (partial(crashed, due_at=LAPSE), (1, 1)),
        (partial(failed, due_at=LAPSE), (0, 0)),
    ):
        (job,) = store.claim(claim_request(), now=LAPSE).jobs
        store.report([end(job)], now=LAPSE)
        assert column(observe(), 1, "lost", "crashed") == counts


def test_what_must_not_start_twice_ends_when_it_is_lost(subject: Subject) -> None:
    once = RetryPolicies(at_most_once=frozenset({"shop.pay"}))
    subject.store.enqueue(
        [*(new_job(n, wire_name="shop.pay") for n in (1, 2)), new_job(3, parents=edges_to(1, 2))]
    )
    claimed = subject.store.claim(claim_request(retries=once), now=T0).jobs
    assert [job.at_most_once for job in claimed] == [True, True]
    subject.lose_lease(uid(2))
    assert subject.store.expire_leases(limit=10, now=LAPSE).count == 2
    for number in (1, 2):
        ended = job_summary(subject.observe(), number)
        assert (ended.state, ended.spent, ended.cause) == ("dead_lettered", 0, "interrupted")
    assert states(subject.observe(), 3) == (JobState.CANCELLED,)
    subject.store.requeue([uid(1)], actor=ACTOR, now=LAPSE)
    assert column(subject.observe(), 1, "state", "lost") == (JobState.SCHEDULED, 0)


def test_lease_expiry_of_a_job_whose_cancellation_was_requested_is_a_cancellation(
    store: Store, observe: Observe
) -> None:
    store.enqueue([new_job(1)])
    store.claim(claim_request(), now=T0)
    store.cancel([uid(1)], actor=ACTOR, now=T0)
    store.expire_leases(limit=10, now=LAPSE)
    assert job_summary(observe(), 1) == JobSummary(JobState.CANCELLED, 1, 0, T0, Cause.OPERATOR)
    assert history(observe(), 1) == (
        OutcomeSummary(OutcomeKind.LAPSED, JobState.CANCELLED, Cause.OPERATOR, 1, 1),
    )


def test_renewed_lease_does_not_expire(store: Store, observe: Observe) -> None:
    store.enqueue([new_job(1)])
    (job,) = store.claim(claim_request(), now=T0).jobs
    store.heartbeat(heartbeat_request(job.lease_id), now=T0 + 20 * SECOND)
    assert store.expire_leases(limit=10, now=LAPSE).count == 0
    assert states(observe(), 1) == (JobState.LEASED,)


def test_late_outcome_of_an_expired_lease_is_stale(store: Store, observe: Observe) -> None:
    store.enqueue([new_job(1)])
    (job,) = store.claim(claim_request(), now=T0).jobs
    store.expire_leases(limit=10, now=LAPSE)
    before = observe()
    assert store.report([succeeded(job)], now=LAPSE).rows[0].verdict is ReportStatus.STALE
    assert observe() == before


def test_sweep_handles_at_most_its_limit_the_longest_expired_first(
    store: Store, observe: Observe
) -> None:
    store.enqueue([new_job(number) for number in range(1, 6)])
    for second in range(5):
        store.claim(claim_request(limit=1), now=T0 + second * SECOND)
    answers = [store.expire_leases(limit=2, now=T0 + HOUR) for _ in range(3)]
    assert [(answer.count, answer.full) for answer in answers] == [
        (2, True),
        (2, True),
        (1, False),
    ]


def test_partial_sweep_takes_the_longest_expired(store: Store, observe: Observe) -> None:
    store.enqueue([new_job(1, priority=-1), new_job(2)])
    for second in range(2):
        store.claim(claim_request(limit=1), now=T0 + second * SECOND)
    store.expire_leases(limit=1, now=T0 + HOUR)
    assert states(observe(), 1, 2) == (JobState.LEASED, JobState.SCHEDULED)


@pytest.mark.parametrize(
    ("now", "count"),
    [
        (LAPSE, 0),
        (LAPSE + MINUTE - TICK, 0),
        (LAPSE + MINUTE, 1),
    ],
)
def test_lease_of_a_pump_that_speaks_is_spared_for_one_more_duration(
    store: Store, now: object, count: int
) -> None:
    store.register(pump_info(), now=T0)
    store.enqueue([new_job(1)])
    store.claim(claim_request(), now=T0)
    store.heartbeat(heartbeat_request(), now=LAPSE + 30 * SECOND)
    assert store.expire_leases(limit=10, now=now).count == count  # type: ignore[arg-type]  # by parameter


def test_pump_that_fell_silent_spares_nothing(store: Store) -> None:
    store.register(pump_info(), now=T0)
    store.enqueue([new_job(1)])
    store.claim(claim_request(), now=T0)
    assert store.expire_leases(limit=10, now=LAPSE).count == 1


def test_pump_that_retired_spares_nothing(store: Store) -> None:
    store.register(pump_info(), now=LAPSE)
    store.enqueue([new_job(1)])
    store.claim(claim_request(), now=T0)
    store.retire(pump_id=PUMP, problem="", now=LAPSE)
    assert store.expire_leases(limit=10, now=LAPSE).count == 1


def test_spared_leases_do_not_count_against_the_limit(store: Store) -> None:
    store.register(pump_info(), now=LAPSE)
    store.enqueue([new_job(1), new_job(2)])
    store.claim(claim_request(limit=1), now=T0)
    store.claim(claim_request(limit=1, pump_id=uid(9_003)), now=T0)
    assert store.expire_leases(limit=1, now=LAPSE).count == 1


@pytest.mark.row_locks
def test_row_of_another_transaction_is_swept_later(subject: Subject) -> None:
    subject.store.enqueue([new_job(1), new_job(2)])
    subject.store.claim(claim_request(), now=T0)
    with subject.hold_lease(uid(1)):
        assert subject.store.expire_leases(limit=10, now=LAPSE).count == 1
        assert states(subject.observe(), 1, 2) == (JobState.LEASED, JobState.SCHEDULED)
    assert subject.store.expire_leases(limit=10, now=LAPSE).count == 1


def test_leased_job_without_a_lease_row_is_put_back_unspent(subject: Subject) -> None:
    subject.store.enqueue([new_job(1), new_job(2)])
    subject.store.claim(claim_request(), now=T0)
    subject.lose_lease(uid(1))
    assert subject.store.expire_leases(limit=10, now=T0 + SECOND).count == 1
    assert job_summary(subject.observe(), 1) == JobSummary(JobState.SCHEDULED, 1, 0, T0 + SECOND)
    assert states(subject.observe(), 2) == (JobState.LEASED,)
    assert history(subject.observe(), 1) == (
        OutcomeSummary(OutcomeKind.RELEASED, JobState.SCHEDULED, None, None, 1),
    )


def test_job_that_lost_its_lease_row_can_run_and_end_again(subject: Subject) -> None:
    subject.store.enqueue([new_job(1)])
    subject.store.claim(claim_request(), now=T0)
    subject.lose_lease(uid(1))
    subject.store.expire_leases(limit=10, now=T0)
    (job,) = subject.store.claim(claim_request(), now=T0).jobs
    subject.store.report([succeeded(job)], now=T0)
    assert [row.run for row in history(subject.observe(), 1)] == [None, 2]
