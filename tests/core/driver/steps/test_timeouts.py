from datetime import datetime, timedelta
from itertools import product
from typing import Any

import pytest

from backwave_django.core.driver import commands as c
from backwave_django.core.driver import events as e
from backwave_django.core.driver.driver import Driver
from backwave_django.core.groups import PumpStopConditions
from backwave_django.core.lifecycle.outcomes import Failure, OutcomeKind
from backwave_django.core.lifecycle.retries import Retry
from backwave_django.core.lifecycle.states import Cause, JobState
from tests.support.core.drivers import (
    EXPIRE,
    SETTLE,
    T0,
    TICK,
    advance_with_idle_store,
    answer_with_empty_results,
    at,
    attempt_cancelled,
    attempt_succeeded,
    busy_claim,
    cancel,
    claim,
    claimed,
    heartbeat,
    heartbeat_returned,
    job,
    jobs,
    jobs_settled,
    lease,
    new_driver,
    release_unknown_leases,
    report,
    reported_outcome,
    started_driver,
)
from tests.support.core.steps import HURRY, timed_out


def beat(driver: Driver, *, now: datetime, **news: Any) -> tuple[c.LocalCommand, ...]:
    """Let a heartbeat bring news; return what the driver does about it at once."""
    driver.step(e.CancelHinted(), now=now)
    done = driver.step(heartbeat_returned(**news), now=now)
    answer_with_empty_results(driver, done, now=now)
    return tuple(one for one in done if isinstance(one, c.LocalCommand))


# Lost leases


def test_a_lost_lease_abandons_the_attempt():
    driver = started_driver(*jobs(1, 2), pool_size=2)
    assert beat(driver, now=at(0.5), lost=(1,)) == (
        cancel(1, c.CancelReason.LEASE_LOST),
        c.AbandonAttempt(lease_id=lease(1)),
    )


def test_an_abandoned_job_function_holds_its_slot_until_it_ends():
    driver = started_driver(*jobs(1, 2), pool_size=2)
    beat(driver, now=at(0.5), lost=(1,))
    assert driver.step(TICK, now=at(1)) == ()
    assert driver.step(attempt_succeeded(1), now=at(1)) == (busy_claim(1),)


def test_the_late_outcome_of_a_lost_lease_is_dropped():
    driver = started_driver(*jobs(1, 2), pool_size=3)
    beat(driver, now=at(0.5), lost=(1,))
    assert driver.step(attempt_cancelled(1), now=at(0.7)) == (busy_claim(2),)
    driver.step(claimed(), now=at(0.7))
    assert driver.step(e.CancelHinted(), now=at(0.8)) == (heartbeat(2),)


def test_a_buffered_outcome_of_a_lost_lease_is_dropped():
    driver = started_driver(*jobs(1, 2), pool_size=2)
    driver.step(e.CancelHinted(), now=at(0.5))
    driver.step(attempt_succeeded(1), now=at(0.5))
    assert driver.step(heartbeat_returned(lost=(1,)), now=at(0.5)) == ()
    assert driver.step(e.InboxEmpty(), now=at(0.5)) == ()


def test_an_abandoned_lease_is_held_and_not_renewed():
    driver = started_driver(*jobs(1, 2), pool_size=2)
    beat(driver, now=at(0.5), lost=(1,))
    assert driver.step(TICK, now=at(20.5)) == (heartbeat(2),)
    assert driver.step(heartbeat_returned(unlisted=(1,)), now=at(20.5)) == (
        release_unknown_leases(1, 2),
    )


def test_an_attempt_is_abandoned_once():
    driver = started_driver(*jobs(1), pool_size=1)
    beat(driver, now=at(0.5), lost=(1,))
    assert beat(driver, now=at(0.6), lost=(1,)) == ()


def test_a_renewed_lease_goes_on():
    assert beat(started_driver(job(1), pool_size=1), now=at(0.5), renewed=(1,)) == ()


# Cancellation


def test_a_cancel_hint_brings_the_heartbeat_forward():
    assert started_driver(job(1), pool_size=1).step(e.CancelHinted(), now=T0) == (heartbeat(1),)


def test_a_cancel_hint_during_a_heartbeat_brings_another():
    driver = started_driver(job(1), sweeps_with_heartbeat=True, pool_size=1)
    driver.step(TICK, now=at(20))
    assert driver.step(e.CancelHinted(), now=at(20)) == ()
    assert driver.step(heartbeat_returned(), now=at(20)) == (heartbeat(1),)
    assert driver.step(heartbeat_returned(), now=at(20)) == (EXPIRE,)


def test_a_requested_cancellation_is_signalled_once():
    driver = started_driver(job(1), pool_size=1)
    assert beat(driver, now=at(0.5), cancelled=(1,)) == (cancel(1, c.CancelReason.OPERATOR),)
    assert beat(driver, now=at(0.6), cancelled=(1,)) == ()


def test_a_cancellation_of_what_has_ended_signals_nothing():
    driver = started_driver(job(1), pool_size=1)
    driver.step(e.CancelHinted(), now=at(0.5))
    driver.step(attempt_succeeded(1), now=at(0.5))
    assert driver.step(heartbeat_returned(cancelled=(1,)), now=at(0.5)) == (
        report(1),
        busy_claim(1),
    )


def test_cancelled_after_an_operator_asked_is_the_operators():
    driver = started_driver(job(1), pool_size=1)
    beat(driver, now=at(0.5), cancelled=(1,))
    assert reported_outcome(driver.step(attempt_cancelled(1), now=at(0.7))).cause is Cause.OPERATOR


def test_cancelled_with_no_signal_is_the_jobs_own():
    outcome = reported_outcome(
        started_driver(job(1), pool_size=1).step(attempt_cancelled(1), now=at(0.5))
    )
    assert (outcome.state, outcome.cause) == (JobState.CANCELLED, Cause.JOB)


# Time-outs


def test_wake_at_is_no_later_than_a_timeout():
    assert started_driver(job(1), pool_size=1, timeouts=HURRY).wake_at == at(3)


def test_other_job_types_have_no_timeout():
    driver = started_driver(job(1, wire_name="shop.count"), pool_size=1, timeouts=HURRY)
    assert driver.wake_at == at(5)


def test_the_groups_timeout_is_for_the_job_types_without_one():
    for wire_name, seconds in (("shop.pack", 3), ("shop.count", 4)):
        driver = started_driver(
            job(1, wire_name=wire_name), pool_size=1, timeouts=HURRY, timeout=at(4) - T0
        )
        assert driver.wake_at == at(seconds)


@pytest.mark.parametrize("timeouts", [{}, HURRY])
def test_a_timeout_of_the_job_goes_before_that_of_its_type(timeouts):
    driver = started_driver(job(1, own_timeout_seconds=1.5), pool_size=1, timeouts=timeouts)
    assert driver.wake_at == at(1.5)
    advance_with_idle_store(driver, 1.5)
    outcome = reported_outcome(driver.step(attempt_cancelled(1), now=at(2)))
    assert (outcome.kind, outcome.failure) == (
        OutcomeKind.TIMED_OUT,
        Failure("backwave_django.JobTimedOut", "exceeded its timeout of 1.5 s"),
    )


def test_a_timeout_is_final_where_the_job_type_says_so():
    final = frozenset({"shop.pack"})
    driver = started_driver(job(1), pool_size=1, timeouts=HURRY, no_retry_on_timeout=final)
    advance_with_idle_store(driver, 3)
    outcome = reported_outcome(driver.step(attempt_cancelled(1), now=at(3)))
    assert (outcome.state, outcome.cause) == (JobState.DEAD_LETTERED, Cause.TIMED_OUT)


def test_a_timeout_signals_the_job_function_and_goes_into_its_lease():
    driver = started_driver(job(1), pool_size=1, timeouts=HURRY)
    assert driver.step(TICK, now=at(3)) == (
        cancel(1, c.CancelReason.TIMEOUT),
        heartbeat(1, timeouts=(timed_out(1, now=at(3)),)),
    )
    driver.step(heartbeat_returned(), now=at(3))
    assert driver.step(e.InboxEmpty(), now=at(3)) == ()


@pytest.mark.parametrize(
    ("retry", "is_exclusive", "is_only_pump", "waits"),
    [
        (Retry(max_attempts=1), False, True, False),
        (Retry(initial=600), False, True, False),
        (Retry(initial=600), False, False, True),
        (Retry(initial=0), False, True, True),
        (Retry(max_attempts=1), True, True, True),
    ],
)
def test_idle_pump_waits_for_a_timed_out_function_only_if_a_job_could_follow(
    retry, is_exclusive, is_only_pump, waits
):
    hung = job(1, retry=retry.encode(), is_exclusive=is_exclusive)
    stop = PumpStopConditions(when_idle=True)
    driver = started_driver(hung, timeouts=HURRY, stop=stop, exit_ends_process=is_only_pump)
    for second, event in product((3, 4, 5, 6), (TICK, e.InboxEmpty())):
        if not driver.has_stopped:
            answer_with_empty_results(driver, driver.step(event, now=at(second)), now=at(second))
    assert (driver.has_stopped, len(driver.unrecorded_job_ids)) == (not waits, waits)


def test_a_timeout_of_the_last_attempt_is_terminal():
    once = Retry(max_attempts=1).encode()
    driver = started_driver(job(1, retry=once), pool_size=1, timeouts=HURRY)
    advance_with_idle_store(driver, 3)
    commands = driver.step(attempt_cancelled(1), now=at(3))
    assert reported_outcome(commands) == timed_out(1, now=at(3), last=True)


def test_cancelled_after_a_timeout_stays_the_failure():
    driver = started_driver(job(1), pool_size=1, timeouts=HURRY)
    advance_with_idle_store(driver, 3)
    assert driver.step(attempt_cancelled(1), now=at(3.5)) == (
        c.Report(outcomes=(timed_out(1, now=at(3)),)),
        claim(1),
    )


def test_a_slot_is_replaced_five_seconds_after_the_signal():
    driver = started_driver(job(1), pool_size=1, timeouts=HURRY)
    advance_with_idle_store(driver, 3, 5, 7.9)
    assert driver.wake_at == at(8)
    assert driver.step(TICK, now=at(8)) == (c.ReplaceSlot(lease_id=lease(1)), claim(1))


def test_the_late_end_of_a_replaced_job_function_only_lets_its_timeout_be_reported():
    driver = started_driver(job(1), pool_size=1, timeouts=HURRY)
    advance_with_idle_store(driver, 3, 8)
    commands = driver.step(attempt_succeeded(1), now=at(8.5))
    assert reported_outcome(commands) == timed_out(1, now=at(3))


def test_a_lost_lease_of_a_timed_out_job_function_drops_the_failure():
    driver = started_driver(job(1), pool_size=1, timeouts=HURRY)
    driver.step(e.CancelHinted(), now=at(2.5))
    driver.step(TICK, now=at(3))
    assert driver.step(heartbeat_returned(lost=(1,)), now=at(3)) == (heartbeat(),)
    assert driver.unrecorded_job_ids == ()


def test_an_abandoned_job_function_that_times_out_is_replaced():
    driver = started_driver(job(1), pool_size=1, timeouts=HURRY)
    beat(driver, now=at(0.5), lost=(1,))
    assert driver.step(TICK, now=at(3)) == ()
    advance_with_idle_store(driver, 5)
    assert driver.step(TICK, now=at(8))[0] == c.ReplaceSlot(lease_id=lease(1))


def test_an_operators_signal_is_followed_by_the_time_outs():
    driver = started_driver(job(1), pool_size=1, timeouts=HURRY)
    beat(driver, now=at(0.5), cancelled=(1,))
    assert driver.step(TICK, now=at(3))[0] == cancel(1, c.CancelReason.TIMEOUT)


def test_more_runaway_job_functions_than_slots_halt_the_pump():
    driver = started_driver(job(1), pool_size=1, timeouts=HURRY)
    advance_with_idle_store(driver, 3)
    assert driver.step(TICK, now=at(8)) == (
        c.ReplaceSlot(lease_id=lease(1)),
        claim(1),
        SETTLE,
    )
    driver.step(claimed(job(2)), now=at(8))
    driver.step(e.AttemptBegan(lease_id=lease(2)), now=at(8))
    driver.step(jobs_settled(), now=at(8))
    advance_with_idle_store(driver, 11)
    assert driver.step(TICK, now=at(16)) == (
        c.ReplaceSlot(lease_id=lease(2)),
        c.Halt(reason="more jobs ignored their timeout than the pump has slots"),
    )


def test_runaway_job_functions_that_ended_are_forgiven():
    driver = started_driver(job(1), pool_size=1, timeouts=HURRY)
    advance_with_idle_store(driver, 3)
    driver.step(TICK, now=at(8))
    driver.step(claimed(job(2)), now=at(8))
    driver.step(e.AttemptBegan(lease_id=lease(2)), now=at(8))
    driver.step(jobs_settled(), now=at(8))
    driver.step(attempt_succeeded(1), now=at(9))
    advance_with_idle_store(driver, 11)
    assert driver.step(TICK, now=at(16))[0] == c.ReplaceSlot(lease_id=lease(2))
    assert not driver.has_stopped


def test_a_halt_signals_the_job_functions_that_run():
    driver = started_driver(*jobs(1, 2, 3), pool_size=3, timeouts=HURRY)
    advance_with_idle_store(driver, 3)
    for command in driver.step(TICK, now=at(8)):
        if isinstance(command, c.Claim):
            hurried, patient = job(4), job(5, wire_name="shop.count")
            driver.step(claimed(hurried, patient), now=at(8))
            driver.step(e.AttemptBegan(lease_id=lease(4)), now=at(8))
    answer_with_empty_results(driver, (SETTLE,), now=at(8))
    advance_with_idle_store(driver, 11)
    assert driver.step(TICK, now=at(16)) == (
        c.ReplaceSlot(lease_id=lease(4)),
        cancel(5, c.CancelReason.HALT),
        c.Halt(reason="more jobs ignored their timeout than the pump has slots"),
    )


def test_a_fresh_driver_wakes_at_once():
    assert new_driver().wake_at == T0


def test_driver_knows_when_the_next_running_job_times_out():
    driver = started_driver(*jobs(1), timeouts=HURRY)
    driver.step(e.AttemptBegan(lease_id=lease(1)), now=T0)
    assert driver.timeout_at == at(3)
    assert started_driver(*jobs(1)).timeout_at is None


def test_attempt_that_began_late_gets_its_whole_timeout():
    driver = started_driver(job(1), timeouts=HURRY)
    assert driver.find_overdue_leases(now=at(2)) == []
    assert driver.find_overdue_leases(now=at(3)) == [lease(1)]
    began = e.AttemptBegan(lease_id=lease(1), at=at(2))
    assert timed_out_by(driver.step(e.OverdueAttemptsChecked(delayed=(began,)), now=at(3))) == []
    assert driver.find_overdue_leases(now=at(4)) == []
    assert timed_out_by(driver.step(TICK, now=at(5))) == [lease(1)]


def test_attempt_that_never_began_is_released_at_its_timeout():
    driver = started_driver(job(1), timeouts=HURRY)
    commands = driver.step(e.OverdueAttemptsChecked(withdrawn=(lease(1),)), now=at(3))
    outcome = reported_outcome(commands)
    assert (outcome.kind, outcome.state) == (OutcomeKind.RELEASED, JobState.SCHEDULED)
    assert outcome.is_interruption


def timed_out_by(commands):
    return [command.lease_id for command in commands if isinstance(command, c.SignalCancel)]


# Timeouts of jobs with their own process


def driver_with_timed_out_process(**options: Any) -> Driver:
    """Return a driver whose only job has timed out at 1 s, in a process that still runs."""
    name = job(1).wire_name
    timeouts = {name: timedelta(seconds=1)}
    driver = started_driver(
        job(1), pool_size=1, own_process=frozenset({name}), timeouts=timeouts, **options
    )
    driver.step(e.AttemptBegan(lease_id=lease(1)), now=T0)
    commands = driver.step(e.InboxEmpty(), now=at(1))
    assert commands[0] == cancel(1, c.CancelReason.TIMEOUT)
    answer_with_empty_results(driver, commands, now=at(1))
    return driver


def recorded_kinds(commands: tuple[c.Command, ...]) -> list[OutcomeKind]:
    reports = [each for each in commands if isinstance(each, c.Report | c.Release)]
    return [outcome.kind for each in reports for outcome in each.outcomes]


def test_a_timed_out_process_keeps_its_lease():
    (command,) = driver_with_timed_out_process().step(e.CancelHinted(), now=at(2))
    assert command.leases == (lease(1),)


@pytest.mark.parametrize(
    ("event", "seconds"), [(attempt_succeeded(1), 2), (attempt_cancelled(1), 4.5), (TICK, 6)]
)
def test_the_timeout_is_reported_when_the_process_ends_or_is_overdue(event, seconds):
    driver = driver_with_timed_out_process(lease_duration=timedelta(seconds=3))
    commands = driver.step(event, now=at(seconds))
    assert recorded_kinds(commands) == [OutcomeKind.TIMED_OUT]


def test_a_shutdown_waits_for_a_timed_out_process_and_then_reports_the_timeout():
    driver = driver_with_timed_out_process(shutdown_timeout=timedelta(seconds=3))
    answer_with_empty_results(driver, driver.step(e.DrainRequested(), now=at(1)), now=at(1))
    assert not driver.has_stopped
    assert recorded_kinds(driver.step(TICK, now=at(4))) == [OutcomeKind.TIMED_OUT]


def test_the_withheld_timeout_of_a_lost_lease_is_dropped():
    driver = driver_with_timed_out_process()
    assert driver.unrecorded_job_ids == (job(1).job_id,)
    beat(driver, now=at(2), lost=(1,))
    assert driver.unrecorded_job_ids == ()


def test_the_withheld_timeout_of_a_committed_job_is_dropped():
    driver = driver_with_timed_out_process()
    assert not recorded_kinds(driver.step(e.AttemptCommitted(lease_id=lease(1)), now=at(1.1)))
    assert driver.unrecorded_job_ids == ()
