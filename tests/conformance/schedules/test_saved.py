"""Schedules that code saves, the pages of due ones, and runs that are skipped."""

from datetime import timedelta

import pytest

from backwave_django.core.actions import ActionResult
from backwave_django.core.schedules.rules import ScheduleRule
from backwave_django.core.schedules.schedule import (
    DueSchedulesQuery,
    ScheduledRunStatus,
    ScheduleSyncStatus,
    decide_schedule_run,
)
from tests.support.builders import ACTOR, HOUR, MINUTE, SECOND, T0, schedule_row, schedule_spec

DONE, REFUSED, GONE = ActionResult.DONE, ActionResult.REFUSED, ActionResult.GONE
ALL = DueSchedulesQuery(limit=100, known=("shop.pack",))
LATE = T0 + HOUR + 6 * MINUTE


def put(store, name="nightly", *, owner="saved", now=T0, **values):
    return store.save_runtime_schedule(schedule_spec(name, **values), owner=owner, now=now).result


def turn(store, *, now, known=None):
    found = (
        decide_schedule_run(row, now=now, known=known)
        for row in store.load_due_schedules(ALL, now=now).schedules
    )
    return [row.result for row in store.enqueue_runs([*filter(None, found)], now=now).rows]


def test_saving_the_same_values_keeps_a_due_run(store, observe):
    assert put(store, tags='{"a": 1, "b": 2}') is DONE
    before = observe().schedules
    assert put(store, tags='{"b":2,"a":1}', now=T0 + HOUR) is DONE
    assert observe().schedules == before
    assert turn(store, now=T0 + HOUR) == [ScheduledRunStatus.ENQUEUED]
    assert list(observe().actions) == []


def test_new_arguments_reach_the_due_run(store, observe):
    put(store)
    put(store, payload='{"args":[2]}', now=T0 + HOUR)
    assert turn(store, now=T0 + HOUR) == [ScheduledRunStatus.ENQUEUED]
    assert [job["payload"] for job in observe().jobs.values()] == ['{"args":[2]}']


def test_no_save_resumes_a_paused_schedule(store, observe):
    put(store)
    store.pause_schedule("nightly", actor=ACTOR, now=T0)
    put(store, now=LATE)
    put(store, rule=ScheduleRule(every_seconds=1.0), now=LATE)
    row = observe().schedules["nightly"]
    assert (row.enabled, row.missed_at, row.spec.rule.every_seconds) == (False, None, 1.0)


def test_code_reaches_only_its_own_schedules(store, observe):
    store.declare_schedules([schedule_spec("declared")], owner="shop", only_missing=False, now=T0)
    store.save_schedule(schedule_spec("by hand"), actor=ACTOR, now=T0)
    put(store, "other", owner="saved in acme")
    before = observe().schedules
    for name in before:
        assert put(store, name, priority=5) is REFUSED
        assert store.delete_runtime_schedule(name, owner="saved").result is REFUSED
    assert observe().schedules == before


def test_deploys_leave_a_saved_schedule_alone(store, observe):
    put(store)
    before = observe().schedules
    assert store.declare_schedules([], owner="shop", only_missing=False, now=T0) == ()
    (row,) = store.declare_schedules([schedule_spec()], owner="shop", only_missing=False, now=T0)
    assert (row.result, observe().schedules) == (ScheduleSyncStatus.REFUSED, before)


def test_code_and_operators_can_delete_a_saved_schedule(store, observe):
    put(store, "a")
    put(store, "b")
    assert [store.delete_runtime_schedule("a", owner="saved").result for _ in range(2)] == [
        DONE,
        GONE,
    ]
    assert store.delete_schedule("b", actor=ACTOR, now=T0).result is DONE
    assert observe().schedules == {}


def test_only_due_schedules_are_read_oldest_first(store):
    for name, seconds in {"d": 1, "a": 2, "b": 2, "c": 2, "later": 9, "off": 1}.items():
        put(store, name, rule=ScheduleRule(every_seconds=float(seconds)))
    store.pause_schedule("off", actor=ACTOR, now=T0)
    idle = store.load_due_schedules(ALL, now=T0)
    assert (idle.schedules, idle.next_at, idle.has_non_runtime_schedules) == (
        (),
        T0 + SECOND,
        False,
    )
    assert store.load_schedules(after="", limit=10).schedules == ()
    pages, after = [], None
    for _ in range(3):
        query = DueSchedulesQuery(limit=2, known=(), after=after, until=T0 + 2 * SECOND)
        answer = store.load_due_schedules(query, now=T0 + HOUR)
        pages.append(([row.name for row in answer.schedules], answer.full, answer.next_at))
        after = next(((row.next_at, row.name) for row in answer.schedules[::-1]), None)
    assert pages == [
        (["d", "a"], True, None),
        (["b", "c"], True, None),
        ([], False, T0 + 9 * SECOND),
    ]


def test_schedule_that_no_pump_knows_is_read_again_only_by_one_that_does(store):
    put(store, wire_name="other.job")
    assert turn(store, now=LATE, known={}) == [ScheduledRunStatus.NO_RUN]
    assert store.load_due_schedules(ALL, now=LATE).schedules == ()
    assert store.load_due_schedules(
        DueSchedulesQuery(limit=9, known=("other.job",)), now=LATE
    ).schedules


@pytest.mark.parametrize("end", ["next run", "trigger", "acknowledge"])
def test_skipped_run_is_kept_until_somebody_deals_with_it(store, observe, end):
    put(store)
    assert turn(store, now=LATE) == [ScheduledRunStatus.NO_RUN]
    put(store, priority=1, now=LATE)
    assert observe().schedules["nightly"].missed_at == T0 + HOUR
    if end == "next run":
        turn(store, now=T0 + 2 * HOUR)
    else:
        assert getattr(store, f"{end}_schedule")("nightly", actor=ACTOR, now=LATE).result is DONE
    assert observe().schedules["nightly"].missed_at is None
    assert store.acknowledge_schedule("nightly", actor=ACTOR, now=LATE).result is REFUSED


def test_skips_that_the_schedule_asks_for_are_only_counted(store, observe):
    put(store, catch_up="coalesce", no_overlap=True)
    assert turn(store, now=LATE + HOUR) == [ScheduledRunStatus.ENQUEUED]
    assert turn(store, now=T0 + 3 * HOUR) == [ScheduledRunStatus.OVERLAPPED]
    row = observe().schedules["nightly"]
    assert (row.skipped, row.missed_at) == (2, None)


def test_due_run_that_a_new_rule_drops_is_kept_as_skipped(store, observe):
    put(store)
    put(store, rule=ScheduleRule(cron="30 * * * *"), now=LATE)
    row = observe().schedules["nightly"]
    assert (row.missed_at, row.last_skip_reason) == (T0 + HOUR, "changed")
    assert row.next_at == T0 + timedelta(minutes=90)


def test_due_run_that_an_edit_of_the_row_drops_is_reported():
    row = schedule_row(rule=ScheduleRule(cron="1 * * * *"), cursor=T0, next_at=T0 + HOUR)
    decision = decide_schedule_run(row, now=T0 + HOUR)
    assert (decision.scheduled_time, decision.skipped_at) == (None, T0 + HOUR)


def test_renamed_schedule_does_not_overlap_a_job_of_its_old_name(store):
    def declare(name):
        specs, aliases = [schedule_spec(name, no_overlap=True)], {"new": ["unused", "old"]}
        store.declare_schedules(specs, owner="shop", only_missing=False, now=T0, aliases=aliases)

    declare("old")
    store.trigger_schedule("old", actor=ACTOR, now=T0)
    declare("new")
    assert turn(store, now=T0 + HOUR) == [ScheduledRunStatus.OVERLAPPED]


@pytest.mark.parametrize("is_paused", [False, True])
def test_rename_after_a_rollback_continues_from_the_old_name(store, is_paused):
    def declare(name):
        specs, aliases = [schedule_spec(name, no_overlap=True)], {"new": ["old"]}
        store.declare_schedules(specs, owner="shop", only_missing=False, now=T0, aliases=aliases)

    for name in ("old", "new", "old"):
        declare(name)
    store.trigger_schedule("old", actor=ACTOR, now=T0)
    if is_paused:
        store.pause_schedule("old", actor=ACTOR, now=T0)
    declare("new")
    assert turn(store, now=T0 + HOUR) == ([] if is_paused else [ScheduledRunStatus.OVERLAPPED])
