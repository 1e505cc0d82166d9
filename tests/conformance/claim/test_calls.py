"""Calls: a claim merges the jobs of a batch, and leases the followers of each leader."""

import json

import pytest

from backwave_django.core.lifecycle.batches import MAX_CALL_BYTES
from backwave_django.core.lifecycle.items import FailedItems, ItemRecord
from backwave_django.core.lifecycle.job import Debounce, EdgeMode, IfDuplicate
from backwave_django.core.lifecycle.outcomes import ReportStatus
from backwave_django.core.limits.keys import LimitSpec
from tests.conformance.summaries import numbers
from tests.support.builders import (
    ACTOR,
    HOUR,
    MINUTE,
    OTHER_PUMP,
    SECOND,
    T0,
    claim_request,
    failed,
    gave_up,
    make_declared_limits,
    new_job,
    released,
    succeeded,
    uid,
)


def item(number, key="0:a", **options):
    return new_job(number, **{"batch_key": key, "batch_items": 1, **options})


def items(last, key="0:a", *, first=1, **options):
    return [item(number, key, **options) for number in range(first, last + 1)]


def claim(store, *, now=T0, size=3, **options):
    request = claim_request(**{"batch_sizes": {"shop.pack": size}, "max_followers": 99, **options})
    return store.claim(request, now=now)


def calls_of(result):
    return [numbers(leader.jobs) for leader in result.jobs]


@pytest.mark.parametrize(
    ("limit", "calls"),
    [(1, [(1, 2, 3)]), (2, [(1, 2, 3)]), (4, [(1, 2, 3), (4, 5, 6)])],
)
def test_claimed_jobs_are_merged_and_their_calls_filled(store, observe, limit, calls):
    store.enqueue(items(7))
    result = claim(store, limit=limit)
    assert calls_of(result) == calls
    leases = {job.lease_id for leader in result.jobs for job in leader.jobs}
    assert len(leases) == len(observe().leases) == 3 * len(calls)


def test_overwritten_job_waits_for_its_batch_too(store):
    debounce = Debounce(HOUR, max_wait=MINUTE)
    options = {"unique_key": "k", "if_duplicate": IfDuplicate.WAIT, "debounce": debounce}
    (first,) = store.enqueue([item(1, "1000:a", due_at=None, **options)])
    store.enqueue([item(2, "1000:a", due_at=None, **options)])
    assert calls_of(claim(store, now=first.created_at + MINUTE)) == []
    assert calls_of(claim(store, now=first.created_at + MINUTE + SECOND)) == [(1,)]


def test_one_claim_fills_the_calls_of_several_keys(store):
    store.enqueue([item(number, f"0:k{number % 2}") for number in range(1, 9)])
    assert calls_of(claim(store, limit=2)) == [(1, 3, 5), (2, 4, 6)]


@pytest.mark.parametrize(
    "options",
    [
        {"key": "0:b"},
        {"key": None},
        {"queue": "other"},
        {"priority": -1},
        {"limit_key": "k"},
        {"due_at": T0 + SECOND},
        {"deadline": T0},
    ],
    ids=lambda options: next(iter(options)),
)
def test_job_that_differs_or_cannot_start_does_not_follow(store, options):
    store.enqueue([item(1), item(2, **options), item(3)])
    assert calls_of(claim(store, limit=1)) == [(1, 3)]


def test_items_are_counted_and_no_job_is_overtaken(store):
    store.enqueue([item(1), item(2, batch_items=2), item(3, batch_items=3), item(4)])
    assert calls_of(claim(store, size=5, limit=1)) == [(1, 2)]


def test_followers_of_a_claim_are_capped(store):
    store.enqueue([item(number, f"0:k{number % 2}") for number in range(1, 9)])
    assert calls_of(claim(store, limit=2, max_followers=3)) == [(1, 3, 5), (2, 4)]


def test_pump_that_knows_no_batch_runs_the_jobs_alone(store):
    store.enqueue(items(2))
    assert calls_of(store.claim(claim_request(), now=T0)) == [(1,), (2,)]


def test_claim_passes_over_batches_for_other_jobs(store):
    store.enqueue([*items(3), new_job(4, wire_name="shop.mail")])
    assert calls_of(claim(store, limit=1, passed_over=("shop.pack",))) == [(4,)]
    assert calls_of(claim(store)) == [(1, 2, 3)]


def test_job_in_its_wait_follows_but_one_that_backs_off_does_not(store):
    store.enqueue([item(1, "60000:a"), item(2, "60000:a", due_at=T0 + HOUR)])
    assert calls_of(claim(store)) == []
    store.enqueue([item(3, "60000:a", due_at=T0 + MINUTE)])
    (leader,) = claim(store, now=T0 + MINUTE).jobs
    assert numbers(leader.jobs) == (1, 3)
    first, third = leader.jobs
    retries = [failed(first, due_at=T0 + MINUTE), failed(third, due_at=T0 + MINUTE + SECOND)]
    store.report(retries, now=T0 + MINUTE)
    assert calls_of(claim(store, now=T0 + MINUTE)) == [(1,)]


@pytest.mark.parametrize("options", [{}, {"limit_key": "k"}, {"share": "s", "limit_key": "k"}])
def test_claim_that_finds_nothing_may_end_the_waits(store, options):
    store.enqueue([*items(2, "60000:a", **options), item(3, "60000:a", due_at=T0 + SECOND)])
    assert not claim(store, ends_batch_waits=True).exhausted
    assert calls_of(claim(store, ends_batch_waits=True)) == [(1, 2)]
    assert claim(store, ends_batch_waits=True).exhausted


@pytest.mark.parametrize("key", ["queue:default", "k"])
def test_limit_counts_calls(store, key):
    store.set_limit(key, number=2, actor=ACTOR, now=T0)
    store.enqueue(items(12, limit_key="k"))
    calls = [call for _ in range(4) for call in calls_of(claim(store))]
    assert calls == [(1, 2, 3), (4, 5, 6)]
    assert calls_of(claim(store, pump_id=OTHER_PUMP)) == []


def test_declared_limit_has_its_slot_back_when_the_call_ends(store):
    declared = make_declared_limits({"k": LimitSpec(1)})
    store.enqueue(items(5, limit_key="k"))
    (leader,) = claim(store, declared=declared).jobs
    assert calls_of(claim(store, declared=declared)) == []
    store.report([succeeded(job) for job in leader.jobs], now=T0)
    assert calls_of(claim(store, declared=declared)) == [(4, 5)]


def test_outcome_gives_a_job_the_size_of_its_next_call(store):
    store.enqueue(items(5))
    (leader,) = claim(store, size=5).jobs
    keys = ["0:a:1", *["0:a:2"] * 4]
    outcomes = [released(job, batch_key=key) for job, key in zip(leader.jobs, keys, strict=True)]
    store.report(outcomes, now=T0)
    assert calls_of(claim(store, size=5)) == [(1,), (2, 3), (4, 5)]


def test_each_job_has_its_own_fence(store, subject):
    store.enqueue(items(3))
    (leader,) = claim(store).jobs
    subject.lose_lease(uid(2))
    rows = store.report([succeeded(job) for job in leader.jobs], now=T0).rows
    assert [row.verdict is ReportStatus.APPLIED for row in rows] == [True, False, True]


@pytest.mark.row_locks
def test_locked_job_is_skipped_and_the_call_is_still_full(store, subject):
    store.enqueue(items(5))
    with subject.hold_job(uid(2)):
        assert calls_of(claim(store, limit=1)) == [(1, 3, 4)]
    assert calls_of(claim(store)) == [(2, 5)]


AFTER_FIRST = {"parents": ((uid(1), EdgeMode.ON_SUCCESS),)}
IN_LINE = {"unique_key": "k", "if_duplicate": IfDuplicate.WAIT}


@pytest.mark.parametrize(
    ("options", "wait"),
    [
        (AFTER_FIRST, SECOND),
        (AFTER_FIRST | {"deadline": T0 + HOUR}, SECOND),
        (AFTER_FIRST | {"deadline": T0 + MINUTE + SECOND}, 0 * SECOND),
        (IN_LINE, 0 * SECOND),
    ],
    ids=["plain", "late deadline", "near deadline", "line"],
)
def test_dependent_waits_for_its_batch_once_its_parent_has_ended(store, options, wait):
    store.enqueue([new_job(1, **IN_LINE)])
    store.enqueue([item(2, "1000:a", **options)])
    ended_at = T0 + MINUTE
    (parent,) = claim(store, now=ended_at).jobs
    store.report([succeeded(parent)], now=ended_at)
    if wait:
        assert calls_of(claim(store, now=ended_at + wait / 2)) == []
    assert calls_of(claim(store, now=ended_at + wait)) == [(2,)]


def test_size_of_a_call_counts_bytes(store):
    payload = json.dumps({"args": [["€" * 80_000]], "kwargs": {}}, ensure_ascii=False)
    store.enqueue(items(20, payload=payload))
    (leader,) = claim(store, limit=1, size=20).jobs
    assert len(leader.jobs) == MAX_CALL_BYTES // len(payload.encode()) == 17


def test_record_of_items_lasts_until_a_success_and_a_requeue_revives_them(store, observe):
    gone = FailedItems((1,), "GiveUp", "no such device ✗", "f00d", has_given_up=True)
    record = ItemRecord("x", 3, (0,), (gone,))
    store.enqueue([item(1, batch_items=3)])
    (job,) = claim(store).jobs
    store.report([released(job)._replace(item_record=record)], now=T0)
    (job,) = claim(store).jobs
    assert ItemRecord.decode(job.item_record) == record
    store.report([gave_up(job)], now=T0)
    store.requeue([uid(1)], actor=ACTOR, now=T0)
    (job,) = claim(store).jobs
    assert ItemRecord.decode(job.item_record) == record.revived()
    store.report([succeeded(job)], now=T0)
    assert observe().jobs[uid(1)]["item_record"] is None


def test_requeue_from_the_beginning_forgets_the_done_items(store):
    store.enqueue([item(1, batch_items=3)])
    (job,) = claim(store).jobs
    store.report([gave_up(job)._replace(item_record=ItemRecord("x", 3, (0,)))], now=T0)
    store.requeue([uid(1)], actor=ACTOR, now=T0, from_beginning=True)
    assert claim(store).jobs[0].item_record is None
