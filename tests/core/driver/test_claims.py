from collections import Counter

import pytest
from msgspec.structs import replace

from backwave_django.core.contract import ClaimResult
from backwave_django.core.driver.claims import MAX_HINTED_QUEUES, ClaimBuilder
from backwave_django.core.driver.events import JobsDueHinted
from backwave_django.core.groups import PumpStopConditions
from backwave_django.core.lifecycle.outcomes import NextCall
from tests.support.core.drivers import T0, at, attempt_failed, claim, config, jobs, started_driver


def answer(*found, exhausted=True, next_due=None):
    return ClaimResult(jobs=found, exhausted=exhausted, next_due=next_due, clock=T0)


def test_the_size_is_what_is_free():
    assert ClaimBuilder(config(max_claim_batch=8)).claimable_count(5) == 5


def test_the_size_is_at_most_the_batch():
    assert ClaimBuilder(config(max_claim_batch=8)).claimable_count(9) == 8


def test_nothing_is_claimed_once_closed():
    claiming = ClaimBuilder(config())
    claiming.open = False
    assert claiming.claimable_count(9) == 0


def test_the_size_is_at_most_what_the_stop_rule_leaves():
    claiming = ClaimBuilder(config(stop=PumpStopConditions(max_jobs=5)))
    claiming.record_result(answer(*jobs(1, 2, 3)), idle=False, now=T0)
    assert claiming.claimable_count(9) == 2


def test_an_overshot_stop_rule_claims_nothing():
    claiming = ClaimBuilder(config(stop=PumpStopConditions(max_jobs=2)))
    claiming.record_result(answer(*jobs(1, 2, 3)), idle=False, now=T0)
    assert claiming.claimable_count(9) == 0


def test_hinted_lanes_go_into_the_next_claims_only():
    claiming = ClaimBuilder(config())
    claiming.record_hints([JobsDueHinted(queue="default", priority=3)])
    claiming.record_hints([JobsDueHinted(queue="default", priority=3)])
    assert claiming.build_claims(4, is_idle=True, now=T0) == (
        claim(4, hinted=(("default", 3),), announced=()),
    )
    assert claiming.build_claims(4, is_idle=True, now=T0) == (claim(4),)


def test_hinted_lanes_are_bounded():
    claiming = ClaimBuilder(config())
    for priority in range(MAX_HINTED_QUEUES + 5):
        claiming.record_hints([JobsDueHinted(queue="default", priority=priority)])
    (only,) = claiming.build_claims(1, is_idle=True, now=T0)
    assert len(only.request.hinted) == MAX_HINTED_QUEUES


def test_idle_means_a_short_empty_answer_with_nothing_due():
    rule = {"stop": PumpStopConditions(when_idle=True)}
    for found, exhausted, next_due, idle, still_open in (
        ((), True, None, True, False),
        ((), True, at(1), True, False),
        ((), True, T0, True, True),
        ((), False, None, True, True),
        ((), True, None, False, True),
        (jobs(1), True, None, True, True),
    ):
        claiming = ClaimBuilder(config(**rule))
        claiming.record_result(
            answer(*found, exhausted=exhausted, next_due=next_due), idle=idle, now=T0
        )
        assert claiming.open is still_open


def test_claim_that_may_have_overlooked_jobs_does_not_end_a_drain():
    claiming = ClaimBuilder(config(stop=PumpStopConditions(when_idle=True)))
    claiming.record_result(replace(answer(), may_have_overlooked=True), idle=True, now=T0)
    assert claiming.open


def test_claim_in_virtual_time_may_overlook_nothing():
    (only,) = ClaimBuilder(config(runs_in_real_time=False)).build_claims(1, is_idle=False, now=T0)
    assert not only.request.may_overlook_for


def test_only_a_pump_that_ends_after_some_jobs_begins_its_turns_elsewhere():
    rules = (PumpStopConditions(), PumpStopConditions(max_jobs=5))
    lasting, brief = (
        ClaimBuilder(config(stop=rule)).build_claims(1, is_idle=True, now=T0)[0] for rule in rules
    )
    assert lasting.request.turn_offset == 0 < brief.request.turn_offset < 1


def test_slots_of_an_empty_queue_go_to_the_others_by_weight():
    claiming = ClaimBuilder(config(queues={"critical": 10, "a": 1, "b": 3}))
    filled = Counter()
    for command in (
        each for _ in range(200) for each in claiming.build_claims(7, is_idle=True, now=T0)
    ):
        first = next(queue for queue in command.request.queues if queue != "critical")
        filled[first] += command.request.limit
    assert filled == {"a": 350, "b": 1050}


def test_queues_claim_first_by_weight_so_that_they_share_a_limit_key():
    claiming = ClaimBuilder(config(queues={"a": 1, "b": 3}))
    first = Counter(
        claiming.build_claims(16, is_idle=True, now=T0)[0].request.queues[0] for _ in range(40)
    )
    assert first == {"a": 10, "b": 30}


@pytest.mark.parametrize(
    ("stop", "expected"),
    [
        ({}, [False, False, False]),
        ({"once": True}, [True]),
        ({"max_jobs": 9}, [False, True, True]),
    ],
)
def test_short_lived_pump_claims_at_least_its_second_half_in_order(stop, expected):
    claiming = ClaimBuilder(config(stop=PumpStopConditions(**stop)))
    for in_order in expected:
        (claim,) = claiming.build_claims(3, is_idle=True, now=T0)
        assert claim.request.in_order == in_order
        result = ClaimResult(jobs=jobs(1, 2, 3), exhausted=False, next_due=T0, clock=T0)
        claiming.record_result(result, idle=False, now=T0)


def test_draining_pump_goes_on_if_a_later_claim_of_the_same_poll_finds_a_job():
    claiming = ClaimBuilder(
        config(queues={"a": 1, "b": 1}, stop=PumpStopConditions(when_idle=True))
    )
    assert len(claiming.build_claims(2, is_idle=True, now=T0)) == 2
    claiming.record_result(answer(), idle=True, now=T0)
    claiming.record_result(answer(*jobs(1), exhausted=False), idle=False, now=T0)
    assert claiming.open


def test_once_continues_its_poll_until_the_slots_are_filled():
    claiming = ClaimBuilder(config(stop=PumpStopConditions(once=True)))
    sizes = []
    for found in ((), jobs(1), jobs(2, 3)):
        sizes.append(claiming.claimable_count(3))
        claiming.build_claims(sizes[-1], is_idle=True, now=T0)
        result = ClaimResult(jobs=found, exhausted=False, next_due=T0, clock=T0)
        claiming.record_result(result, idle=False, now=T0)
    assert (sizes, claiming.open) == ([3, 3, 2], False)


@pytest.mark.parametrize(("queue", "announced"), [("mail", (("mail", -5),)), ("unserved", ())])
def test_retry_that_moves_its_job_announces_the_new_place_if_it_is_served(queue, announced):
    driver = started_driver(*jobs(1), pool_size=1, queues=("default", "mail"))
    failure = attempt_failed(1, next_call=NextCall("[]", queue, 5, None, None, None))
    *_report, next_claim = driver.step(failure, now=T0)
    assert next_claim.request.announced == announced
