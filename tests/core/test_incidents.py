"""The rules for notifications, on written and on generated timelines."""

from datetime import UTC, datetime, timedelta
from itertools import pairwise
from random import Random  # noqa: TID251 - seeded

import msgspec
import pytest

from backwave_django.core.incidents import (
    AlertState,
    Fact,
    Problem,
    apply_check,
    list_reports_to_try_singly,
    mark_delivered,
    mark_refused,
    merge_states,
)
from tests.support.scale import SCALE

T0, MINUTE = datetime(2027, 1, 1, tzinfo=UTC), timedelta(minutes=1)
MILD = Problem(Fact("workers"), "one died")
SEVERE = Problem(Fact("workers", is_severe=True), "all died")
BACKLOG = Problem(Fact("queue", is_severe=True), "backlog", causes=("workers",))
SEEDS = range(20 * SCALE)


def dead_letter(minute):
    return Problem(Fact("dead"), "dead letter", happened_at=T0 + minute * MINUTE)


def play(timeline, *, mail_down=(), state=None, unresolved=()):
    """Check once a minute, each time after a restart. Return the deliveries by minute."""
    state, deliveries = state or AlertState(), {}
    for minute, problems in enumerate(timeline):
        state = apply_check(state, problems, unresolved=unresolved, now=T0 + minute * MINUTE)
        state = msgspec.json.decode(msgspec.json.encode(state), type=AlertState[str])
        if state.outbox and minute not in mail_down:
            deliveries[minute] = ["over: " * each.is_resolved + each.alert for each in state.outbox]
            state = mark_delivered(state, state.outbox)
    return deliveries


def test_incident_is_reported_when_it_opens_becomes_severe_and_is_over():
    timeline = [[MILD]] * 5 + [[SEVERE]] * 5 + [[MILD]] * 90 + [[]] * 20
    assert play(timeline) == {1: ["one died"], 6: ["all died"], 115: ["over: all died"]}


def test_incident_that_has_long_been_mild_can_become_severe_again():
    timeline = [[SEVERE]] * 2 + [[MILD]] * 16 + [[SEVERE]] * 2
    assert play(timeline) == {1: ["all died"], 19: ["all died"]}


def test_problem_that_flaps_is_one_incident():
    assert play(([[SEVERE]] * 3 + [[]] * 14) * 20) == {1: ["all died"]}


def test_only_later_events_are_reported_again_and_at_most_hourly():
    timeline = [[dead_letter(minute)] for minute in range(70)] + [[dead_letter(0)]] * 200
    assert list(play(timeline)) == [1, 61]


def test_last_check_of_a_process_reports_an_event_at_once_but_no_other_problem():
    state = apply_check(AlertState(), [dead_letter(0), MILD], is_last=True, now=T0)
    assert [report.alert for report in state.outbox] == ["dead letter"]


def test_further_member_of_an_incident_is_reported_within_a_quarter_of_an_hour():
    first, second = (Problem(Fact("schedules", name), name) for name in "ab")
    assert play([[first]] * 5 + [[first, second]] * 200) == {1: ["a"], 16: ["a", "b"]}


def test_further_members_that_end_early_are_still_reported_together():
    a, b, c = (Problem(Fact("schedules", name), name) for name in "abc")
    deliveries = play([[a]] * 2 + [[b]] * 2 + [[c]] * 2 + [[]] * 60)
    assert deliveries == {1: ["a"], 16: ["c", "b"], 32: ["over: c", "over: b"]}


def test_symptom_is_reported_only_if_it_outlasts_its_cause():
    timeline = [[SEVERE, BACKLOG]] * 5 + [[BACKLOG]] * 20
    assert play(timeline) == {1: ["all died"], 20: ["backlog", "over: all died"]}


def test_incident_does_not_end_while_a_worse_one_hides_it():
    assert play([[BACKLOG]] * 2 + [[SEVERE]] * 60) == {1: ["backlog"], 3: ["all died"]}


def test_unresolved_incident_does_not_end():
    assert play([[MILD]] * 2 + [[]] * 60, unresolved=["workers"]) == {1: ["one died"]}


def test_outbox_does_not_grow_while_mail_is_down():
    timeline = ([[MILD]] * 2 + [[]] * 18) * 10
    assert play(timeline, mail_down=range(199)) == {199: ["one died", "over: one died"]}


def test_incident_that_several_processes_hand_over_is_reported_once():
    other = apply_check(apply_check(AlertState(), [MILD], now=T0), [MILD], now=T0)
    state = merge_states(merge_states(AlertState(), other), other)
    assert play([[]] * 20, state=state) == {0: ["one died"], 15: ["over: one died"]}


def test_refused_reports_take_turns_and_no_end_overtakes_them():
    state, problems, tried = AlertState(), [MILD, BACKLOG], []
    for minute, seen in enumerate([problems] * 2 + [[]] * 16):
        state = apply_check(state, seen, now=T0 + minute * MINUTE)
    for _ in range(4):
        report = list_reports_to_try_singly(state)[0]
        tried.append((report.alert, report.is_resolved))
        state = mark_refused(state, report.fact)
    assert tried == [("backlog", False), ("one died", False)] * 2
    assert mark_delivered(state, state.outbox) == AlertState()


def generate_minutes(rng):
    """Return the minutes of some episodes in ten hours, which are brief, long or flapping."""
    minutes = set()
    for _ in range(rng.randint(0, 4)):
        start, share = rng.randrange(480), rng.choice([0.5, 1, 1])
        episode = range(start, start + rng.choice([1, 3, 20, 120]))
        minutes |= {minute for minute in episode if rng.random() < share}
    return minutes


def generate_timeline(seed, *, size=1):
    """Return a timeline that ends quietly, and when mail is down. ``size`` multiplies symptoms."""
    rng = Random(seed)  # noqa: S311 - no secret
    mild, severe, backlog, dead, mail_down = (generate_minutes(rng) for _ in range(5))
    timeline = []
    for minute in range(640):
        problems = [SEVERE] if minute in severe else [MILD] * (minute in mild)
        problems += [
            Problem(SEVERE.fact, f"schedule {number}")
            for number in range(size)
            if {minute, minute - number} <= severe
        ]
        problems += [BACKLOG] * (minute in backlog) + [dead_letter(minute)] * (minute in dead)
        timeline.append(problems)
    return timeline, mail_down


@pytest.mark.parametrize("seed", SEEDS)
def test_people_know_of_each_lasting_problem_and_of_its_end(seed):
    timeline, mail_down = generate_timeline(seed)
    incident_of = {each.alert: each.fact.incident for problems in timeline for each in problems}
    deliveries = play(timeline, mail_down=mail_down)
    believed, owed = set(), set()
    for minute, (before, problems) in enumerate(pairwise(timeline), start=1):
        lasting = {each.alert for each in problems} & {each.alert for each in before}
        for text in deliveries.get(minute, ()):
            if (alert := text.removeprefix("over: ")) == text:
                believed.add(alert)
                owed.discard(alert)
            else:
                assert alert not in lasting or alert == "backlog"
                believed = {each for each in believed if incident_of[each] != incident_of[alert]}
        if any(SEVERE in each for each in timeline[max(minute - 16, 0) : minute + 1]):
            lasting -= {"backlog", "one died"}
        owed |= lasting - believed - ({"one died"} if "all died" in believed else set())
        owed -= {"one died"} if "all died" in deliveries.get(minute, ()) else set()
        assert not owed or minute in mail_down, minute
    assert believed == set()


@pytest.mark.parametrize("seed", SEEDS)
def test_number_of_messages_does_not_grow_with_the_number_of_symptoms(seed):
    (small, mail_down), (large, _) = generate_timeline(seed), generate_timeline(seed, size=12)
    assert play(small, mail_down=mail_down).keys() == play(large, mail_down=mail_down).keys()


@pytest.mark.parametrize("seed", SEEDS)
def test_day_with_only_blips_sends_nothing(seed):
    timeline, _mail_down = generate_timeline(seed)
    assert play([each for problems in timeline for each in (problems, [])]) == {}
