"""The worked examples in the docstrings of ``turns`` and ``backlog``."""

import pytest

from backwave_django.core.limits.keys import join_keys
from tests.conformance.summaries import numbers
from tests.core.claim.pumps import NOW
from tests.support.builders import succeeded


@pytest.mark.parametrize("batch", [1, 7])
def test_key_with_more_jobs_owes_a_turn_within_its_own_share(pump, batch):
    pump.enqueue("sms", "sms", "sms", None, share="A")
    pump.enqueue(None, None, "sms", share="B")
    assert numbers(pump.run(7, limit=batch)) == (1, 5, 4, 6, 2, 7, 3)


def test_customer_with_more_jobs_owes_a_turn_within_its_first_key(pump):
    ann, bob = (join_keys(["sms", name]) for name in ("ann", "bob"))
    pump.enqueue(ann, ann, ann, None, bob)
    assert numbers(pump.run(5, limit=1)) == (1, 4, 5, 2, 3)


def test_shares_take_turns_behind_a_full_key(pump):
    pump.enqueue("vendor", "vendor", "vendor", share="A")
    pump.enqueue("vendor", "vendor", share="B")
    first, second = pump.claim().jobs
    assert numbers([first, second]) == (1, 4)
    (queue,) = pump.memory.queues.values()
    (backlog,) = (level.backlog for level in queue.levels.values())
    assert (len(backlog.ready), len(backlog.blocked["vendor"])) == (0, 2)
    assert backlog.owed_turns.keys() == {"A", "B"}

    pump.enqueue(None, share="A", due_at=NOW)
    assert numbers(pump.claim().jobs) == (6,)
    assert backlog.owed_turns.keys() == {"B"}

    pump.store.report([succeeded(first)], now=NOW)
    assert numbers(pump.claim().jobs) == (2,)
    assert (len(backlog.blocked["vendor"]), backlog.owed_turns.keys()) == (2, {"A", "B"})

    pump.store.report([succeeded(second)], now=NOW)
    assert numbers(pump.claim().jobs) == (5,)
