"""The slot requests and the slot keys of kept limits."""

import pytest

from backwave_django.core.bounds import STARVING_AFTER
from backwave_django.core.claim.ledger import CapacityLedger
from backwave_django.core.limits.capacity import BlockedSubqueue, Capacity
from backwave_django.core.limits.kept import (
    add_slot_request,
    list_requested_slots,
    remove_slot_requests,
)
from backwave_django.core.limits.keys import (
    LimitSpec,
    LimitTable,
    StoredLimitKey,
    is_joined_key,
    join_keys,
    joined_key_fragment,
    resolve_limit,
    slot_key,
)
from backwave_django.core.limits.reservations import plan_reservations
from backwave_django.core.limits.subqueues import Subqueue
from tests.support.builders import SECOND, T0


@pytest.mark.parametrize("stored", ["shop:7", join_keys(["shop:7", "vendor"])])
def test_slot_request_is_added_once_and_leaves_no_trace(stored):
    requesting = add_slot_request(stored, "shop:7")
    assert (list_requested_slots(requesting), add_slot_request(requesting, "shop:7")) == (
        ("shop:7",),
        requesting,
    )
    assert remove_slot_requests(requesting) == remove_slot_requests(stored) == stored


@pytest.mark.parametrize(
    ("stored", "keys", "requested_slots"),
    [
        ("shop|7", ("shop|7",), ()),
        ("backwave.keys|0000000001|shop:7|%slot|", ("shop:7",), ("shop:7",)),
        ("backwave.keys|0000000001|%25slot|a%7Cb|%slot|c|", ("%slot", "a|b", "c"), ("a|b",)),
        ("backwave.keys|0000000001|a|%slot|b|%slot|", ("a", "b"), ("a", "b")),
        ("backwave.keys|0000000001|backwave.keys%7Ca|", ("backwave.keys|a",), ()),
    ],
)
def test_stored_key_is_parsed_and_encoded_without_loss(stored, keys, requested_slots):
    parsed = StoredLimitKey.decode(stored)
    assert (parsed.keys, parsed.requested_slots, parsed.encode()) == (keys, requested_slots, stored)
    if is_joined_key(stored):
        assert all(joined_key_fragment(key) in stored for key in keys)


def test_slots_are_unlimited_once_the_limit_is_no_longer_kept():
    declared = LimitTable({"shop:*": LimitSpec(1)})
    effective = resolve_limit(slot_key("shop:7"), chosen=LimitTable(), declared=declared)
    assert effective.limit.number is None


def full_capacity():
    capacity = Capacity(LimitSpec(1), T0, running=1)
    capacity.evaluate(clock=T0)
    return capacity


def test_job_that_waits_for_a_slot_reserves_no_key_that_the_keepers_need():
    key = add_slot_request(join_keys(["shop:7", "vendor"]), "shop:7")
    waiter = BlockedSubqueue(Subqueue("default", 0, key=key), T0 - 2 * STARVING_AFTER)
    capacities = {name: full_capacity() for name in ("shop:7", "vendor", slot_key("shop:7"))}
    plan = plan_reservations([waiter], capacities, {}, next_claim_within=SECOND, now=T0)
    assert plan.keys() == {slot_key("shop:7")}


def test_slot_key_that_another_claim_has_locked_is_not_measured_again():
    ledger = CapacityLedger(None, now=T0)
    ledger.capacities = {"locked": full_capacity(), "free": full_capacity()}
    ledger.busy = {"locked"}
    ledger.forget_slot_keys(["locked", "free"])
    assert ledger.capacities.keys() == {"locked"}
