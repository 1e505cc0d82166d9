import pytest

from backwave_django.core.bounds import MAX_BATCH
from backwave_django.core.lifecycle.job import LeasedJob
from backwave_django.core.lifecycle.outcomes import (
    ATTEMPT_USAGE_BY_KIND,
    NOT_STARTED_KINDS,
    Failure,
    NextCall,
    Outcome,
    OutcomeKind,
    UnroutableReason,
    apply_cancel_request,
    should_quarantine,
    strip_failure_details,
    unroutable_since,
)
from backwave_django.core.lifecycle.states import Cause, JobState
from tests.support.builders import MINUTE, SECOND, T0, claim_request, new_job, succeeded, uid

UNSPENT = {"succeeded", "cancelled", "snoozed", "released", "lapsed"} | NOT_STARTED_KINDS


@pytest.mark.parametrize("kind", OutcomeKind)
def test_failures_spend_an_attempt_and_nothing_else_does(kind):
    outcome = Outcome(uid(1), uid(2), kind, JobState.SCHEDULED, T0, T0)
    assert outcome.uses_attempt is (kind not in UNSPENT)


def leased_job():
    return LeasedJob(
        *(uid(1), uid(2), "shop.pay", "default", 1, 0, '"hunter2"', 1, "{}", T0),
        *(None, None, None, None, None, None, None),
        *("8;10;3;3600;0", T0, None, T0, 0),
    )


def test_wait_is_not_counted_again_after_an_interruption_or_a_loss():
    job, start = leased_job(), T0 + MINUTE
    jobs = (job, job._replace(interrupted=1), job._replace(lost=1))
    assert [each.waiting_since(start) for each in jobs] == [T0, start, start]


def test_texts_of_jobs_and_outcomes_hold_no_payload_and_no_output():
    new = new_job(1, payload='"hunter2"')
    leased = leased_job()
    outcome = succeeded(leased, output='"hunter2"', log="hunter2")
    for thing in (new, leased, outcome, (leased, [outcome])):
        assert "hunter2" not in repr(thing)
        assert "hunter2" not in f"{thing}"
    assert "shop.pay" in repr(leased)


def test_every_kind_says_what_it_means_for_its_attempt():
    assert list(ATTEMPT_USAGE_BY_KIND) == list(OutcomeKind)
    assert {kind.value for kind in NOT_STARTED_KINDS} == {"unroutable", "undecodable", "expired"}


@pytest.mark.parametrize("state", JobState)
def test_a_requested_cancellation_beats_everything_but_a_success(state):
    wanted = (state, None) if state == "succeeded" else ("cancelled", "operator")
    assert apply_cancel_request(state, None, cancel_requested=True) == wanted
    assert apply_cancel_request(state, Cause.FAILED, cancel_requested=False) == (state, "failed")


@pytest.mark.parametrize(
    ("why", "seconds", "known", "hopeless"),
    [
        (UnroutableReason.UNKNOWN_TYPE, 59, False, False),
        (UnroutableReason.UNKNOWN_TYPE, 60, False, True),
        (UnroutableReason.NEWER_VERSION, 60, True, False),
        (UnroutableReason.ARGUMENTS, 59, False, False),
        (UnroutableReason.ARGUMENTS, 60, True, True),
    ],
)
def test_job_that_nobody_can_run_is_given_up_after_its_grace(why, seconds, known, hopeless):
    now = T0 + seconds * SECOND
    told = should_quarantine(why, since=T0, grace=MINUTE, is_known=known, now=now)
    assert told is hopeless


@pytest.mark.parametrize(
    ("kind", "known", "since"),
    [
        (OutcomeKind.UNROUTABLE, None, T0 + MINUTE),
        (OutcomeKind.UNROUTABLE, T0, T0),
        (OutcomeKind.UNDECODABLE, T0, T0),
        (OutcomeKind.FAILED, T0, None),
    ],
)
def test_job_is_unroutable_from_its_first_release_until_a_job_function_runs(kind, known, since):
    assert unroutable_since(kind, known, now=T0 + MINUTE) == since


def test_claim_takes_no_more_jobs_than_one_statement_may():
    assert claim_request(limit=3).size == 3
    assert claim_request(limit=MAX_BATCH + 1).size == MAX_BATCH


@pytest.mark.parametrize(
    ("history", "message", "traceback"),
    [("detail", "no stock", "File ..."), ("outcomes", "no stock", ""), ("off", "", "")],
)
def test_history_decides_which_details_of_a_failure_are_kept(history, message, traceback):
    success = Outcome(uid(1), uid(2), OutcomeKind.SUCCEEDED, JobState.SUCCEEDED, T0, T0)
    failed = success._replace(failure=Failure("OSError", "no stock", "File ...", "print"))
    assert strip_failure_details([success, failed], history=history) == [
        success,
        failed._replace(failure=Failure("OSError", message, traceback, "print")),
    ]


def test_next_call_does_not_show_its_payload():
    assert repr(NextCall('"hunter2"', "mail", 0, None, None, None)) == "NextCall(queue='mail')"
