from collections import Counter

from hypothesis import given
from hypothesis import strategies as st

from backwave_django.core.driver.claims import QueueQuota, QueueSlotAllocator

WEIGHTS = st.dictionaries(
    st.sampled_from("abcde"), st.integers(min_value=1, max_value=9), min_size=2
)


def test_strict_order_offers_everything_to_the_list_as_it_is():
    assert QueueSlotAllocator(queues=("a", "b"), weights=None).allocate_slots(5) == (
        QueueQuota(("a", "b"), 5),
    )


def test_one_weighted_queue_is_a_list_of_one():
    assert QueueSlotAllocator(queues=("a",), weights={"a": 3}).allocate_slots(5) == (
        QueueQuota(("a",), 5),
    )


def test_a_round_follows_the_weights():
    dispatcher = QueueSlotAllocator(queues=("a", "b", "c"), weights={"a": 5, "b": 2, "c": 1})
    assert dispatcher.allocate_slots(8) == (
        QueueQuota(("a", "b", "c"), 5),
        QueueQuota(("b", "a", "c"), 2),
        QueueQuota(("c", "a", "b"), 1),
    )


def test_single_slots_are_spread_smoothly():
    dispatcher = QueueSlotAllocator(queues=("a", "b"), weights={"a": 3, "b": 1})
    given_to = [dispatcher.allocate_slots(1)[0].queues[0] for _ in range(8)]
    assert "".join(given_to) == "aabaaaba"


def test_queues_of_equal_weight_take_turns_in_their_order():
    dispatcher = QueueSlotAllocator(queues=("b", "a"), weights={"a": 1, "b": 1})
    assert [dispatcher.allocate_slots(1)[0].queues[0] for _ in range(4)] == ["b", "a", "b", "a"]


@given(weights=WEIGHTS, sizes=st.lists(st.integers(min_value=1, max_value=20), max_size=40))
def test_every_slot_is_offered_to_every_queue(weights, sizes):
    dispatcher = QueueSlotAllocator(queues=tuple(weights), weights=weights)
    for size in sizes:
        allocate_slots = dispatcher.allocate_slots(size)
        assert sum(share.limit for share in allocate_slots) == size
        assert all(set(share.queues) == set(weights) for share in allocate_slots)


@given(weights=WEIGHTS, sizes=st.lists(st.integers(min_value=1, max_value=20), max_size=40))
def test_shares_never_stray_from_the_weights_by_a_whole_round(weights, sizes):
    dispatcher = QueueSlotAllocator(queues=tuple(weights), weights=weights)
    slots: Counter[str] = Counter()
    for size in sizes:
        for share in dispatcher.allocate_slots(size):
            slots[share.queues[0]] += share.limit
        for name, weight in weights.items():
            fair = slots.total() * weight / sum(weights.values())
            assert abs(slots[name] - fair) < len(weights)
