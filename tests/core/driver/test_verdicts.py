from datetime import datetime, timedelta
from typing import Any

import pytest

from backwave_django.core.driver import events as e
from backwave_django.core.driver import verdicts
from backwave_django.core.driver.commands import CancelReason
from backwave_django.core.lifecycle.outcomes import Failure, Outcome, OutcomeKind, UnroutableReason
from backwave_django.core.lifecycle.states import Cause, JobState
from backwave_django.core.limits.holds import HoldRequest
from tests.support.core.drivers import (
    FAILURE,
    SECOND,
    T0,
    at,
    attempt_cancelled,
    attempt_failed,
    job,
    lease,
    release,
    success,
)

NOW = at(9)
TOLD: dict[str, Any] = {"tags": '{"lot": 4}', "log": "packed"}


def judge(
    event: e.ReportableAttemptEnd,
    *,
    signalled: CancelReason | None = None,
    now: datetime = NOW,
    **fields: Any,
) -> Outcome:
    return verdicts.decide_outcome(event, job=job(1, **fields), signalled=signalled, now=now)


def outcome(kind: OutcomeKind, state: JobState, **fields: Any) -> Outcome:
    values: dict[str, Any] = {
        "lease_id": lease(1),
        "job_id": job(1).job_id,
        "kind": kind,
        "state": state,
        "started_at": T0,
        "finished_at": T0,
    }
    return Outcome(**{**values, **fields})


def test_a_job_function_that_returned_succeeded():
    event = e.AttemptSucceeded(lease(1), T0, at(2), "41", '{"lot": 4}', "packed")
    assert judge(event) == success(1, now=at(2))._replace(
        output="41", tags='{"lot": 4}', log="packed"
    )


def test_a_failure_with_attempts_left_is_due_after_the_backoff():
    assert judge(attempt_failed(1, **TOLD), spent=1) == outcome(
        OutcomeKind.FAILED, JobState.SCHEDULED, due_at=at(29), failure=FAILURE, **TOLD
    )


def test_a_failure_of_the_last_attempt_is_dead_lettered():
    assert judge(attempt_failed(1), spent=2) == outcome(
        OutcomeKind.FAILED, JobState.DEAD_LETTERED, cause=Cause.FAILED, failure=FAILURE
    )


def test_a_job_function_may_say_when_to_try_again():
    assert judge(attempt_failed(1, retry_after=4 * SECOND)).due_at == at(13)


def test_never_in_the_past():
    assert judge(attempt_failed(1, retry_after=-4 * SECOND)).due_at == NOW


def test_saying_when_to_try_again_makes_no_attempt():
    assert judge(attempt_failed(1, retry_after=4 * SECOND), spent=2).state is JobState.DEAD_LETTERED


def test_giving_up_is_the_end_whatever_is_left():
    assert judge(attempt_failed(1, gave_up=True, **TOLD)) == outcome(
        OutcomeKind.GAVE_UP, JobState.DEAD_LETTERED, cause=Cause.GAVE_UP, failure=FAILURE, **TOLD
    )


def test_an_output_that_cannot_be_kept_is_the_end():
    event = e.AttemptOutputRefused(
        lease_id=lease(1), started_at=T0, finished_at=T0, failure=FAILURE, **TOLD
    )
    assert judge(event) == outcome(
        OutcomeKind.OUTPUT_REFUSED,
        JobState.DEAD_LETTERED,
        cause=Cause.OUTPUT_REFUSED,
        failure=FAILURE,
        **TOLD,
    )


@pytest.mark.parametrize(("asked", "given"), [(0, 1), (1, 1), (90, 90)])
def test_a_snooze_lasts_a_second_at_least(asked, given):
    event = e.AttemptSnoozed(
        lease_id=lease(1), started_at=T0, finished_at=T0, delay=asked * SECOND, **TOLD
    )
    due_at = NOW + given * SECOND
    assert judge(event) == outcome(OutcomeKind.SNOOZED, JobState.SCHEDULED, due_at=due_at, **TOLD)


def test_a_snooze_passes_on_its_holds():
    holds = (HoldRequest("vendor", 90 * SECOND),)
    event = e.AttemptSnoozed(
        lease_id=lease(1), started_at=T0, finished_at=T0, delay=SECOND, holds=holds
    )
    assert judge(event).holds == holds


def test_a_worker_that_began_nothing_gives_the_job_back():
    event = e.AttemptReleased(lease_id=lease(1), started_at=T0)
    assert judge(event) == release(1, now=NOW, ran=False)


@pytest.mark.parametrize("reason", [CancelReason.DRAIN, CancelReason.HALT])
def test_cancelled_after_a_shutdown_signal_is_a_release(reason):
    event = e.AttemptCancelled(lease_id=lease(1), started_at=T0, finished_at=T0, **TOLD)
    assert judge(event, signalled=reason) == release(1, now=NOW)._replace(**TOLD)


def test_cancelled_after_an_operators_signal_is_the_operators():
    assert judge(attempt_cancelled(1), signalled=CancelReason.OPERATOR) == outcome(
        OutcomeKind.CANCELLED, JobState.CANCELLED, cause=Cause.OPERATOR
    )


def test_cancelled_without_a_signal_is_the_jobs_own():
    assert judge(attempt_cancelled(1)) == outcome(
        OutcomeKind.CANCELLED, JobState.CANCELLED, cause=Cause.JOB
    )


def test_a_payload_that_is_none_is_quarantined_at_once():
    event = e.AttemptUndecodable(lease_id=lease(1), started_at=T0, failure=FAILURE)
    assert judge(event) == outcome(
        OutcomeKind.UNDECODABLE,
        JobState.QUARANTINED,
        cause=Cause.UNDECODABLE,
        finished_at=NOW,
        failure=FAILURE,
    )


@pytest.mark.parametrize(("handed_back_for", "rest"), [(None, 1), (3, 3), (40, 40), (300, 60)])
def test_a_job_that_nobody_knows_rests_longer_each_time(handed_back_for, rest):
    since = None if handed_back_for is None else NOW - timedelta(seconds=handed_back_for)
    event = e.AttemptUnroutable(
        lease_id=lease(1), started_at=T0, reason=UnroutableReason.UNKNOWN_TYPE, failure=FAILURE
    )
    assert judge(event, unroutable_since=since) == outcome(
        OutcomeKind.UNROUTABLE,
        JobState.SCHEDULED,
        finished_at=NOW,
        due_at=NOW + rest * SECOND,
        failure=FAILURE,
        unroutable=UnroutableReason.UNKNOWN_TYPE,
    )


@pytest.mark.parametrize(
    ("spent", "final", "due_at"), [(0, False, at(19)), (2, False, None), (0, True, None)]
)
def test_a_timeout_is_a_failure_with_a_cause_of_its_own(spent, final, due_at):
    assert verdicts.outcome_for_timeout(
        job(1, spent=spent), after=2.5 * SECOND, final=final, started_at=T0, now=NOW
    ) == outcome(
        OutcomeKind.TIMED_OUT,
        JobState.SCHEDULED if due_at else JobState.DEAD_LETTERED,
        cause=None if due_at else Cause.TIMED_OUT,
        finished_at=NOW,
        due_at=due_at,
        failure=Failure("backwave_django.JobTimedOut", "exceeded its timeout of 2.5 s"),
    )


@pytest.mark.parametrize(
    "event",
    [
        e.AttemptReleased(lease_id=lease(1), started_at=T0),
        e.AttemptUndecodable(lease_id=lease(1), started_at=T0, failure=FAILURE),
        e.AttemptUnroutable(
            lease_id=lease(1), started_at=T0, reason=UnroutableReason.UNKNOWN_TYPE, failure=FAILURE
        ),
    ],
)
def test_no_attempt_ends_before_it_began_whatever_the_clock_does(event):
    assert judge(event, now=at(-1)).finished_at == T0
