from collections.abc import Callable

import pytest
from msgspec.structs import replace

from backwave_django.core.contract import Store
from backwave_django.core.lifecycle.leases import (
    PUMP_DIED_MESSAGE,
    PUMP_FINISHING_MESSAGE,
    HeartbeatRequest,
    LeaseRenewal,
    Progress,
    PumpHealth,
    PumpStatus,
    RenewalStatus,
)
from tests.conformance.subjects import Subject
from tests.conformance.summaries import lease_expiry_times
from tests.support.builders import (
    ACTOR,
    HOUR,
    MINUTE,
    OTHER_PUMP,
    PUMP,
    SECOND,
    T0,
    claim_request,
    heartbeat_request,
    new_job,
    pump_info,
    succeeded,
    uid,
)
from tests.support.memory_store import Snapshot

Observe = Callable[[], Snapshot]
RENEWED, LOST, BUSY = RenewalStatus.RENEWED, RenewalStatus.LOST, RenewalStatus.BUSY


def test_heartbeat_renews_every_listed_lease(store: Store, observe: Observe) -> None:
    store.enqueue([new_job(1), new_job(2)])
    first, second = store.claim(claim_request(), now=T0).jobs
    answer = store.heartbeat(
        heartbeat_request(second.lease_id, first.lease_id), now=T0 + 20 * SECOND
    )
    assert answer.renewals == (
        LeaseRenewal(second.lease_id, RENEWED),
        LeaseRenewal(first.lease_id, RENEWED),
    )
    ends_at = T0 + 80 * SECOND
    assert lease_expiry_times(observe()) == {uid(1): ends_at, uid(2): ends_at}


def test_expired_lease_that_nobody_took_is_renewed(store: Store, observe: Observe) -> None:
    store.enqueue([new_job(1)])
    (job,) = store.claim(claim_request(), now=T0).jobs
    answer = store.heartbeat(heartbeat_request(job.lease_id), now=T0 + HOUR)
    assert answer.renewals == (LeaseRenewal(job.lease_id, RENEWED),)
    assert lease_expiry_times(observe()) == {uid(1): T0 + HOUR + MINUTE}


def test_lease_that_is_gone_is_lost(store: Store) -> None:
    store.enqueue([new_job(1)])
    (job,) = store.claim(claim_request(), now=T0).jobs
    store.report([succeeded(job)], now=T0)
    answer = store.heartbeat(heartbeat_request(job.lease_id, uid(404)), now=T0)
    assert answer.renewals == (LeaseRenewal(job.lease_id, LOST), LeaseRenewal(uid(404), LOST))


def test_lease_of_another_pump_is_lost_and_left_alone(store: Store, observe: Observe) -> None:
    store.enqueue([new_job(1)])
    (job,) = store.claim(claim_request(pump_id=OTHER_PUMP), now=T0).jobs
    answer = store.heartbeat(heartbeat_request(job.lease_id), now=T0 + SECOND)
    assert (answer.renewals, answer.unlisted) == ((LeaseRenewal(job.lease_id, LOST),), ())
    assert lease_expiry_times(observe()) == {uid(1): T0 + MINUTE}


@pytest.mark.row_locks
def test_lease_whose_row_another_transaction_holds_is_busy(subject: Subject) -> None:
    store = subject.store
    store.enqueue([new_job(1), new_job(2)])
    first, second = store.claim(claim_request(), now=T0).jobs
    with subject.hold_lease(uid(1)):
        answer = store.heartbeat(
            heartbeat_request(first.lease_id, second.lease_id), now=T0 + SECOND
        )
    assert [renewal.health for renewal in answer.renewals] == [BUSY, RENEWED]
    assert lease_expiry_times(subject.observe()) == {
        uid(1): T0 + MINUTE,
        uid(2): T0 + SECOND + MINUTE,
    }


@pytest.mark.row_locks
def test_held_job_row_does_not_keep_its_lease_from_being_renewed(subject: Subject) -> None:
    subject.store.enqueue([new_job(1)])
    (job,) = subject.store.claim(claim_request(), now=T0).jobs
    with subject.hold_job(uid(1)):
        answer = subject.store.heartbeat(heartbeat_request(job.lease_id), now=T0)
    assert answer.renewals == (LeaseRenewal(job.lease_id, RENEWED),)


def test_requested_cancellation_is_reported(store: Store) -> None:
    store.enqueue([new_job(1), new_job(2)])
    first, second = store.claim(claim_request(), now=T0).jobs
    store.cancel([uid(1)], actor=ACTOR, now=T0)
    answer = store.heartbeat(heartbeat_request(first.lease_id, second.lease_id), now=T0)
    assert answer.renewals == (
        LeaseRenewal(first.lease_id, RENEWED, cancel_requested=True),
        LeaseRenewal(second.lease_id, RENEWED),
    )


def test_leases_that_the_pump_did_not_list_are_named(store: Store, observe: Observe) -> None:
    store.enqueue([new_job(1), new_job(2), new_job(3)])
    first, second, third = store.claim(claim_request(), now=T0).jobs
    answer = store.heartbeat(heartbeat_request(second.lease_id), now=T0 + SECOND)
    assert set(answer.unlisted) == {first.lease_id, third.lease_id}
    assert lease_expiry_times(observe())[uid(1)] == T0 + MINUTE


def test_registered_pump_is_seen(store: Store, observe: Observe) -> None:
    wire_names, settings = (("x", 1), ("y", 12)), {"TIMEOUT": "5 min"}
    info = pump_info(queues=("a", "b"), wire_names=wire_names, settings=settings)
    store.register(info, now=T0)
    assert observe().pumps == {
        PUMP: {
            "info": info,
            "health": PumpHealth.HEALTHY,
            "problem": "",
            "executing": 0,
            "abandoned": 0,
            "succeeded": 0,
            "failed": 0,
            "memory_bytes": 0,
            "drain_requested": False,
            "seen_at": T0,
            "stopped_at": None,
        }
    }


def test_heartbeat_carries_the_status_of_the_pump(store: Store, observe: Observe) -> None:
    store.register(pump_info(), now=T0)
    status = PumpStatus(
        health=PumpHealth.DEGRADED,
        executing=3,
        abandoned=1,
        succeeded=2**40,
        failed=7,
        memory_bytes=2**33,
        problem="lost its connection",
    )
    answer = store.heartbeat(heartbeat_request(status=status), now=T0 + SECOND)
    assert (answer.registered, answer.drain_requested) == (True, False)
    assert observe().pumps[PUMP] == {
        "info": pump_info(),
        "health": PumpHealth.DEGRADED,
        "problem": "lost its connection",
        "executing": 3,
        "abandoned": 1,
        "succeeded": 2**40,
        "failed": 7,
        "memory_bytes": 2**33,
        "drain_requested": False,
        "seen_at": T0 + SECOND,
        "stopped_at": None,
    }


def test_pump_without_a_row_is_told_to_register(store: Store, observe: Observe) -> None:
    answer = store.heartbeat(heartbeat_request(), now=T0)
    assert (answer.registered, answer.drain_requested, observe().pumps) == (False, False, {})


def test_requested_drain_is_reported_and_outlives_another_registration(store: Store) -> None:
    store.register(pump_info(), now=T0)
    assert store.request_drain(PUMP, actor=ACTOR, now=T0)
    assert store.heartbeat(heartbeat_request(), now=T0).drain_requested
    store.register(pump_info(), now=T0 + SECOND)
    assert store.heartbeat(heartbeat_request(), now=T0 + SECOND).drain_requested


def test_drain_of_one_pump_leaves_the_others(store: Store) -> None:
    for pump in (PUMP, OTHER_PUMP):
        store.register(pump_info(pump), now=T0)
    store.request_drain(OTHER_PUMP, actor=ACTOR, now=T0)
    assert not store.heartbeat(heartbeat_request(), now=T0).drain_requested


def test_progress_is_kept_with_the_lease(store: Store, observe: Observe) -> None:
    store.enqueue([new_job(1), new_job(2)])
    first, second = store.claim(claim_request(), now=T0).jobs
    progress = (
        Progress(lease_id=first.lease_id, done=3, total=None),
        Progress(lease_id=second.lease_id, done=9, total=12, message="half-way ☃"),
    )
    store.heartbeat(heartbeat_request(first.lease_id, second.lease_id, progress=progress), now=T0)
    told = {job_id: lease["progress"] for job_id, lease in observe().leases.items()}
    assert told == {uid(1): (3, None, ""), uid(2): (9, 12, "half-way ☃")}


def test_progress_of_a_lost_lease_is_dropped(store: Store, observe: Observe) -> None:
    store.enqueue([new_job(1)])
    (job,) = store.claim(claim_request(pump_id=OTHER_PUMP), now=T0).jobs
    progress = tuple(
        Progress(lease_id=lease_id, done=1, total=2) for lease_id in (job.lease_id, uid(404))
    )
    store.heartbeat(heartbeat_request(job.lease_id, uid(404), progress=progress), now=T0)
    assert observe().leases[uid(1)]["progress"] is None


def test_progress_of_a_lease_that_was_not_listed_is_dropped(store: Store, observe: Observe) -> None:
    store.enqueue([new_job(1)])
    (job,) = store.claim(claim_request(), now=T0).jobs
    progress = (Progress(lease_id=job.lease_id, done=1, total=2),)
    store.heartbeat(heartbeat_request(progress=progress), now=T0)
    assert observe().leases[uid(1)]["progress"] is None


def test_beat_that_does_not_renew_only_exchanges_news(store: Store, observe: Observe) -> None:
    store.register(pump_info(PUMP), now=T0)
    store.enqueue([new_job(1), new_job(2), new_job(3)])
    first, second, _unlisted = store.claim(claim_request(), now=T0).jobs
    store.cancel([uid(2)], actor=ACTOR, now=T0)
    before, leases = observe(), (first.lease_id, second.lease_id, uid(404))
    answer = store.heartbeat(heartbeat_request(*leases, renews=False), now=T0 + SECOND)
    assert answer.renewals == tuple(LeaseRenewal(e, BUSY, e == second.lease_id) for e in leases)
    assert (answer.unlisted, observe()) == ((), before)
    progress = (Progress(lease_id=first.lease_id, done=3, total=None),)
    assert store.heartbeat(
        heartbeat_request(*leases, progress=progress, renews=False), now=T0 + SECOND
    ).stored
    assert observe().leases[uid(1)]["progress"] == (3, None, "")
    assert lease_expiry_times(observe()) == lease_expiry_times(before)


def test_progress_of_an_outcome_stays_with_the_job(store: Store, observe: Observe) -> None:
    store.enqueue([new_job(1), new_job(2)])
    first, second = store.claim(claim_request(), now=T0).jobs
    last = Progress(lease_id=first.lease_id, done=7, total=7).encode()
    store.report([succeeded(first)._replace(progress=last), succeeded(second)], now=T0)
    assert [observe().jobs[uid(number)]["progress"] for number in (1, 2)] == ['[7, 7, ""]', None]


def test_progress_outlasts_a_lost_attempt_and_a_silent_one(store: Store, observe: Observe) -> None:
    store.enqueue([new_job(1)])
    (lost,) = store.claim(claim_request(), now=T0).jobs
    progress = (Progress(lease_id=lost.lease_id, done=30, total=100),)
    store.heartbeat(heartbeat_request(lost.lease_id, progress=progress), now=T0)
    store.expire_leases(limit=1, now=T0 + 60 * MINUTE)
    (silent,) = store.claim(claim_request(), now=T0 + 120 * MINUTE).jobs
    store.report([succeeded(silent)], now=T0 + 120 * MINUTE)
    assert silent.progress == observe().jobs[uid(1)]["progress"] == '[30, 100, ""]'


def test_retired_pump_keeps_its_final_counts(store: Store, observe: Observe) -> None:
    store.register(pump_info(PUMP), now=T0)
    status = PumpStatus(executing=1, succeeded=137, failed=2)
    store.retire(pump_id=PUMP, problem="", status=status, now=T0)
    store.retire(pump_id=PUMP, problem=PUMP_DIED_MESSAGE, now=T0 + SECOND)
    row = observe().pumps[PUMP]
    assert (row["executing"], row["succeeded"], row["failed"]) == (1, 137, 2)


def test_retired_pump_records_why(store: Store, observe: Observe) -> None:
    for pump in (PUMP, OTHER_PUMP):
        store.register(pump_info(pump), now=T0)
    store.retire(pump_id=PUMP, problem="", now=T0 + SECOND)
    store.retire(pump_id=OTHER_PUMP, problem="a broken invariant", now=T0 + MINUTE)
    store.retire(pump_id=uid(404), problem="", now=T0)
    gone = {
        pump_id: (row["health"], row["problem"], row["stopped_at"])
        for pump_id, row in observe().pumps.items()
    }
    assert gone == {
        PUMP: (PumpHealth.STOPPED, "", T0 + SECOND),
        OTHER_PUMP: (PumpHealth.HALTED, "a broken invariant", T0 + MINUTE),
    }


@pytest.mark.parametrize(
    ("health", "problem", "after"),
    [
        (PumpHealth.DRAINING, "", PumpHealth.STOPPED),
        (PumpHealth.DRAINING, PUMP_FINISHING_MESSAGE, PumpHealth.HALTED),
        (PumpHealth.HEALTHY, "", PumpHealth.HALTED),
    ],
)
def test_pump_that_dies_while_it_shuts_down_has_stopped(store, observe, health, problem, after):
    store.register(pump_info(), now=T0)
    status = PumpStatus(health=health, problem=problem)
    last = HeartbeatRequest(pump_id=PUMP, leases=(), lease_duration=MINUTE, status=status)
    store.heartbeat(last, now=T0)
    store.retire(pump_id=PUMP, problem=PUMP_DIED_MESSAGE, now=T0 + SECOND)
    assert observe().pumps[PUMP]["health"] == after


def test_peers_are_the_healthy_pumps_of_the_same_queues(store: Store) -> None:
    store.register(pump_info(uid(1)), now=T0 - 5 * MINUTE)
    store.register(replace(pump_info(uid(2)), queues=("other",)), now=T0)
    for pump in (PUMP, uid(3), uid(4), uid(5)):
        store.register(pump_info(pump), now=T0)
    store.retire(pump_id=uid(3), problem="", now=T0)
    assert (
        store.heartbeat(
            HeartbeatRequest(pump_id=PUMP, leases=(), lease_duration=MINUTE), now=T0
        ).peers
        == 2
    )


def test_retired_pump_keeps_its_leases(store: Store, observe: Observe) -> None:
    store.register(pump_info(), now=T0)
    store.enqueue([new_job(1)])
    store.claim(claim_request(), now=T0)
    store.retire(pump_id=PUMP, problem="", now=T0)
    assert lease_expiry_times(observe()) == {uid(1): T0 + MINUTE}
