from collections.abc import Callable
from datetime import datetime

import pytest
from msgspec.structs import replace

from backwave_django.core.contract import Store
from backwave_django.core.lifecycle.leases import PumpInfo
from backwave_django.core.lifecycle.outcomes import (
    Outcome,
    OutcomeKind,
    ReportedOutcome,
    ReportStatus,
    UnroutableReason,
)
from backwave_django.core.lifecycle.states import Cause, JobState
from tests.conformance.summaries import (
    JobSummary,
    OutcomeSummary,
    column,
    history,
    job_summary,
)
from tests.support.builders import (
    ACTOR,
    HOUR,
    MINUTE,
    OTHER_PUMP,
    PUMP,
    SECOND,
    T0,
    claim_request,
    failed,
    heartbeat_request,
    new_job,
    pump_info,
    released,
    snoozed,
    uid,
    undecodable,
    unroutable,
)
from tests.support.memory_store import Snapshot

Observe = Callable[[], Snapshot]
GRACE = 5 * MINUTE
OVER = T0 + GRACE


def hand_back(
    store: Store, *, at: datetime, why: UnroutableReason = UnroutableReason.UNKNOWN_TYPE
) -> ReportedOutcome:
    (job,) = store.claim(claim_request(), now=at).jobs
    return store.report([unroutable(job, at=at, why=why)], now=at).rows[0]


@pytest.mark.parametrize("why", UnroutableReason)
def test_first_release_rests_and_starts_the_clock(
    store: Store, observe: Observe, why: UnroutableReason
) -> None:
    store.enqueue([new_job(1)])
    row = hand_back(store, at=T0, why=why)
    assert (row.verdict, row.state) == (ReportStatus.APPLIED, JobState.SCHEDULED)
    assert job_summary(observe(), 1) == JobSummary(JobState.SCHEDULED, 1, 0, T0 + 10 * SECOND)
    assert column(observe(), 1, "unroutable_since") == (T0,)


def test_clock_goes_on_from_the_first_release(store: Store, observe: Observe) -> None:
    store.enqueue([new_job(1)])
    hand_back(store, at=T0)
    hand_back(store, at=T0 + MINUTE)
    assert column(observe(), 1, "unroutable_since") == (T0,)


def test_leased_job_carries_since_when_it_is_unroutable(store: Store) -> None:
    store.enqueue([new_job(1)])
    hand_back(store, at=T0)
    (job,) = store.claim(claim_request(), now=T0 + MINUTE).jobs
    assert job.unroutable_since == T0


@pytest.mark.parametrize("why", UnroutableReason)
def test_job_that_nobody_knows_is_quarantined_when_the_grace_is_over(
    store: Store, observe: Observe, why: UnroutableReason
) -> None:
    store.enqueue([new_job(1)])
    hand_back(store, at=T0, why=why)
    hand_back(store, at=OVER - SECOND, why=why)
    assert job_summary(observe(), 1).state == JobState.SCHEDULED
    row = hand_back(store, at=OVER + 10 * SECOND, why=why)
    assert row.state == JobState.QUARANTINED
    assert job_summary(observe(), 1) == JobSummary(
        JobState.QUARANTINED, 3, 0, OVER + 9 * SECOND, Cause.UNROUTABLE
    )
    assert history(observe(), 1)[-1] == OutcomeSummary(
        OutcomeKind.UNROUTABLE, JobState.QUARANTINED, Cause.UNROUTABLE, 3, 1
    )
    assert column(observe(), 1, "terminal_at") == (OVER + 10 * SECOND,)


def test_grace_is_over_at_its_very_instant(store: Store) -> None:
    store.enqueue([new_job(1)])
    hand_back(store, at=T0)
    assert hand_back(store, at=OVER).state == JobState.QUARANTINED


def test_live_pump_that_knows_the_type_keeps_the_job_waiting(
    store: Store, observe: Observe
) -> None:
    store.enqueue([new_job(1)])
    hand_back(store, at=T0)
    store.register(pump_info(OTHER_PUMP), now=OVER)
    assert hand_back(store, at=OVER).state == JobState.SCHEDULED
    assert job_summary(observe(), 1) == JobSummary(JobState.SCHEDULED, 2, 0, T0 + 10 * SECOND)


@pytest.mark.parametrize("key", [None, "key"])
@pytest.mark.parametrize("why", [UnroutableReason.UNKNOWN_TYPE, UnroutableReason.NEWER_VERSION])
def test_pump_leaves_a_job_type_to_another_that_knows_it(
    store: Store, observe: Observe, why: UnroutableReason, key: str | None
) -> None:
    store.register(pump_info(wire_names=(("shop.other", 1),)), now=T0)
    store.register(pump_info(OTHER_PUMP, wire_names=(("shop.pack", 2),)), now=T0)
    store.enqueue([new_job(1, payload_version=2, limit_key=key)])
    hand_back(store, at=T0 + SECOND, why=why)
    assert job_summary(observe(), 1) == JobSummary(JobState.SCHEDULED, 1, 0, T0), (
        "it keeps its place"
    )
    now = T0 + 2 * SECOND
    others = [new_job(2, wire_name="shop.other", limit_key=key), new_job(3, limit_key=key)]
    store.enqueue([*others, new_job(4, payload_version=2, limit_key=key)])
    assert {job.job_id for job in store.claim(claim_request(), now=now).jobs} == {uid(2), uid(3)}
    theirs = store.claim(claim_request(pump_id=OTHER_PUMP, limit=1), now=now).jobs
    assert [job.job_id for job in theirs] == [uid(1)]
    assert not store.claim(claim_request(), now=T0 + MINUTE).jobs
    (again,) = store.claim(claim_request(), now=T0 + MINUTE + SECOND).jobs
    assert again.job_id == uid(4)


@pytest.mark.parametrize("why", UnroutableReason)
def test_pump_that_should_know_a_type_lets_its_job_rest(
    store: Store, observe: Observe, why: UnroutableReason
) -> None:
    store.register(pump_info(), now=T0)
    store.register(pump_info(OTHER_PUMP), now=T0)
    store.enqueue([new_job(1), new_job(2)])
    (job, _) = store.claim(claim_request(), now=T0).jobs
    store.report([unroutable(job, why=why)], now=T0)
    assert job_summary(observe(), job.job_id.int).due_at == T0 + 10 * SECOND


def test_arguments_that_do_not_bind_are_hopeless_though_a_pump_knows_the_type(store: Store) -> None:
    store.enqueue([new_job(1)])
    store.register(pump_info(OTHER_PUMP), now=OVER)
    hand_back(store, at=T0, why=UnroutableReason.ARGUMENTS)
    assert hand_back(store, at=OVER, why=UnroutableReason.ARGUMENTS).state == JobState.QUARANTINED


@pytest.mark.parametrize(
    ("pump", "known"),
    [
        (pump_info(wire_names=(("shop.pack", 2),)), True),
        (pump_info(wire_names=(("shop.other", 1), ("shop.pack", 3))), True),
        (pump_info(wire_names=(("shop.pack", 1),)), False),
        (pump_info(wire_names=(("shop.other", 2),)), False),
        (pump_info(wire_names=()), False),
        (pump_info(queues=("mail", "default"), wire_names=(("shop.pack", 2),)), True),
        (pump_info(queues=("mail",), wire_names=(("shop.pack", 2),)), False),
    ],
)
def test_pump_knows_a_job_by_its_queue_its_type_and_its_version(
    store: Store, pump: PumpInfo, *, known: bool
) -> None:
    store.enqueue([new_job(1, payload_version=2)])
    hand_back(store, at=T0)
    store.register(replace(pump, id=OTHER_PUMP), now=OVER)
    expected = JobState.SCHEDULED if known else JobState.QUARANTINED
    assert hand_back(store, at=OVER, why=UnroutableReason.NEWER_VERSION).state == expected


def test_pump_that_was_not_seen_for_its_lease_is_no_hope(store: Store) -> None:
    store.enqueue([new_job(1)])
    hand_back(store, at=T0)
    store.register(pump_info(), now=OVER - MINUTE)
    assert hand_back(store, at=OVER).state == JobState.QUARANTINED


def test_heartbeat_makes_a_pump_a_hope_again(store: Store) -> None:
    store.enqueue([new_job(1)])
    hand_back(store, at=T0)
    store.register(pump_info(), now=OVER - HOUR)
    store.heartbeat(heartbeat_request(), now=OVER - MINUTE + SECOND)
    assert hand_back(store, at=OVER).state == JobState.SCHEDULED


def test_pump_that_retired_is_no_hope(store: Store) -> None:
    store.enqueue([new_job(1)])
    hand_back(store, at=T0)
    store.register(pump_info(), now=OVER)
    store.retire(pump_id=PUMP, problem="", now=OVER)
    assert hand_back(store, at=OVER).state == JobState.QUARANTINED


@pytest.mark.parametrize("make", [failed, snoozed, released])
def test_job_function_that_ran_stops_the_clock(
    store: Store, observe: Observe, make: Callable[..., Outcome]
) -> None:
    store.enqueue([new_job(1)])
    hand_back(store, at=T0)
    (job,) = store.claim(claim_request(), now=OVER).jobs
    store.report([make(job, at=OVER) if make is released else make(job, due_at=OVER)], now=OVER)
    assert column(observe(), 1, "unroutable_since") == (None,)
    assert hand_back(store, at=OVER).state == JobState.SCHEDULED


def test_attempt_whose_lease_expired_stops_the_clock(store: Store, observe: Observe) -> None:
    store.enqueue([new_job(1)])
    hand_back(store, at=T0)
    store.claim(claim_request(), now=T0 + MINUTE)
    store.expire_dead_pump_leases(pumps=[PUMP], now=T0 + MINUTE)
    assert column(observe(), 1, "unroutable_since") == (None,)


def test_recovered_attempt_leaves_the_clock_alone(store: Store, observe: Observe) -> None:
    store.enqueue([new_job(1)])
    hand_back(store, at=T0)
    store.claim(claim_request(), now=T0 + MINUTE)
    store.release_unknown_leases(pump_id=PUMP, held=[], now=T0 + MINUTE)
    assert column(observe(), 1, "unroutable_since") == (T0,)


def test_requeue_stops_the_clock(store: Store, observe: Observe) -> None:
    store.enqueue([new_job(1)])
    hand_back(store, at=T0)
    hand_back(store, at=OVER)
    store.requeue([uid(1)], actor=ACTOR, now=OVER)
    assert column(observe(), 1, "unroutable_since") == (None,)
    assert hand_back(store, at=OVER).state == JobState.SCHEDULED


def test_requested_cancellation_wins_over_a_quarantine(store: Store, observe: Observe) -> None:
    store.enqueue([new_job(1)])
    hand_back(store, at=T0)
    (job,) = store.claim(claim_request(), now=OVER).jobs
    store.cancel([uid(1)], actor=ACTOR, now=OVER)
    store.report([unroutable(job, at=OVER)], now=OVER)
    assert job_summary(observe(), 1).cause == Cause.OPERATOR


def test_undecodable_payload_is_quarantined_at_once(store: Store, observe: Observe) -> None:
    store.enqueue([new_job(1)])
    (job,) = store.claim(claim_request(), now=T0).jobs
    store.report([undecodable(job)], now=T0)
    assert job_summary(observe(), 1) == JobSummary(
        JobState.QUARANTINED, 1, 0, T0, Cause.UNDECODABLE
    )
