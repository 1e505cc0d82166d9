"""Ticks become jobs: each once, and only as long as the schedule is as it was seen."""

from collections.abc import Callable
from datetime import timedelta

import pytest

from backwave_django.core.contract import Store
from backwave_django.core.lifecycle.states import JobState
from backwave_django.core.schedules.rules import ScheduleRule
from backwave_django.core.schedules.schedule import (
    ScheduleDecision,
    ScheduledRunResult,
    ScheduledRunStatus,
    ScheduleRow,
    decide_schedule_run,
)
from tests.conformance.subjects import Subject
from tests.support.builders import (
    ACTOR,
    DAY,
    HOUR,
    MINUTE,
    SECOND,
    T0,
    claim_request,
    edges_to,
    gave_up,
    new_job,
    schedule_spec,
    succeeded,
)
from tests.support.memory_store import Snapshot

Observe = Callable[[], Snapshot]
ENQUEUED, OVERLAPPED = ScheduledRunStatus.ENQUEUED, ScheduledRunStatus.OVERLAPPED
NO_RUN, STALE = ScheduledRunStatus.NO_RUN, ScheduledRunStatus.STALE


def declare(store, *specs, now=T0):
    store.declare_schedules(specs or (schedule_spec(),), owner="shop", only_missing=False, now=now)


def decisions(store, *, now, known=None):
    """What a pump would decide about the schedules as they are."""
    read = store.load_schedules(after="", limit=100).schedules
    found = [decide_schedule_run(one, now=now, known=known) for one in read]
    return [one for one in found if one is not None]


def turn(store, *, now):
    """Decide and mint, as a pump does; say what came of it."""
    return [
        (row.name, row.result)
        for row in store.enqueue_runs(decisions(store, now=now), now=now).rows
    ]


def row(snapshot: Snapshot, name: str = "nightly") -> ScheduleRow:
    return snapshot.schedules[name]


def ticks(snapshot: Snapshot) -> list[object]:
    return sorted(job["scheduled_for"] for job in snapshot.jobs.values())  # type: ignore[type-var]  # instants


def test_a_due_run_becomes_a_job(store: Store, observe: Observe) -> None:
    declare(store, schedule_spec(priority=5, tags='{"team": "ops"}', limit_key="k", about="x"))
    now = T0 + HOUR + 3 * SECOND
    answer = store.enqueue_runs(decisions(store, now=now), now=now)
    (job_id,) = observe().jobs
    assert answer.rows == (ScheduledRunResult("nightly", ENQUEUED, job_id),)
    job = observe().jobs[job_id]
    expected = {
        "state": JobState.SCHEDULED, "schedule": "nightly", "scheduled_for": T0 + HOUR,
        "due_at": now, "wire_name": "shop.pack", "queue": "default", "priority": 5,
        "payload": '{"args":[1]}', "payload_version": 1, "tags": {"team": "ops"},
        "limit_key": "k", "about": "x", "run": 0, "spent": 0, "deadline": None, "unique_key": None,
    }  # fmt: skip
    assert {name: job[name] for name in expected} == expected
    assert (row(observe()).cursor, row(observe()).next_at) == (T0 + HOUR, T0 + 2 * HOUR)


def test_a_claim_carries_the_scheduled_time(store: Store) -> None:
    declare(store)
    for late in (T0 + HOUR + 100 * SECOND, T0 + 2 * HOUR + 100 * SECOND):
        turn(store, now=late)
    jobs = store.claim(claim_request(), now=T0 + DAY).jobs
    assert [(job.schedule, job.scheduled_for) for job in jobs] == [
        ("nightly", T0 + HOUR),
        ("nightly", T0 + 2 * HOUR),
    ]


def test_a_decision_applies_once(store: Store, observe: Observe) -> None:
    declare(store)
    made = decisions(store, now=T0 + HOUR)
    assert store.enqueue_runs(made, now=T0 + HOUR).rows[0].result is ENQUEUED
    after = observe()
    assert store.enqueue_runs(made, now=T0 + HOUR).rows == (ScheduledRunResult("nightly", STALE),)
    assert observe() == after


@pytest.mark.parametrize(
    "change",
    [
        lambda store: store.pause_schedule("nightly", actor=ACTOR, now=T0),
        lambda store: store.declare_schedules([], owner="shop", only_missing=False, now=T0),
        lambda store: declare(store, schedule_spec(rule=ScheduleRule(cron="5 * * * *"))),
        lambda store: declare(
            store, schedule_spec(rule=ScheduleRule(cron="0 * * * *", timezone="Europe/Berlin"))
        ),
        lambda store: turn(store, now=T0 + HOUR),
    ],
    ids=["paused", "retired", "edited", "moved", "minted"],
)
def test_a_schedule_that_changed_meanwhile_is_left_alone(
    store: Store, observe: Observe, change: Callable[[Store], object]
) -> None:
    declare(store)
    made = decisions(store, now=T0 + HOUR)
    change(store)
    before = observe()
    assert store.enqueue_runs(made, now=T0 + HOUR).rows == (ScheduledRunResult("nightly", STALE),)
    assert observe() == before


def test_a_schedule_that_is_gone_is_left_alone(store: Store, observe: Observe) -> None:
    store.save_schedule(schedule_spec(), actor=ACTOR, now=T0)
    made = decisions(store, now=T0 + HOUR)
    store.delete_schedule("nightly", actor=ACTOR, now=T0)
    assert store.enqueue_runs(made, now=T0 + HOUR).rows == (ScheduledRunResult("nightly", STALE),)
    assert observe().jobs == {}


def test_a_job_that_was_edited_meanwhile_is_enqueued_as_it_is_now(
    store: Store, observe: Observe
) -> None:
    declare(store)
    made = decisions(store, now=T0 + HOUR)
    declare(store, schedule_spec(queue="bulk"))
    assert store.enqueue_runs(made, now=T0 + HOUR).rows[0].result is ENQUEUED
    assert [job["queue"] for job in observe().jobs.values()] == ["bulk"]


def test_runs_of_many_schedules_are_enqueued_together(store: Store, observe: Observe) -> None:
    names = [f"s{number:02}" for number in range(20)]
    declare(store, *(schedule_spec(name) for name in names))
    assert turn(store, now=T0 + HOUR) == [(name, ENQUEUED) for name in names]
    assert sorted(str(job["schedule"]) for job in observe().jobs.values()) == names


def test_missed_runs_are_counted(store: Store, observe: Observe) -> None:
    declare(store, schedule_spec("a"), schedule_spec("b", catch_up="coalesce"))
    now = T0 + 3 * DAY + 30 * MINUTE
    assert turn(store, now=now) == [("a", NO_RUN), ("b", ENQUEUED)]
    a, b = row(observe(), "a"), row(observe(), "b")
    last = T0 + 3 * DAY
    assert (a.skipped, a.last_skipped_at, a.last_skip_reason) == (72, last, "missed")
    assert (b.skipped, b.last_skipped_at, b.last_skip_reason) == (71, last - HOUR, "missed")
    assert ticks(observe()) == [last]
    assert turn(store, now=last + HOUR) == [("a", ENQUEUED), ("b", ENQUEUED)]


def test_no_overlap_skips_the_run_and_says_so(store: Store, observe: Observe) -> None:
    declare(store, schedule_spec(no_overlap=True))
    assert turn(store, now=T0 + HOUR) == [("nightly", ENQUEUED)]
    (job,) = store.claim(claim_request(lease_duration=DAY), now=T0 + HOUR).jobs
    assert turn(store, now=T0 + 2 * HOUR) == [("nightly", OVERLAPPED)]
    found = row(observe())
    assert (found.skipped, found.last_skipped_at, found.last_skip_reason) == (
        1,
        T0 + 2 * HOUR,
        "overlap",
    )
    assert (found.cursor, found.next_at) == (T0 + 2 * HOUR, T0 + 3 * HOUR)
    store.report([succeeded(job)], now=T0 + 2 * HOUR)
    assert turn(store, now=T0 + 3 * HOUR) == [("nightly", ENQUEUED)]
    assert ticks(observe()) == [T0 + HOUR, T0 + 3 * HOUR]


@pytest.mark.parametrize("end", [succeeded, gave_up])
def test_no_overlap_lets_one_run_wait_for_a_catch_up(store: Store, observe: Observe, end) -> None:
    # A job's creation time is the store's own, which lies between these two.
    long_ago = T0.replace(year=2000)
    declare(store, schedule_spec(no_overlap=True, catch_up="coalesce"), now=long_ago)
    assert turn(store, now=long_ago + HOUR) == [("nightly", ENQUEUED)]
    (catch_up,) = store.claim(claim_request(lease_duration=DAY), now=T0).jobs

    assert turn(store, now=T0) == [("nightly", ENQUEUED)]
    assert not store.claim(claim_request(), now=T0).jobs
    assert turn(store, now=T0 + HOUR) == [("nightly", OVERLAPPED)]

    store.report([end(catch_up)], now=T0 + HOUR)
    (waited,) = store.claim(claim_request(lease_duration=DAY), now=T0 + HOUR).jobs
    assert waited.scheduled_for == T0
    assert turn(store, now=T0 + 2 * HOUR) == [("nightly", OVERLAPPED)]


def test_a_job_made_by_hand_counts_as_an_earlier_one(store: Store, observe: Observe) -> None:
    declare(store, schedule_spec(no_overlap=True), schedule_spec("other"))
    store.trigger_schedule("nightly", actor=ACTOR, now=T0)
    assert turn(store, now=T0 + HOUR) == [("nightly", OVERLAPPED), ("other", ENQUEUED)]


def test_run_that_waits_for_other_jobs_is_not_overlapped(store: Store) -> None:
    declare(store, schedule_spec(no_overlap=True))
    store.enqueue([new_job(1), new_job(2, schedule="nightly", parents=edges_to(1))])
    assert turn(store, now=T0 + HOUR) == [("nightly", OVERLAPPED)]


def test_overlap_is_fine_unless_it_is_forbidden(store: Store, observe: Observe) -> None:
    declare(store)
    for hour in (1, 2, 3):
        assert turn(store, now=T0 + hour * HOUR) == [("nightly", ENQUEUED)]
    assert len(observe().jobs) == 3


def test_no_run_gets_a_second_job_even_when_the_cursor_goes_back(
    store: Store, observe: Observe
) -> None:
    declare(store)
    turn(store, now=T0 + HOUR)
    store.pause_schedule("nightly", actor=ACTOR, now=T0 + HOUR)
    # The clock was set back by an hour when somebody resumed it.
    store.resume_schedule("nightly", actor=ACTOR, now=T0 + MINUTE)
    assert row(observe()).next_at == T0 + HOUR
    assert turn(store, now=T0 + HOUR) == [("nightly", NO_RUN)]
    assert ticks(observe()) == [T0 + HOUR]
    assert turn(store, now=T0 + 2 * HOUR) == [("nightly", ENQUEUED)]


def test_a_problem_is_kept_until_it_is_over(store: Store, observe: Observe) -> None:
    declare(store)
    late = T0 + HOUR + 2 * MINUTE
    store.enqueue_runs(decisions(store, now=late, known={}), now=late)
    assert "no pump knows the job type 'shop.pack'" in row(observe()).problem
    assert row(observe()).cursor == T0
    assert turn(store, now=late) == [("nightly", ENQUEUED)]
    assert row(observe()).problem == ""


def test_a_broken_schedule_stops_no_other(store: Store, observe: Observe) -> None:
    store.save_schedule(
        schedule_spec("bad", rule=ScheduleRule(cron="61 * * * *")), actor=ACTOR, now=T0
    )
    zone = ScheduleRule(cron="0 * * * *", timezone="Mars/Olympus")
    store.save_schedule(schedule_spec("far", rule=zone), actor=ACTOR, now=T0)
    declare(store)
    assert turn(store, now=T0 + HOUR) == [("nightly", ENQUEUED)]
    assert "not found" in row(observe(), "far").problem
    assert "the minute field" in row(observe(), "bad").problem


def test_any_priority_a_row_may_hold_fits_a_job(store: Store, observe: Observe) -> None:
    store.save_schedule(schedule_spec(priority=-32768), actor=ACTOR, now=T0)
    assert turn(store, now=T0 + HOUR) == [("nightly", ENQUEUED)]
    assert [job["priority"] for job in observe().jobs.values()] == [-100]


def test_instants_are_kept_to_the_microsecond(store: Store, observe: Observe) -> None:
    start = T0 + timedelta(microseconds=123_456)
    declare(store, schedule_spec(rule=ScheduleRule(every_seconds=1.000001)), now=start)
    assert turn(store, now=T0 + 2 * SECOND) == [("nightly", ENQUEUED)]
    assert ticks(observe()) == [T0 + timedelta(seconds=1, microseconds=1)]
    assert decisions(store, now=T0 + 2 * SECOND) == []


@pytest.mark.row_locks
def test_a_schedule_that_another_transaction_holds_is_left_for_later(
    subject: Subject, store: Store, observe: Observe
) -> None:
    declare(store, schedule_spec("a"), schedule_spec("b"))
    with subject.hold_schedule("a"):
        assert turn(store, now=T0 + HOUR) == [("a", STALE), ("b", ENQUEUED)]
    assert turn(store, now=T0 + HOUR) == [("a", ENQUEUED)]


def test_an_unforeseen_decision_is_applied_as_it_is(store: Store, observe: Observe) -> None:
    declare(store)
    (expected_row,) = store.load_schedules(after="", limit=1).schedules
    decision = ScheduleDecision(
        expected_row=expected_row, cursor=T0 + DAY, next_at=None, problem="over"
    )
    assert store.enqueue_runs([decision], now=T0).rows == (ScheduledRunResult("nightly", NO_RUN),)
    found = row(observe())
    assert (found.cursor, found.next_at, found.problem) == (T0 + DAY, None, "over")
