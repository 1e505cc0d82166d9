"""What a call has reported about its items decides the outcome of each job."""

from datetime import timedelta

import pytest

from backwave_django.core.driver import commands as c
from backwave_django.core.driver import events as e
from backwave_django.core.driver.call_outcomes import CallJudge
from backwave_django.core.driver.calls import list_counted_jobs
from backwave_django.core.driver.verdicts import decide_outcome
from backwave_django.core.lifecycle.items import FailedItems, ItemRecord
from backwave_django.core.lifecycle.outcomes import Failure, strip_failure_details
from tests.core.driver.test_calls import call, list_outcomes, start
from tests.support.core import drivers as d

GIVE_UP, RETRY, SNOOZE = range(3)
ERRORS = (
    d.attempt_failed(1, gave_up=True),
    d.attempt_failed(1),
    e.AttemptSnoozed(lease_id=d.lease(1), started_at=d.T0, finished_at=d.T0, delay=60 * d.SECOND),
)
GAVE_UP_EARLIER = FailedItems((2,), "GiveUp", "no such device", "f00d", has_given_up=True)
RAISED = Failure("ValueError", "Bob's address is wrong", "Traceback: Bob's address is wrong")


def about(number, *, count=3, done=(), failed=(), unreported=(), earlier=()):
    failures = tuple(e.ItemsWithError((index,), error) for index, error in failed)
    return e.JobReport(d.lease(number), ItemRecord("x", count, done, earlier), failures, unreported)


def report_of(*jobs):
    return e.CallReport(jobs, ERRORS, any(job.record.done for job in jobs), d.T0)


def decide(leader, event, *jobs, signalled=None):
    outcome = decide_outcome(event, job=leader, signalled=signalled, now=d.T0)
    return CallJudge().decide(leader, outcome, event, report=report_of(*jobs) if jobs else None)


def raised(**fields):
    return e.AttemptFailed(
        lease_id=d.lease(1), started_at=d.T0, finished_at=d.T0, failure=RAISED, **fields
    )


def pending(outcome):
    return list(outcome.item_record.iter_pending())


def test_only_the_unreported_items_share_the_failure_of_the_call():
    done, partly, failed, silent = decide(
        call(1, 2, 3, 4),
        raised(),
        about(1, done=(0, 1, 2)),
        about(2, done=(0,), unreported=(1, 2)),
        about(3, count=1, failed=[(0, GIVE_UP)]),
    )
    kinds = [each.kind for each in (done, partly, failed, silent)]
    assert kinds == ["succeeded", "released", "gave_up", "released"]
    assert (done.item_record, pending(partly), failed.item_record) == (None, [1, 2], None)


def test_item_that_gives_up_does_not_end_the_retries_of_its_neighbours():
    job = about(1, failed=[(0, GIVE_UP), (1, RETRY)], unreported=(2,))
    (outcome,) = decide(call(1), d.attempt_succeeded(1), job)
    assert (outcome.state, outcome.item_record.done, pending(outcome)) == ("scheduled", (2,), [1])


def test_longest_delay_wins_and_any_failure_uses_an_attempt():
    job = about(1, done=(2,), failed=[(0, RETRY), (1, SNOOZE)])
    (outcome,) = decide(call(1), d.attempt_succeeded(1), job)
    assert (outcome.kind, outcome.due_at) == ("failed", d.at(60))


def test_job_is_dead_lettered_once_only_items_that_gave_up_are_left():
    job = about(1, done=(0,), unreported=(1,), earlier=(GAVE_UP_EARLIER,))
    (outcome,) = decide(call(1), d.attempt_succeeded(1), job)
    assert (outcome.state, outcome.failure.message) == ("dead_lettered", "no such device")
    assert pending(outcome) == []
    assert list(outcome.item_record.revived().iter_pending()) == [2]


def test_unreported_items_give_up_with_a_call_of_their_own():
    (outcome,) = decide(call(1), raised(gave_up=True), about(1, done=(0,), unreported=(1, 2)))
    (failure,) = outcome.item_record.given_up
    assert (outcome.state, failure.indexes, failure.message) == (
        "dead_lettered",
        (1, 2),
        RAISED.message,
    )


def test_cancellation_wins_over_a_retry():
    job = about(1, done=(0,), failed=[(1, RETRY)], unreported=(2,))
    reason = c.CancelReason.OPERATOR
    (outcome,) = decide(call(1), d.attempt_cancelled(1), job, signalled=reason)
    assert (outcome.state, pending(outcome)) == ("cancelled", [1, 2])


@pytest.mark.parametrize(("owner", "is_shown"), [(None, False), ("bob", True)])
def test_error_of_a_shared_call_is_shown_only_to_its_owner(owner, is_shown):
    outcomes = decide(call(1, 2, owner=owner), raised(log="sending"))
    assert ["Bob" in repr(tuple(each.failure)) for each in outcomes] == [is_shown] * 2
    assert [each.log for each in outcomes] == [f"sending\n{RAISED.traceback}", None]


def test_atomic_call_that_could_not_commit_releases_its_jobs():
    event = e.AttemptReleased(lease_id=d.lease(1), started_at=d.T0, ran=True, failure=RAISED)
    outcome = d.release(1, now=d.T0)
    outcomes = CallJudge().decide(call(1, 2), outcome, event)
    assert [(each.kind, each.failure) for each in outcomes] == [("released", None)] * 2


def test_leader_keeps_the_stack_of_a_crash():
    crash = e.AttemptCrashed(lease_id=d.lease(1), started_at=d.T0, failure=RAISED)
    assert [each.failure.traceback for each in decide(call(1, 2), crash)] == [RAISED.traceback, ""]


def test_report_counts_after_a_timeout():
    pump = start(call(1, 2), timeouts={"shop.pack": d.SECOND})
    pump.send(d.TICK, 2)
    report = report_of(about(1, count=1, done=(0,)))
    pump.send(raised(items=report, log="sent one"), 2.1)
    pump.send(d.TICK, 3)
    assert [(each.kind, each.log) for each in list_outcomes(pump)] == [
        ("succeeded", "sent one"),
        ("released", None),
    ]


def test_report_counts_at_a_shutdown():
    pump = start(call(1, 2), shutdown_timeout=timedelta(seconds=4))
    pump.send(e.DrainRequested(), 1)
    pump.send(d.TICK, 4.5)
    report = report_of(about(2, count=1, done=(0,)))
    pump.send(e.AttemptReleased(lease_id=d.lease(1), started_at=d.T0, ran=True, items=report), 4.6)
    pump.send(d.TICK, 9)
    outcomes = list_outcomes(pump, c.Report | c.Release)
    assert [each.kind for each in outcomes] == ["released", "succeeded"]


def test_interim_report_counts_if_the_function_never_ends():
    pump = start(call(1, 2), shutdown_timeout=timedelta(seconds=4))
    pump.send(e.DrainRequested(), 1)
    report = report_of(about(2, count=1, done=(0,)))
    pump.driver.record_interim_reports({d.lease(1): report, d.lease(9): report})
    pump.send(d.TICK, 5)
    assert [each.kind for each in list_outcomes(pump, c.Release)] == ["released", "succeeded"]


def test_done_items_of_an_exclusive_call_are_left_with_its_leases():
    calls = call(1, 2, is_exclusive=True), call(3, is_exclusive=True)
    pump = start(*calls, shutdown_timeout=timedelta(seconds=4))
    pump.send(e.DrainRequested(), 1)
    done = about(2, count=1, done=(0,))
    pump.driver.record_interim_reports({d.lease(1): report_of(done)})
    pump.send(d.TICK, 5)
    assert list_outcomes(pump, c.Release) == []
    assert pump.driver.records_of_left_leases == [
        (d.lease(2), calls[0].jobs[1].job_id, done.record)
    ]


def test_late_interim_report_hides_no_failed_item():
    pump = start(call(1, 2), call(3))
    done, failed = about(1, count=1, done=(0,)), about(2, count=1, failed=[(0, GIVE_UP)])
    pump.send(e.AttemptSucceeded(d.lease(1), d.T0, d.T0, items=report_of(done, failed)), 0)
    pump.driver.record_interim_reports({d.lease(1): report_of(done)})
    pump.send(d.TICK, 2)
    assert [each.kind for each in list_outcomes(pump)] == ["succeeded", "gave_up"]


@pytest.mark.parametrize(
    ("event", "kinds"),
    [
        (d.attempt_succeeded(1), ["succeeded"] * 3),
        (raised(), ["failed"]),
        (raised(is_retry_request=True, retry_after=d.SECOND), ["failed"] * 3),
        (raised(items=report_of(about(2, count=1, done=(0,)))), ["succeeded", "failed"]),
    ],
)
def test_metrics_count_each_job_unless_it_is_only_released(event, kinds):
    pump = start(call(1, 2, 3))
    pump.send(event, 1)
    pump.send(d.TICK, 2)
    (ended,) = [each for command in pump.sent(c.Report) for each in command.calls]
    assert [kind for _job, kind in list_counted_jobs(ended)] == kinds


def test_record_is_stored_as_ascii_with_short_messages():
    failure = FailedItems((1,), "E", "\0é" * 1_000, "f", has_given_up=False)
    stored = ItemRecord("x", 3, (0,), (failure,)).encode()
    record = ItemRecord.decode(stored)
    assert (stored.isascii(), record.done, len(record.failed[0].message)) == (True, (0,), 500)


@pytest.mark.parametrize("stored", [None, "", "[]", '{"digest": 1}'])
def test_unreadable_record_counts_as_none(stored):
    assert ItemRecord.decode(stored) is None


@pytest.mark.parametrize(("history", "message"), [("summary", "no such device"), ("off", "")])
def test_history_setting_applies_to_the_record(history, message):
    outcome = d.success(1)._replace(item_record=ItemRecord("x", 3, (), (GAVE_UP_EARLIER,)))
    (stripped,) = strip_failure_details([outcome], history=history)
    assert stripped.item_record.failed[0].message == message
