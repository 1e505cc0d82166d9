from copy import replace
from datetime import UTC, datetime, timedelta

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from backwave_django.core.errors import InvalidOption
from backwave_django.core.schedules.rules import (
    Interval,
    ScheduleRule,
    first_run_time,
    format_interval,
)
from backwave_django.core.schedules.schedule import ScheduleDecision, decide_schedule_run
from backwave_django.core.schedules.transitions import apply_decision, find_changed_fields
from tests.support.builders import schedule_row, schedule_spec

SECOND = timedelta(seconds=1)
MINUTE = timedelta(minutes=1)
HOUR = timedelta(hours=1)
DAY = timedelta(days=1)
T0 = datetime(2027, 1, 1, tzinfo=UTC)


def schedule(rule=None, *, created_at=T0, **values):
    """A planned schedule that began when it was created; hourly unless told otherwise."""
    rule = rule or ScheduleRule(cron="0 * * * *")
    given = {
        "name": "s",
        "wire_name": "shop.nightly",
        "cursor": created_at,
        "next_at": first_run_time(rule, created_at=created_at, now=created_at),
    }
    return schedule_row(rule=rule, created_at=created_at, **{**given, **values})


def decided(row, *, now, known=None):
    """What is to be done, where something is."""
    decision = decide_schedule_run(row, now=now, known=known)
    assert decision is not None
    return decision


def applied(decision):
    """The row after its decision was applied."""
    return replace(
        decision.expected_row,
        cursor=decision.cursor,
        next_at=decision.next_at,
        problem=decision.problem,
    )


def minted(row, *, until, late=timedelta(0)):
    """The ticks minted while a pump looks at every next tick, ``late`` after it."""
    ticks = []
    while row.next_at is not None and row.next_at <= until:
        decision = decided(row, now=row.next_at + late)
        ticks.append(decision.scheduled_time)
        row = applied(decision)
    return ticks


# On time


def test_nothing_is_due_before_its_time():
    assert decide_schedule_run(schedule(), now=T0 + HOUR - SECOND) is None


def test_a_due_run_is_enqueued_and_the_next_one_planned():
    row = schedule()
    assert decide_schedule_run(row, now=T0 + HOUR) == ScheduleDecision(
        expected_row=row, cursor=T0 + HOUR, next_at=T0 + 2 * HOUR, scheduled_time=T0 + HOUR
    )


def test_a_late_check_enqueues_the_run_with_its_scheduled_time():
    row = schedule()
    decision = decided(row, now=T0 + HOUR + 100 * SECOND)
    assert (decision.scheduled_time, decision.next_at) == (T0 + HOUR, T0 + 2 * HOUR)
    assert decision.skipped == 0


def test_a_decision_is_made_once():
    decision = decided(schedule(), now=T0 + HOUR)
    assert decide_schedule_run(applied(decision), now=T0 + HOUR) is None
    assert decision.name == "s"


# Intervals


def test_intervals_are_counted_from_the_second_of_their_creation():
    created = T0 + timedelta(seconds=7, microseconds=250)
    row = schedule(ScheduleRule(every_seconds=10.0), created_at=created)
    assert minted(row, until=T0 + MINUTE) == [T0 + n * SECOND for n in (17, 27, 37, 47, 57)]


def test_late_looks_do_not_make_an_interval_drift():
    row = schedule(ScheduleRule(every_seconds=10.0))
    found = minted(row, until=T0 + HOUR, late=timedelta(seconds=3, milliseconds=141))
    assert found == [T0 + n * 10 * SECOND for n in range(1, 361)]


def test_an_interval_may_have_parts_of_a_second():
    row = schedule(ScheduleRule(every_seconds=1.5))
    assert minted(row, until=T0 + 5 * SECOND) == [T0 + n * 1.5 * SECOND for n in (1, 2, 3)]


def test_interval_answers():
    every = Interval(10 * SECOND, T0)
    assert every.next_after(T0 - HOUR) == T0 + 10 * SECOND
    assert every.next_after(T0 + 10 * SECOND) == T0 + 20 * SECOND
    assert every.next_after(datetime(9950, 1, 1, tzinfo=UTC)) is None
    assert every.latest_run_time(T0 + 25 * SECOND, since=T0) == T0 + 20 * SECOND
    assert every.latest_run_time(T0 + 25 * SECOND, since=T0 + 20 * SECOND) is None
    assert every.latest_run_time(T0 - 25 * SECOND, since=T0 - HOUR) is None
    assert every.count(since=T0, before=T0 + 30 * SECOND, maximum=9) == 2
    assert every.count(since=T0 - HOUR, before=T0 + 31 * SECOND, maximum=9) == 3
    assert every.count(since=T0, before=T0 + DAY, maximum=9) == 9
    assert every.count(since=T0, before=T0 - DAY, maximum=9) == 0


@pytest.mark.parametrize(
    ("seconds", "words"),
    [
        (1, "Every second"),
        (1.5, "Every 1.5 seconds"),
        (60, "Every minute"),
        (900, "Every 15 minutes"),
        (3600, "Every hour"),
        (5400, "Every 90 minutes"),
        (7200, "Every 2 hours"),
        (86400, "Every day"),
        (864000, "Every 10 days"),
    ],
)
def test_an_interval_in_words(seconds, words):
    assert Interval(timedelta(seconds=seconds), T0).describe() == words
    assert words == f"Every {format_interval(timedelta(seconds=seconds))}"


# Missed ticks


def test_after_a_pause_a_frequent_schedule_goes_on_with_its_last_run():
    row = schedule(ScheduleRule(cron="* * * * *"))
    back = T0 + 30 * MINUTE + 20 * SECOND
    assert decide_schedule_run(row, now=back) == ScheduleDecision(
        expected_row=row,
        cursor=T0 + 30 * MINUTE,
        next_at=T0 + 31 * MINUTE,
        scheduled_time=T0 + 30 * MINUTE,
        skipped=29,
        skipped_at=T0 + 29 * MINUTE,
    )


def test_skip_passes_over_a_run_that_was_missed():
    row = schedule(ScheduleRule(cron="0 2 * * *"))
    assert decide_schedule_run(row, now=T0 + 3 * DAY) == ScheduleDecision(
        expected_row=row,
        cursor=T0 + 2 * DAY + 2 * HOUR,
        next_at=T0 + 3 * DAY + 2 * HOUR,
        skipped=3,
        skipped_at=T0 + 2 * DAY + 2 * HOUR,
    )


def test_coalesce_makes_up_for_all_of_them_with_one_job():
    row = schedule(ScheduleRule(cron="0 2 * * *"), catch_up="coalesce")
    assert decide_schedule_run(row, now=T0 + 3 * DAY) == ScheduleDecision(
        expected_row=row,
        cursor=T0 + 2 * DAY + 2 * HOUR,
        next_at=T0 + 3 * DAY + 2 * HOUR,
        scheduled_time=T0 + 2 * DAY + 2 * HOUR,
        skipped=2,
        skipped_at=T0 + DAY + 2 * HOUR,
    )


@pytest.mark.parametrize(
    ("late", "scheduled_time"), [(5 * MINUTE, T0 + HOUR), (5 * MINUTE + SECOND, None)]
)
def test_a_run_counts_as_missed_after_five_minutes(late, scheduled_time):
    assert decided(schedule(), now=T0 + HOUR + late).scheduled_time == scheduled_time


def test_interval_that_begins_when_the_calendar_ends_never_runs():
    assert Interval(SECOND, datetime.max.replace(tzinfo=UTC)).next_after(T0) is None


def test_years_of_missed_runs_come_to_one_job():
    row = schedule(ScheduleRule(cron="* * * * *", timezone="Europe/Berlin"), catch_up="coalesce")
    decision = decided(row, now=T0 + 3000 * DAY)
    assert decision.scheduled_time == T0 + 3000 * DAY
    assert decision.skipped == 1000
    assert decide_schedule_run(applied(decision), now=T0 + 3000 * DAY) is None


def test_every_missed_run_of_an_interval_is_counted_up_to_the_bound():
    row = schedule(ScheduleRule(every_seconds=1.0))
    assert decided(row, now=T0 + 600 * SECOND).skipped == 599
    assert decided(row, now=T0 + DAY).skipped == 1000


# Clocks and edits


def test_a_clock_set_back_enqueues_nothing_twice():
    row = schedule(ScheduleRule(cron="* * * * *"))
    row = applied(decided(row, now=T0 + 90 * MINUTE))
    assert row.cursor == T0 + 90 * MINUTE
    back = [decide_schedule_run(row, now=T0 + 86 * MINUTE + n * SECOND) for n in range(300)]
    assert set(back) == {None}
    assert decided(row, now=T0 + 91 * MINUTE).scheduled_time == T0 + 91 * MINUTE


def test_a_clock_set_far_back_is_a_problem_that_ends_by_itself():
    row = applied(decided(schedule(ScheduleRule(cron="* * * * *")), now=T0 + 90 * MINUTE))
    told = decided(row, now=T0 + 30 * MINUTE)
    assert "runs until 2027-01-01 01:30:00 UTC" in told.problem
    assert (told.cursor, told.next_at, told.scheduled_time) == (row.cursor, row.next_at, None)
    assert decide_schedule_run(applied(told), now=T0 + 40 * MINUTE) is None
    assert decided(applied(told), now=T0 + 89 * MINUTE).problem == ""
    assert decided(applied(told), now=T0 + 91 * MINUTE).scheduled_time == T0 + 91 * MINUTE


def test_a_new_row_is_planned_from_now_on():
    row = schedule(cursor=None, next_at=None)
    now = T0 + 3 * DAY + 5 * MINUTE
    assert decide_schedule_run(row, now=now) == ScheduleDecision(
        expected_row=row, cursor=now, next_at=T0 + 3 * DAY + HOUR
    )


def test_an_edited_rule_holds_from_now_on():
    row = applied(decided(schedule(ScheduleRule(cron="0 2 * * *")), now=T0 + 2 * HOUR))
    edited = replace(row, spec=replace(row.spec, rule=ScheduleRule(cron="0 14 * * *")))
    at_noon = decided(edited, now=T0 + 12 * HOUR)
    assert at_noon == ScheduleDecision(
        expected_row=edited, cursor=row.cursor, next_at=T0 + 14 * HOUR
    )
    at_four = decided(edited, now=T0 + 16 * HOUR)
    assert at_four == ScheduleDecision(
        expected_row=edited, cursor=T0 + 16 * HOUR, next_at=T0 + DAY + 14 * HOUR
    )


def test_run_that_is_due_by_the_old_and_the_new_rule_counts_as_skipped():
    row = schedule(ScheduleRule(cron="0 2 * * *"))
    edited = replace(row, spec=replace(row.spec, rule=ScheduleRule(cron="0 3 * * *")))
    decision = decided(edited, now=T0 + 4 * HOUR)
    assert (decision.scheduled_time, decision.skipped) == (None, 1)
    assert decision.skipped_at == T0 + 2 * HOUR


def test_edited_schedule_of_a_closed_owner_has_skipped_no_run():
    row = schedule(ScheduleRule(cron="0 2 * * *"), job_owner="acme")
    edited = replace(row, spec=replace(row.spec, rule=ScheduleRule(cron="0 14 * * *")))
    decision = decided(edited, now=T0 + 12 * HOUR)
    updated, _ = apply_decision(
        edited, decision, unfinished=(), taken=False, closed_owners={"acme"}
    )
    assert (updated.next_at, updated.skipped, updated.last_skip_reason) == (
        T0 + 14 * HOUR,
        0,
        row.last_skip_reason,
    )


def test_an_edited_zone_holds_from_now_on():
    row = schedule(ScheduleRule(cron="0 2 * * *"))
    zone = ScheduleRule(cron="0 2 * * *", timezone="Asia/Kathmandu")
    moved = replace(row, spec=replace(row.spec, rule=zone))
    decision = decided(moved, now=T0 + HOUR)
    assert decision.scheduled_time is None
    assert decision.next_at == datetime(2027, 1, 1, 20, 15, tzinfo=UTC)


def test_a_rule_without_any_more_runs_is_idle():
    end = datetime(9920, 1, 1, tzinfo=UTC)
    row = schedule(created_at=end)
    assert row.next_at is None
    assert decide_schedule_run(row, now=end + DAY) is None
    edited = replace(row, next_at=end + HOUR)
    assert decide_schedule_run(edited, now=end + DAY) == ScheduleDecision(
        expected_row=edited, cursor=end, next_at=None
    )


# Broken ones


@pytest.mark.parametrize(
    ("values", "problem"),
    [
        ({"rule": ScheduleRule(cron="61 * * * *")}, "the minute field cannot be '61'"),
        (
            {"rule": ScheduleRule(cron="0 0 * * *", timezone="Mars/Olympus")},
            "not found: use an IANA name",
        ),
        (
            {"rule": ScheduleRule(every_seconds=60.0, timezone="Mars/Olympus")},
            "not found: use an IANA name",
        ),
        ({"rule": ScheduleRule(every_seconds=0.1)}, "from one second to ten years"),
        ({"rule": ScheduleRule(every_seconds=float("inf"))}, "from one second to ten years"),
        ({"rule": ScheduleRule(every_seconds=float("nan"))}, "from one second to ten years"),
        ({"rule": ScheduleRule()}, "pass a cron expression or an interval"),
        (
            {"rule": ScheduleRule(cron="* * * * *", every_seconds=1.0)},
            "pass a cron expression or an",
        ),
        ({"catch_up": "all"}, "'all' is not a valid CatchUp"),
    ],
)
def test_what_cannot_work_is_said_once_and_changes_nothing(values, problem):
    row = schedule()
    row = replace(row, spec=replace(row.spec, **values))
    told = decided(row, now=T0 + DAY)
    assert problem in told.problem
    assert (told.cursor, told.next_at, told.scheduled_time, told.skipped) == (
        row.cursor,
        row.next_at,
        None,
        0,
    )
    assert decide_schedule_run(applied(told), now=T0 + 2 * DAY) is None


def test_a_fixed_schedule_loses_its_problem_at_once():
    row = schedule(problem="the minute field cannot be '61'")
    assert decide_schedule_run(row, now=T0 + MINUTE) == ScheduleDecision(
        expected_row=row, cursor=row.cursor, next_at=row.next_at
    )
    assert decided(row, now=T0 + HOUR).problem == ""


def test_a_job_type_that_others_know_is_left_to_them():
    known = {"shop.other": 1}
    assert decide_schedule_run(schedule(), now=T0 + HOUR + MINUTE, known=known) is None
    assert decide_schedule_run(schedule(), now=T0 + MINUTE, known=known) is None


def test_a_job_type_that_nobody_takes_up_is_a_problem():
    known = {"shop.nightly": 1}
    row = schedule()
    told = decided(row, now=T0 + HOUR + MINUTE + SECOND, known={})
    assert told.problem == (
        "no pump knows the job type 'shop.nightly': deploy the code that declares it, or pause "
        "the schedule"
    )
    assert (told.cursor, told.next_at) == (row.cursor, row.next_at)
    late = decided(applied(told), now=T0 + HOUR + 2 * MINUTE, known=known)
    assert (late.scheduled_time, late.problem) == (T0 + HOUR, "")


def test_a_newer_payload_is_left_to_newer_code():
    row = schedule(payload_version=2)
    assert decide_schedule_run(row, now=T0 + HOUR, known={"shop.nightly": 1}) is None
    assert decided(row, now=T0 + HOUR, known={"shop.nightly": 2}).scheduled_time == T0 + HOUR
    told = decided(row, now=T0 + 2 * HOUR, known={"shop.nightly": 1})
    assert "'shop.nightly' (payload version 2)" in told.problem


def test_a_first_plan_refuses_what_cannot_work():
    with pytest.raises(InvalidOption, match="use five fields"):
        first_run_time(ScheduleRule(cron="hourly"), created_at=T0, now=T0)


# At length


@pytest.mark.parametrize("late", [timedelta(0), 3 * SECOND])
def test_a_day_of_a_frequent_interval_enqueues_every_run(late):
    row = schedule(ScheduleRule(every_seconds=5.0))
    found = minted(row, until=T0 + DAY, late=late)
    assert found == [T0 + n * 5 * SECOND for n in range(1, 17_281)]


@settings(max_examples=100, deadline=None)
@given(
    rule=st.sampled_from(
        (
            ScheduleRule(cron="*/20 * * * *", timezone="Europe/Berlin"),
            ScheduleRule(cron="30 2 * * *", timezone="Europe/Berlin"),
            ScheduleRule(cron="0 0 * * *", timezone="America/Santiago"),
            ScheduleRule(every_seconds=1234.5),
        )
    ),
    catch_up=st.sampled_from(("skip", "coalesce")),
    steps=st.lists(st.integers(-7200, 200_000), max_size=30),
)
def test_no_run_is_enqueued_or_counted_twice_however_the_clock_runs(rule, catch_up, steps):
    start = datetime(2027, 3, 20, tzinfo=UTC)
    row = schedule(rule, created_at=start, catch_up=catch_up)
    now, ticks, skipped = start, [], 0
    for step in steps:
        now += step * SECOND
        decision = decide_schedule_run(row, now=now)
        if decision is not None:
            ticks += [decision.scheduled_time] if decision.scheduled_time else []
            skipped += decision.skipped
            row = applied(decision)
    timetable = rule.timetable(anchor=start)
    assert ticks == sorted(set(ticks))
    assert all(
        timetable.next_after(scheduled_time - SECOND) == scheduled_time for scheduled_time in ticks
    )
    assert row.cursor == start or len(ticks) + skipped == timetable.count(
        since=start, before=row.cursor + SECOND, maximum=10_000
    )


@pytest.mark.parametrize("tags", ["{", "[1]"])
def test_tags_that_are_no_json_object_are_refused(tags):
    with pytest.raises(InvalidOption, match="must be a JSON object"):
        schedule_spec(tags=tags).check()


def test_tags_are_compared_by_what_they_say_and_unreadable_ones_as_text():
    stored = schedule_row(tags='{"a": 1, "b": 2}')
    assert find_changed_fields(stored, schedule_spec(tags='{"b":2,"a":1}')) == []
    broken = schedule_row(tags="{")
    assert find_changed_fields(broken, schedule_spec(tags="{")) == []
    assert find_changed_fields(broken, schedule_spec()) == ["tags"]
