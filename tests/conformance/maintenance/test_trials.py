import pytest

from backwave_django.core.lifecycle.trials import TrialRequest, TrialStage
from backwave_django.core.limits.holds import HoldRequest
from tests.conformance.summaries import job_summary
from tests.support.builders import (
    ACTOR,
    HOUR,
    MINUTE,
    PUMP,
    SECOND,
    T0,
    claim_request,
    new_job,
    pump_info,
    snoozed,
    uid,
)

OTHER = uid(999)
RUNNING, ALONE = TrialStage.RUNNING, TrialStage.RUNNING_ALONE


def claim(store, pump=PUMP, *, now=T0, **options):
    jobs = store.claim(claim_request(pump_id=pump, **options), now=now).jobs
    return tuple(job.lease_id for job in jobs)


def start(store, pump=PUMP, *, now=T0, lease_duration=MINUTE, **fields):
    request = TrialRequest(pump_id=pump, lease_duration=lease_duration, **fields)
    return store.start_trials(request, now=now)


def test_only_the_suspects_that_have_started_are_lost(store):
    store.enqueue([new_job(1), new_job(2)])
    leases = claim(store)
    assert start(store, waiting=leases, starting=leases[:1]).started == leases[:1]
    start(store, waiting=leases)
    assert store.expire_leases(limit=10, now=T0 + MINUTE).count == 2
    again = store.claim(claim_request(), now=T0 + MINUTE).jobs
    assert [(job.lost, job.interrupted, job.due_at) for job in again] == [(1, 0, T0), (0, 0, T0)]
    assert start(store, starting=leases).started == ()


def test_start_renews_the_lease(store):
    store.enqueue([new_job(1)])
    result = start(store, starting=claim(store), now=T0 + SECOND)
    assert result.expires_at == T0 + SECOND + MINUTE
    assert store.expire_leases(limit=10, now=T0 + MINUTE).count == 0


@pytest.mark.parametrize(
    ("first", "second", "other_pump", "is_blocked"),
    [
        (RUNNING, RUNNING, {}, False),
        (RUNNING, ALONE, {}, True),
        (ALONE, RUNNING, {}, True),
        (ALONE, ALONE, {}, True),
        (ALONE, ALONE, {"hostname": "elsewhere"}, False),
        (ALONE, ALONE, {"pid_namespace": "sidecar"}, False),
    ],
)
def test_lone_trial_excludes_the_others_of_its_container(
    store, first, second, other_pump, is_blocked
):
    store.register(pump_info(), now=T0)
    store.register(pump_info(OTHER, **other_pump), now=T0)
    store.enqueue([new_job(1), new_job(2)])
    start(store, OTHER, starting=claim(store, OTHER, limit=1), stage=first, lease_duration=2 * HOUR)
    own = claim(store)
    result = start(store, starting=own, stage=second, now=T0 + SECOND)
    assert (result.started, result.blocked_since) == (((), T0) if is_blocked else (own, None))
    assert start(store, starting=own, stage=second, now=T0 + HOUR).started == own


def test_suspect_is_refused_if_it_could_not_be_claimed_any_more(store):
    options = [{}, {}, {"deadline": T0 + SECOND}, {"wire_name": "shop.ship"}, {"queue": "bulk"}]
    store.enqueue([new_job(number, **each) for number, each in enumerate(options, start=1)])
    leases = claim(store, queues=("default", "bulk"))
    store.cancel([uid(2)], actor=ACTOR, now=T0)
    store.pause_job_type("shop.ship", until=None, actor=ACTOR, now=T0)
    store.pause("bulk", until=None, actor=ACTOR, now=T0)
    result = start(store, starting=leases, now=T0 + SECOND)
    assert (result.started, result.refused, len(leases)) == (leases[:1], leases[1:], 5)
    assert start(store, starting=leases[1:], now=T0 + SECOND).refused == leases[1:]


@pytest.mark.parametrize(("is_other_waiting", "losses"), [(True, 6), (False, 10)])
def test_job_ends_sooner_if_no_other_was_running(store, observe, is_other_waiting, losses):
    store.enqueue([new_job(1, priority=1), new_job(2)])
    for day in range(losses):
        now = T0 + day * 24 * HOUR
        suspect, other = claim(store, now=now)
        start(store, waiting=(other,) * is_other_waiting, starting=(suspect,), stage=ALONE, now=now)
        store.expire_dead_pump_leases(pumps=[PUMP], now=now)
    assert job_summary(observe(), 1).cause == "lapsed"
    assert "memory_limit" in str(observe().outcomes[uid(1)][-1])


def test_suspect_is_refused_while_its_key_is_on_hold(store):
    store.enqueue([new_job(1, limit_key="vendor"), new_job(2, limit_key="vendor")])
    first, second = store.claim(claim_request(), now=T0).jobs
    store.report([snoozed(first, due_at=T0 + HOUR, holds=(HoldRequest("vendor", SECOND),))], now=T0)
    leases = (second.lease_id,)
    assert start(store, starting=leases).refused == leases
    assert start(store, starting=leases, now=T0 + SECOND).started == leases


def test_suspect_is_refused_beside_another_job_while_its_key_reopens(store):
    store.enqueue([new_job(number, limit_key="vendor") for number in (1, 2, 3)])
    first, second, _third = store.claim(claim_request(), now=T0).jobs
    holds = (HoldRequest("vendor", SECOND, is_outage=True),)
    store.report([snoozed(first, due_at=T0 + HOUR, holds=holds)], now=T0)
    leases = (second.lease_id,)
    assert start(store, starting=leases, now=T0 + SECOND).refused == leases


@pytest.mark.parametrize("key", ["tenant:7", "tenant:*", "queue:default"])
def test_suspect_is_refused_under_a_limit_that_was_lowered(store, key):
    store.enqueue([new_job(1, limit_key="tenant:7"), new_job(2, limit_key="tenant:7")])
    leases = claim(store)
    for number, started in enumerate([0, 0, 2]):
        store.set_limit(key, number=number, actor=ACTOR, now=T0)
        assert len(start(store, starting=leases).started) == started


def test_suspect_is_refused_once_its_window_has_closed(store):
    store.enqueue([new_job(1)])
    leases, later = claim(store), f"{T0 + HOUR:%H:%M}-{T0 + 2 * HOUR:%H:%M} UTC"
    store.set_window("default", later, actor=ACTOR, now=T0)
    assert start(store, starting=leases).refused == leases
    store.set_window("default", None, actor=ACTOR, now=T0)
    assert start(store, starting=leases, windows={"default": later}).refused == leases
    store.set_window("default", "always", actor=ACTOR, now=T0)
    assert start(store, starting=leases, windows={"default": later}).started == leases
