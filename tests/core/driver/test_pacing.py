from datetime import datetime, timedelta

from msgspec.structs import replace

from backwave_django.core.contract import ClaimResult
from backwave_django.core.driver.pacing import PollScheduler
from tests.support.core.drivers import SECOND, T0, at, jobs

MILLISECOND = timedelta(milliseconds=1)


def pacing(*, ceiling: timedelta | None = 8 * SECOND) -> PollScheduler:
    return PollScheduler(interval=SECOND, ceiling=ceiling, phase=0.1, now=T0)


def answer(
    found: int = 0, *, exhausted: bool = True, next_due: datetime | None = None
) -> ClaimResult:
    return ClaimResult(
        jobs=tuple(jobs(*range(found))), exhausted=exhausted, next_due=next_due, clock=T0
    )


def poll(
    pace: PollScheduler,
    *,
    now: datetime,
    found: int = 0,
    exhausted: bool = True,
    next_due: datetime | None = None,
) -> float:
    """Make a poll of one claim for two jobs; return the seconds until the next."""
    pace.record_poll(now=now)
    pace.record_claim_result(
        answer(found, exhausted=exhausted, next_due=next_due), limit=2, now=now
    )
    return (pace.poll_at - now).total_seconds()


def test_the_first_poll_is_due_at_once():
    assert pacing().poll_at == T0


def test_strict_job_gets_its_permit_before_the_next_poll():
    pace = pacing()
    pace.record_hint(now=T0)
    pace.record_poll(now=T0)
    result = answer(1, exhausted=False)
    strict = replace(result, strict_rates={result.jobs[0].lease_id: ()})
    pace.record_claim_result(strict, limit=2, now=T0 + 8 * MILLISECOND)
    assert pace.poll_at == pace.follow_up_poll_at == T0 + 18 * MILLISECOND


def test_a_ceiling_below_the_interval_is_the_interval():
    pace = pacing(ceiling=SECOND / 2)
    assert [poll(pace, now=T0) for _ in range(3)] == [1, 1, 1]


def test_empty_polls_double_the_delay():
    pace = pacing()
    assert [poll(pace, now=T0) for _ in range(5)] == [1, 2, 4, 8, 8]


def test_a_full_claim_is_followed_at_once_and_restores_the_delay():
    pace = pacing()
    poll(pace, now=T0)
    assert poll(pace, now=T0, found=2, exhausted=False) == 0
    assert poll(pace, now=T0) == 1


def test_a_claim_that_was_answered_early_is_followed_once_its_jobs_have_begun():
    pace = pacing()
    poll(pace, now=T0)
    assert poll(pace, now=T0, found=1, exhausted=False) == 0.001
    pace.request_poll(now=T0)
    assert pace.poll_at == T0


def test_a_claim_that_found_nothing_and_did_not_look_everywhere_is_followed_at_once():
    assert poll(pacing(), now=T0, exhausted=False) == 0


def test_an_idle_pump_sleeps_until_the_next_job_is_due():
    pace = pacing()
    waits = [poll(pace, now=T0, next_due=at(due)) for due in (0.5, 5, 100)]
    assert waits == [1, 5, 8], "no shorter than the interval, no longer than the ceiling"
    assert [poll(pace, now=T0) for _ in range(3)] == [1, 2, 4], "now it does not know"
    assert poll(pace, now=T0, next_due=T0) == 1


def test_a_pump_that_does_not_slow_down_or_has_work_polls_for_the_next_due_time_at_once():
    assert poll(pacing(ceiling=None), now=T0, next_due=at(0.5)) == 0.5
    assert poll(pacing(ceiling=None), now=T0, next_due=at(100)) == 1
    assert poll(pacing(), now=T0, found=1, next_due=at(0.5)) == 0.5
    assert poll(pacing(), now=T0, found=1, next_due=at(100)) == 1


def test_asking_brings_the_poll_forward_only():
    pace = pacing()
    pace.request_poll(now=at(5))
    assert pace.poll_at == T0


def test_what_is_asked_during_a_poll_wants_another():
    pace = pacing()
    pace.record_poll(now=T0)
    pace.request_poll(now=at(1))
    pace.record_claim_result(answer(), limit=2, now=at(2))
    assert pace.poll_at == at(2)


def test_an_echo_comes_after_the_window_and_the_jitter():
    pace = pacing()
    pace.record_hint(now=T0)
    assert pace.follow_up_poll_at == T0 + 11 * MILLISECOND


def test_an_echo_asks_for_a_poll_when_there_is_room():
    pace = pacing()
    poll(pace, now=T0)
    pace.record_hint(now=T0)
    poll(pace, now=T0)
    pace.start_follow_up_poll(now=at(0.02), free=True)
    assert (pace.poll_at, pace.follow_up_poll_at) == (at(0.02), None)


def test_an_echo_in_a_full_pool_is_dropped():
    pace = pacing()
    pace.record_hint(now=T0)
    poll(pace, now=T0)
    pace.start_follow_up_poll(now=at(0.02), free=False)
    assert (pace.poll_at, pace.follow_up_poll_at) == (at(1), None)


def test_an_echo_that_is_not_due_stays():
    pace = pacing()
    pace.record_hint(now=T0)
    pace.start_follow_up_poll(now=T0, free=True)
    assert pace.follow_up_poll_at is not None


def follow(pace: PollScheduler, *, began: datetime, takes: float, found: int = 0) -> None:
    """Follow a hint by a claim."""
    pace.record_hint(now=began)
    pace.record_poll(now=began)
    now = began + timedelta(seconds=takes)
    pace.record_claim_result(answer(found), limit=2, now=now)


def test_hints_rest_after_two_polls_that_they_asked_for_in_vain():
    pace = pacing()
    follow(pace, began=T0, takes=0.002)
    pace.record_hint(now=at(0.002))
    assert pace.poll_at == at(0.002)
    follow(pace, began=at(0.002), takes=0.004)
    pace.record_hint(now=at(0.008))
    assert pace.poll_at == at(0.006 + 5 * 0.004)


def test_hints_rest_no_longer_than_the_interval():
    pace = pacing()
    follow(pace, began=T0, takes=9)
    follow(pace, began=at(9), takes=9)
    pace.record_hint(now=at(18))
    assert pace.poll_at == at(19)


def test_other_poll_requests_are_served_while_hints_are_delayed():
    pace = pacing()
    follow(pace, began=T0, takes=0.1)
    follow(pace, began=at(0.1), takes=0.1)
    pace.request_poll(now=at(0.2))
    assert pace.poll_at == at(0.2)


def test_one_poll_that_a_hint_was_right_about_ends_the_rest():
    pace = pacing()
    for began in range(3):
        follow(pace, began=at(began), takes=0.1)
    follow(pace, began=at(9), takes=0.1, found=1)
    pace.record_hint(now=at(9.1))
    assert pace.poll_at == at(9.1)


def test_polls_that_had_better_reasons_say_nothing_about_hints():
    pace = pacing()
    for _ in range(3):
        pace.record_hint(now=T0)
        pace.record_poll(now=T0, leaving=True)
        pace.record_claim_result(answer(), limit=2, now=at(0.1))
        pace.record_hint(now=T0)
        pace.request_poll(now=T0)
        pace.record_poll(now=T0)
        pace.record_claim_result(answer(), limit=2, now=at(0.1))
    pace.record_hint(now=at(0.1))
    assert pace.poll_at == at(0.1)


def test_a_clock_set_back_moves_both_instants():
    pace = pacing()
    pace.record_hint(now=T0)
    pace.shift_deadlines(-SECOND)
    assert (pace.poll_at, pace.follow_up_poll_at) == (at(-1), at(-1) + 11 * MILLISECOND)


def test_without_an_echo_only_the_poll_moves():
    pace = pacing()
    pace.shift_deadlines(-SECOND)
    assert (pace.poll_at, pace.follow_up_poll_at) == (at(-1), None)
