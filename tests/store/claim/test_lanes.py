"""What a pump remembers of lanes, and for how long."""

from collections.abc import Sequence
from datetime import timedelta

from backwave_django.store.claim.lanes import LaneMemory, Survey
from backwave_django.store.sql.rows import Lane
from tests.support.builders import SECOND, T0, uid

MS = timedelta(milliseconds=1)


def survey(*lanes: Lane, limited: frozenset[str] = frozenset(), cost: timedelta = MS) -> Survey:
    return Survey(list(lanes), limited, clock=T0, cost=cost)


def lane(queue: str = "a", priority: int = 0, *, key: str | None = None) -> Lane:
    return Lane(queue, priority, key, T0)


def remembered(
    memory: LaneMemory, *queues: str, at: timedelta = MS, hints: Sequence[tuple[str, int]] = ()
) -> list[tuple[str, int]]:
    return [(each.queue, each.priority) for each in memory.known(queues, hints, now=T0 + at)]


def test_lanes_come_in_the_order_of_the_queues_and_then_urgent_first() -> None:
    memory = LaneMemory()
    memory.learn(("a", "b"), survey(lane("a", 5), lane("a", -5), lane("b", 0)), now=T0)
    assert remembered(memory, "b", "a") == [("b", 0), ("a", -5), ("a", 5)]


def test_lanes_are_trusted_for_a_second() -> None:
    memory = LaneMemory()
    memory.learn(("a",), survey(lane()), now=T0)
    assert remembered(memory, "a", at=SECOND - MS) == [("a", 0)]
    assert remembered(memory, "a", at=SECOND) == []


def test_lanes_are_trusted_for_longer_when_looking_is_dear() -> None:
    memory = LaneMemory()
    memory.learn(("a",), survey(lane(), cost=SECOND), now=T0)
    assert remembered(memory, "a", at=20 * SECOND - MS) == [("a", 0)]
    assert remembered(memory, "a", at=20 * SECOND) == []


def test_unknown_queue_wants_a_survey() -> None:
    memory = LaneMemory()
    memory.learn(("a",), survey(lane()), now=T0)
    assert remembered(memory, "a", "b") == []


def test_limits_and_keys_want_a_survey() -> None:
    memory = LaneMemory()
    memory.learn(("a",), survey(lane(), limited=frozenset({"a"})), now=T0)
    assert remembered(memory, "a") == []
    memory.learn(("a",), survey(lane(), lane(key="k")), now=T0)
    assert remembered(memory, "a") == []
    memory.learn(("a",), survey(lane()), now=T0)
    assert remembered(memory, "a") == [("a", 0)]


def test_idle_pump_wants_a_survey_until_a_hint_comes() -> None:
    memory = LaneMemory()
    memory.learn(("a",), survey(Lane("a", 0, None, T0 + SECOND)), now=T0)
    assert remembered(memory, "a") == []
    assert remembered(memory, "a", hints=[("b", 0)]) == []
    assert remembered(memory, "a", hints=[("a", 7), ("b", 0)]) == [("a", -7), ("a", 0)]


def test_idle_pump_believes_one_hint_however_old_the_survey_is() -> None:
    memory = LaneMemory()
    memory.learn(("a", "b"), survey(), now=T0)
    assert remembered(memory, "a", "b", at=60 * SECOND, hints=[("a", 7)]) == [("a", -7)]
    assert remembered(memory, "a", "b", at=60 * SECOND, hints=[("a", 7)]) == []


def test_busy_pump_wants_a_survey_in_time_whatever_hints_say() -> None:
    memory = LaneMemory()
    memory.learn(("a", "b"), survey(lane("a")), now=T0)
    assert remembered(memory, "a", "b", hints=[("b", 7)]) == [("a", 0), ("b", -7)]
    assert remembered(memory, "a", "b", at=60 * SECOND, hints=[("b", 7)]) == []


def test_floor_is_the_last_claimed_row_until_the_next_survey() -> None:
    memory = LaneMemory()
    memory.learn(("a",), survey(lane()), now=T0)
    lowest = memory.floor(lane())
    memory.floors["a", 0] = (T0, uid(7))
    assert memory.floor(lane()) == (T0, uid(7))
    assert remembered(memory, "a", hints=[("a", 0)]) == [("a", 0)]
    assert memory.floor(lane()) == (T0, uid(7))
    memory.learn(("a",), survey(lane()), now=T0)
    assert memory.floor(lane()) == lowest
