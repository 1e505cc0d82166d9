from datetime import timedelta
from uuid import UUID

from backwave_django.core.bounds import DUE_SCHEDULES_BATCH, SCHEDULE_EDIT_CHECK_BATCH
from backwave_django.core.driver import commands as c
from backwave_django.core.driver import events as e
from backwave_django.core.schedules.rules import ScheduleRule
from backwave_django.core.schedules.schedule import (
    DueSchedulesQuery,
    EnqueueRunsResult,
    ScheduledRunResult,
    ScheduledRunStatus,
    SchedulePage,
    decide_schedule_run,
)
from tests.support.builders import schedule_row
from tests.support.core.drivers import (
    SECOND,
    SETTLE,
    T0,
    at,
    claimed,
    heartbeat_returned,
    jobs_settled,
    new_driver,
    require_time,
)

KNOWN = {"shop.pack": 1}
LOAD = c.LoadDueSchedules(query=DueSchedulesQuery(limit=DUE_SCHEDULES_BATCH, known=("shop.pack",)))
REVIEW = c.LoadSchedules(limit=SCHEDULE_EDIT_CHECK_BATCH)


def schedule(name="s", *, every=10.0, cursor=T0, **values):
    given = {
        "name": name,
        "rule": ScheduleRule(every_seconds=every),
        "wire_name": "shop.pack",
        "cursor": cursor,
        "next_at": cursor + timedelta(seconds=every),
        "created_at": T0,
    }
    return schedule_row(**{**given, **values})


def loaded(*schedules, full=False, **more):
    answer = SchedulePage(schedules=schedules, full=full, clock=T0, **more)
    return e.SchedulesLoaded(answer=answer)


def minted(*rows):
    return e.RunsEnqueued(answer=EnqueueRunsResult(rows=rows, clock=T0))


def resting(*schedules, **settings):
    """A driver after its first turn, which read ``schedules``; nothing is in flight."""
    driver = begun(**settings)
    driver.step(loaded(*schedules), now=T0)
    driver.step(jobs_settled(), now=T0)
    return driver


def begun(**settings):
    """A driver that polls rarely, and now reads schedules for the first time."""
    driver = new_driver(**{"job_versions": KNOWN, "poll_interval": 30 * SECOND, **settings})
    driver.step(e.Ticked(), now=T0)
    assert driver.step(heartbeat_returned(), now=T0)[-1] == LOAD
    driver.step(claimed(), now=T0)
    return driver


def looked(driver, *schedules, now, **more):
    """What a driver says to schedules that it is about to look at."""
    assert driver.step(e.Ticked(), now=now) == (LOAD,)
    return driver.step(loaded(*schedules, **more), now=now)


def recovered(driver, *, now):
    """What a driver says once it is in contact again after a fault."""
    driver.step(e.Ticked(), now=now)
    driver.step(heartbeat_returned(), now=now)
    return driver.step(e.SweepReturned(answer=jobs_settled().answer), now=now)


def test_a_driver_leaves_schedules_alone_by_default():
    driver = new_driver()
    driver.step(e.Ticked(), now=T0)
    assert LOAD not in driver.step(heartbeat_returned(), now=T0)
    driver.step(claimed(), now=T0)
    assert driver.step(jobs_settled(), now=T0) == ()


def test_schedules_are_looked_at_with_the_first_maintenance():
    assert resting().wake_at == at(5)


def test_a_driver_wakes_for_the_next_run():
    driver = resting(schedule(every=3.25), schedule("t", every=60.0))
    assert driver.wake_at == at(3.25)
    assert driver.step(e.Ticked(), now=at(3.25)) == (LOAD,)


def test_a_due_run_is_enqueued_immediately():
    row = schedule(every=1.0)
    driver = resting(row)
    decision = decide_schedule_run(row, now=at(1))
    assert decision is not None
    assert looked(driver, row, now=at(1)) == (c.EnqueueRuns(decisions=(decision,)),)


def test_enqueued_runs_ask_for_a_poll_immediately():
    driver = resting(schedule(every=1.0))
    looked(driver, schedule(every=1.0), now=at(1))
    asked = driver.step(
        minted(ScheduledRunResult("s", ScheduledRunStatus.ENQUEUED, UUID(int=1))), now=at(1)
    )
    assert [type(one) for one in asked] == [c.Claim]


def test_no_poll_follows_when_no_run_was_enqueued():
    driver = resting(schedule(every=1.0))
    looked(driver, schedule(every=1.0), now=at(1))
    rows = (
        ScheduledRunResult("s", ScheduledRunStatus.STALE),
        ScheduledRunResult("t", ScheduledRunStatus.OVERLAPPED),
    )
    assert driver.step(minted(*rows), now=at(1)) == ()


def test_the_run_after_one_that_was_decided_about_wakes_the_driver():
    driver = resting(schedule(every=1.0))
    looked(driver, schedule(every=1.0), now=at(1))
    driver.step(minted(ScheduledRunResult("s", ScheduledRunStatus.STALE)), now=at(1))
    assert driver.wake_at == at(2)


def test_a_broken_schedule_stops_no_other():
    good, bad = schedule(every=1.0), schedule("bad", rule=ScheduleRule(cron="61 * * * *"))
    driver = resting(good)
    (mint,) = looked(driver, bad, good, now=at(1))
    assert isinstance(mint, c.EnqueueRuns)
    assert [(one.name, one.scheduled_time) for one in mint.decisions] == [
        ("bad", None),
        ("s", at(1)),
    ]
    assert "the minute field" in mint.decisions[0].problem


def test_what_is_left_to_others_does_not_keep_the_driver_awake():
    strange = schedule(every=1.0, wire_name="other.job")
    driver = resting(strange)
    assert looked(driver, strange, now=at(1)) == ()
    assert require_time(driver.wake_at) == at(5)


def test_a_driver_wakes_for_a_run_that_it_has_not_read():
    driver = begun()
    driver.step(loaded(next_at=at(2)), now=T0)
    driver.step(jobs_settled(), now=T0)
    assert driver.wake_at == at(2)


def page_after(name, *, until):
    query = DueSchedulesQuery(
        limit=DUE_SCHEDULES_BATCH, known=("shop.pack",), after=(at(1), name), until=until
    )
    return c.LoadDueSchedules(query=query)


def test_sweeps_and_the_inbox_have_their_turn_between_pages_of_due_schedules():
    driver = resting()
    (mint,) = looked(driver, schedule("a", every=1.0), now=at(5), full=True)
    assert isinstance(mint, c.EnqueueRuns)
    assert driver.step(minted(), now=at(5)) == (SETTLE,)
    assert driver.step(jobs_settled(), now=at(5)) == ()
    assert driver.step(e.InboxEmpty(), now=at(5)) == (page_after("a", until=at(5)),)


def test_runs_that_become_due_do_not_begin_the_pages_again():
    driver = resting(schedule(every=1.0))
    looked(driver, schedule("a", every=1.0), now=at(1), full=True)
    assert driver.step(minted(), now=at(2)) == ()
    assert driver.step(e.InboxEmpty(), now=at(2)) == (page_after("a", until=at(1)),)
    driver.step(loaded(schedule("b", every=1.0), full=True), now=at(2))
    driver.step(minted(), now=at(3))
    assert driver.step(e.InboxEmpty(), now=at(3)) == (page_after("b", until=at(1)),)
    assert driver.step(loaded(next_at=at(2)), now=at(3)) == (LOAD,)


def test_pages_continue_after_a_fault():
    driver = resting(schedule(every=1.0))
    (mint,) = looked(driver, schedule("a", every=1.0), now=at(1), full=True)
    driver.step(e.StoreFaulted(commands=(mint,), problem="gone"), now=at(1))
    assert recovered(driver, now=at(31))[-1] == SETTLE
    driver.step(claimed(), now=at(31))
    driver.step(jobs_settled(), now=at(31))
    assert driver.step(e.InboxEmpty(), now=at(31)) == (page_after("a", until=at(1)),)


def reviewing():
    driver = begun()
    driver.step(loaded(has_non_runtime_schedules=True), now=T0)
    driver.step(jobs_settled(), now=T0)
    assert driver.step(e.InboxEmpty(), now=T0) == (REVIEW,)
    return driver


def test_each_round_of_upkeep_reviews_one_page_for_edits():
    driver = reviewing()
    assert driver.step(loaded(schedule("a"), full=True), now=T0) == ()
    assert driver.wake_at == at(5)
    looked(driver, now=at(5), has_non_runtime_schedules=True)
    driver.step(jobs_settled(), now=at(5))
    following = c.LoadSchedules(limit=SCHEDULE_EDIT_CHECK_BATCH, after="a")
    assert driver.step(e.InboxEmpty(), now=at(5)) == (following,)


def test_review_continues_while_it_finds_edits():
    driver = reviewing()
    driver.step(loaded(schedule("a", next_at=None), full=True), now=T0)
    driver.step(minted(), now=T0)
    following = c.LoadSchedules(limit=SCHEDULE_EDIT_CHECK_BATCH, after="a")
    assert driver.step(e.InboxEmpty(), now=T0) == (following,)


def test_after_a_fault_decisions_are_made_again():
    driver = resting(schedule(every=1.0))
    (mint,) = looked(driver, schedule(every=1.0), now=at(1))
    driver.step(e.StoreFaulted(commands=(mint,), problem="gone"), now=at(1))
    assert recovered(driver, now=at(31))[-1] == LOAD


def test_a_look_that_got_no_answer_is_taken_again():
    driver = resting(schedule(every=1.0))
    driver.step(e.Ticked(), now=at(1))
    driver.step(e.StoreFaulted(commands=(LOAD,), problem="gone"), now=at(1))
    assert recovered(driver, now=at(31))[-1] == LOAD


def test_one_turn_carries_one_of_the_maintenance_commands():
    driver = resting()
    assert driver.step(e.Ticked(), now=at(5)) == (LOAD,)
    assert driver.step(loaded(), now=at(5)) == (SETTLE,)


def test_a_schedule_without_a_next_run_wakes_nobody():
    driver = resting(schedule(every=1.0))
    (mint,) = looked(driver, schedule(rule=ScheduleRule(), next_at=None), now=at(1))
    assert isinstance(mint, c.EnqueueRuns)
    driver.step(minted(ScheduledRunResult("s", ScheduledRunStatus.NO_RUN)), now=at(1))
    assert driver.wake_at == at(5)


def test_dead_pumps_that_are_found_twice_go_before_the_sweeps_once():
    driver = begun()
    for _ in range(2):
        driver.step(e.DeadPumpsFound(pumps=(UUID(int=7),)), now=T0)
    assert driver.step(loaded(), now=T0) == (c.ExpireDeadPumpLeases(pumps=(UUID(int=7),)),)
    assert driver.step(e.SweepReturned(answer=jobs_settled().answer), now=T0) == (SETTLE,)
