import pytest

from backwave_django.core.driver import commands as c
from backwave_django.core.driver import events as e
from backwave_django.core.driver.commands import CancelReason
from backwave_django.core.lifecycle.crashes import (
    CrashSuspectTracker,
    LostAttempt,
    NextState,
    ProcessKind,
    next_state_after_loss,
)
from backwave_django.core.lifecycle.outcomes import LOST_ATTEMPT_FAILURE, Failure, OutcomeKind
from backwave_django.core.lifecycle.retries import Retry
from backwave_django.core.lifecycle.states import Cause, JobState
from tests.support.core.drivers import (
    DRAIN,
    RETRY_WITHOUT_JITTER,
    T0,
    TICK,
    advance_with_idle_store,
    at,
    attempt_cancelled,
    attempt_failed,
    cancel,
    claimed,
    empty_result_for,
    job,
    lease,
    report_applied,
    reported_outcome,
    started_driver,
)
from tests.support.core.steps import HURRY

SEGFAULT = Failure("backwave_django.JobCrashed", "killed by SIGSEGV")


def crashed(number: int) -> e.AttemptCrashed:
    return e.AttemptCrashed(lease_id=lease(number), started_at=T0, failure=SEGFAULT)


def lost(times: int, *, at_most_once: bool = False) -> NextState:
    """What follows from a loss after so many others."""
    loss = LostAttempt(job(1).job_id, T0, times, at_most_once, RETRY_WITHOUT_JITTER.encode())
    return next_state_after_loss(loss, now=at(100))


def test_lost_job_keeps_its_place_three_times_then_waits_like_a_failure():
    assert [lost(times).due_at for times in range(6)] == [T0, T0, T0, at(110), at(120), at(140)]


def test_tenth_loss_in_a_row_is_the_end():
    assert [lost(times).state for times in (8, 9)] == ["scheduled", "dead_lettered"]
    assert lost(9).cause is Cause.LAPSED


def test_job_that_must_not_start_twice_ends_with_its_first_loss():
    assert lost(0, at_most_once=True) == NextState(JobState.DEAD_LETTERED, cause=Cause.INTERRUPTED)


@pytest.mark.parametrize(
    ("fields", "due_at", "cause"),
    [
        ({}, at(11), None),
        ({"crashed": 1, "spent": 1}, at(21), None),
        ({"crashed": 2, "retry": Retry().encode()}, None, Cause.CRASHED),
        ({"spent": 2}, None, Cause.CRASHED),
        ({"at_most_once": True}, None, Cause.CRASHED),
    ],
)
def test_crash_is_retried_like_a_failure_but_never_a_third_time(fields, due_at, cause):
    driver = started_driver(job(1, **fields), pool_size=1)
    outcome = reported_outcome(driver.step(crashed(1), now=at(1)))
    assert (outcome.kind, outcome.due_at, outcome.cause) == (OutcomeKind.CRASHED, due_at, cause)
    assert outcome.failure == SEGFAULT


def test_process_that_ended_together_with_others_is_a_loss():
    driver = started_driver(job(1, lost=1), pool_size=1)
    event = e.AttemptLost(lease_id=lease(1), started_at=T0)
    outcome = reported_outcome(driver.step(event, now=at(1)))
    assert (outcome.kind, outcome.due_at) == (OutcomeKind.LAPSED, T0)
    assert outcome.failure == LOST_ATTEMPT_FAILURE


def begun(driver, *jobs, now=T0):
    """Let a claim bring jobs; return which of them get a process of their own."""
    commands = driver.step(claimed(*jobs), now=now)
    if commands and isinstance(commands[0], c.StartTrials):
        commands = driver.step(empty_result_for(commands[0]), now=now)
    (execute,) = (one for one in commands if isinstance(one, c.Execute))
    return {job.job_id.int for job in jobs if job.lease_id in execute.own_process}


def after_first(event, *, now, **settings):
    """A driver whose first body has ended, with the next claim under way."""
    driver = started_driver(job(1), pool_size=1, **settings)
    driver.step(event, now=now)
    driver.step(report_applied(1), now=now)
    return driver


def test_suspects_get_a_process_of_their_own():
    driver = after_first(attempt_failed(1), now=at(1))
    suspects = (job(2), job(3, lost=1), job(4, crashed=1))
    for one, apart in zip(suspects, (set(), {3}, {4}), strict=True):
        driver = after_first(attempt_failed(1), now=at(1))
        assert begun(driver, one, now=at(1)) == apart


def test_async_jobs_stay_together_after_one_loss_unless_they_are_declared_to_have_a_process():
    on_loop = {"on_loop": frozenset({"shop.pack"})}
    driver = after_first(attempt_failed(1), now=at(1), **on_loop)
    assert begun(driver, job(2, lost=1), now=at(1)) == set()
    for suspect in (job(2, lost=2), job(2, crashed=1)):
        assert begun(after_first(attempt_failed(1), now=at(1), **on_loop), suspect, now=at(1)) == {
            2
        }
    driver = after_first(
        attempt_failed(1), now=at(1), **on_loop, own_process=frozenset({"shop.pack"})
    )
    assert begun(driver, job(2), now=at(1)) == {2}


def test_after_a_crash_the_whole_type_is_suspected_for_an_hour():
    assert begun(after_first(crashed(1), now=at(1)), job(2), now=at(1)) == {2}
    other = job(2, wire_name="shop.count")
    assert begun(after_first(crashed(1), now=at(1)), other, now=at(1)) == set()
    assert begun(after_first(crashed(1), now=at(1)), job(2), now=at(3601)) == set()


def test_type_that_ignored_its_timeout_is_suspected():
    driver = started_driver(job(1), pool_size=1, timeouts=HURRY)
    advance_with_idle_store(driver, 3)
    assert driver.step(TICK, now=at(8))[0] == c.ReplaceSlot(lease_id=lease(1))
    assert begun(driver, job(2), now=at(8)) == {2}


@pytest.mark.parametrize(
    ("history", "fields", "on_threads", "in_processes"),
    [
        ((), {}, None, ProcessKind.POOLED),
        ((), {"lost": 1}, ProcessKind.NEW, ProcessKind.NEW),
        ((), {"crashed": 1}, ProcessKind.NEW, ProcessKind.NEW),
        ((), {"wire_name": "apart"}, ProcessKind.NEW, ProcessKind.NEW),
        (("crash",), {"wire_name": "async"}, None, None),
        (("crash",), {}, ProcessKind.NEW, ProcessKind.POOLED),
        (("hang",), {}, ProcessKind.POOLED, ProcessKind.POOLED),
        (("crash", "hang"), {}, ProcessKind.NEW, ProcessKind.POOLED),
    ],
)
def test_kind_of_process_follows_the_job_and_its_types_last_hour(
    history, fields, on_threads, in_processes
):
    leased = job(1, **fields)
    for uses_processes, expected in ((False, on_threads), (True, in_processes)):
        tracker = CrashSuspectTracker(
            frozenset({"apart"}), on_loop=frozenset({"async"}), uses_processes=uses_processes
        )
        for event in history:
            note = tracker.note_crash if event == "crash" else tracker.note_ignored_timeout
            note(leased.wire_name, now=T0)
        assert tracker.choose_process(leased, now=at(3599)) is expected


def test_timeout_runs_once_the_process_is_there():
    driver = after_first(attempt_failed(1), now=at(1), timeouts=HURRY)
    assert begun(driver, job(2, lost=1), now=at(1)) == {2}
    assert not any(isinstance(one, c.SignalCancel) for one in driver.step(TICK, now=at(4.5)))
    driver.step(e.AttemptBegan(lease_id=lease(2)), now=at(4.5))
    driver.step(e.AttemptBegan(lease_id=lease(9)), now=at(4.5))  # it has ended meanwhile
    assert cancel(2, CancelReason.TIMEOUT) in driver.step(TICK, now=at(7.5))


def test_shutdown_ends_what_must_not_start_twice_and_may_have_begun():
    driver = started_driver(job(1, at_most_once=True), pool_size=1)
    driver.step(DRAIN, now=T0)
    outcome = reported_outcome(driver.step(attempt_cancelled(1, now=at(2)), now=at(2)))
    assert (outcome.kind, outcome.state, outcome.cause) == (
        OutcomeKind.RELEASED,
        JobState.DEAD_LETTERED,
        Cause.INTERRUPTED,
    )


def test_shutdown_gives_back_what_has_not_begun():
    driver = started_driver(job(1, at_most_once=True), pool_size=1)
    event = e.AttemptReleased(lease_id=lease(1), started_at=T0)
    assert reported_outcome(driver.step(event, now=T0)).state is JobState.SCHEDULED


def test_timeout_of_what_must_not_start_twice_is_final():
    driver = started_driver(job(1, at_most_once=True), pool_size=1, timeouts=HURRY)
    advance_with_idle_store(driver, 3)
    assert reported_outcome(driver.step(attempt_cancelled(1), now=at(4))).cause is Cause.TIMED_OUT
