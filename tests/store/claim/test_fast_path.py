"""What a pump remembers of its levels, and for how long."""

from collections.abc import Sequence
from datetime import timedelta

from backwave_django.core.claim.tables import Level, Survey
from backwave_django.core.limits.keys import LimitSpec
from backwave_django.core.limits.subqueues import Subqueue
from backwave_django.models import Lease
from backwave_django.store import PumpStore, default_store
from backwave_django.store.claim.fast_path import FastPathCache, begin_fast_claim
from tests.support.builders import (
    ACTOR,
    SECOND,
    T0,
    claim_request,
    make_declared_limits,
    new_job,
    uid,
)

MS = timedelta(milliseconds=1)


def store_survey(memory, queues, *levels, limited=frozenset(), pause=MS):
    memory.store_survey(
        queues, Survey(levels, {}, limited, clock=T0), pause=pause, ttl=SECOND, now=T0
    )


def plain(queue: str = "a", priority: int = 0) -> Level:
    return Level(queue, priority, has_plain=True)


def remembered(
    memory: FastPathCache, *queues: str, at: timedelta = MS, hints: Sequence[tuple[str, int]] = ()
) -> list[tuple[str, int]]:
    subqueues = begin_fast_claim(memory, claim_request(*queues, hinted=tuple(hints)), now=T0 + at)
    return [(each.queue, each.priority) for each in subqueues]


def test_levels_come_in_the_order_of_the_queues_and_then_urgent_first() -> None:
    memory = FastPathCache()
    store_survey(memory, ("a", "b"), plain("a", 5), plain("a", -5), plain("b", 0))
    assert remembered(memory, "b", "a") == [("b", 0), ("a", -5), ("a", 5)]


def test_levels_are_trusted_for_a_second() -> None:
    memory = FastPathCache()
    store_survey(memory, ("a",), plain())
    assert remembered(memory, "a", at=SECOND - MS) == [("a", 0)]
    assert remembered(memory, "a", at=SECOND) == []


def test_levels_are_trusted_for_longer_when_looking_is_dear() -> None:
    memory = FastPathCache()
    store_survey(memory, ("a",), plain(), pause=20 * SECOND)
    assert remembered(memory, "a", at=20 * SECOND - MS) == [("a", 0)]
    assert remembered(memory, "a", at=20 * SECOND) == []


def test_unknown_queue_wants_a_survey() -> None:
    memory = FastPathCache()
    store_survey(memory, ("a",), plain())
    assert remembered(memory, "a", "b") == []


def test_limits_and_keys_want_a_survey() -> None:
    memory = FastPathCache()
    store_survey(memory, ("a",), plain(), limited=frozenset({"a"}))
    assert remembered(memory, "a") == []
    store_survey(memory, ("a",), plain(), Level("a", 1, keyed_until=T0))
    assert remembered(memory, "a") == []
    store_survey(memory, ("a",), plain())
    assert remembered(memory, "a") == [("a", 0)]


def test_idle_pump_wants_a_survey_until_a_hint_comes() -> None:
    memory = FastPathCache()
    store_survey(memory, ("a",), Level("a", 0, next_due=T0 + SECOND))
    assert remembered(memory, "a") == []
    assert remembered(memory, "a", hints=[("b", 0)]) == []
    assert remembered(memory, "a", hints=[("a", 7), ("b", 0)]) == [("a", -7), ("a", 0)]


def test_idle_pump_believes_one_hint_however_old_the_survey_is() -> None:
    memory = FastPathCache()
    store_survey(memory, ("a", "b"))
    assert remembered(memory, "a", "b", at=60 * SECOND, hints=[("a", 7)]) == [("a", -7)]
    assert remembered(memory, "a", "b", at=60 * SECOND, hints=[("a", 7)]) == []


def test_busy_pump_wants_a_survey_in_time_whatever_hints_say() -> None:
    memory = FastPathCache()
    store_survey(memory, ("a", "b"), plain("a"))
    assert remembered(memory, "a", "b", hints=[("b", 7)]) == [("a", 0), ("b", -7)]
    assert remembered(memory, "a", "b", at=60 * SECOND, hints=[("b", 7)]) == []


def test_floor_is_the_last_claimed_row_until_the_next_survey() -> None:
    memory = FastPathCache()
    store_survey(memory, ("a",), plain())
    lowest = memory.last_claimed_position(Subqueue("a", 0))
    memory.last_claimed["a", 0] = (T0, uid(7))
    assert memory.last_claimed_position(Subqueue("a", 0)) == (T0, uid(7))
    assert remembered(memory, "a", hints=[("a", 0)]) == [("a", 0)]
    assert memory.last_claimed_position(Subqueue("a", 0)) == (T0, uid(7))
    store_survey(memory, ("a",), plain())
    assert memory.last_claimed_position(Subqueue("a", 0)) == lowest


def test_keyed_job_ends_the_fast_path_as_soon_as_a_plain_one_would_be_found(store: PumpStore):
    store.enqueue([new_job(number) for number in range(10, 60)])
    for _ in range(2):
        store.claim(claim_request(limit=5), now=T0)
    default_store().enqueue([new_job(1, priority=50, limit_key="gateway", due_at=T0 + MS)])
    answer = store.claim(claim_request(limit=5, hinted=(("default", 50),)), now=T0 + MS)
    assert answer.jobs[0].job_id == uid(1)


def test_declared_limit_holds_for_a_job_that_is_hinted_just_after_a_resume(store: PumpStore):
    declared = make_declared_limits({"queue:a": LimitSpec(1)})
    for queues in (("a", "b"), ("a",)):
        store.pause("a", until=None, actor=ACTOR, now=T0)
        store.enqueue([new_job(10 * len(queues) + number, queue="a") for number in range(3)])
        store.claim(claim_request(*queues, declared=declared), now=T0)
        store.resume("a", actor=ACTOR, now=T0)
        store.claim(claim_request(*queues, declared=declared, hinted=(("a", 0),)), now=T0)
        assert Lease.objects.count() == 1
