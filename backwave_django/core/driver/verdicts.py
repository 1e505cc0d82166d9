"""The outcome of a job for each way in which its attempt can end."""

from datetime import datetime, timedelta

from backwave_django.core.bounds import MAX_UNROUTABLE_DELAY, MIN_SNOOZE, MIN_UNROUTABLE_DELAY
from backwave_django.core.driver import events as e
from backwave_django.core.driver.commands import CancelReason
from backwave_django.core.lifecycle.crashes import (
    LostAttempt,
    NextState,
    describe_loss,
    next_state_after_crash,
    next_state_after_loss,
)
from backwave_django.core.lifecycle.interruptions import (
    BRIEF_RUN,
    SHUTDOWN_FAILURE,
    Interruption,
    decide_after_interruption,
)
from backwave_django.core.lifecycle.job import LeasedJob
from backwave_django.core.lifecycle.outcomes import Failure, Outcome, OutcomeKind
from backwave_django.core.lifecycle.retries import Retry, RetryPlan, plan_retry
from backwave_django.core.lifecycle.states import Cause, JobState

type _EarlyEndEvent = e.AttemptFailed | e.AttemptCancelled | e.AttemptSnoozed | e.AttemptReleased


def decide_outcome(
    event: e.ReportableAttemptEnd, *, job: LeasedJob, signalled: CancelReason | None, now: datetime
) -> Outcome:
    """Return the outcome to record for an attempt.

    ``signalled`` is the reason why the attempt was asked to stop, if it was.
    """
    match event:
        case e.AttemptSucceeded():
            # This is the hot path, so it computes nothing that a success does not need.
            return Outcome(
                lease_id=event.lease_id,
                job_id=job.job_id,
                kind=OutcomeKind.SUCCEEDED,
                state=JobState.SUCCEEDED,
                started_at=event.started_at,
                finished_at=event.finished_at,
                cause=Cause.SUCCEEDED,
                output=event.output,
                tags=event.tags,
                log=event.log,
                completes_scheduled_run=job.scheduled_for is not None,
            )
        case e.AttemptOutputRefused():
            return _build_outcome(event, job, OutcomeKind.OUTPUT_REFUSED)._replace(
                failure=event.failure
            )
        case e.AttemptCrashed() | e.AttemptLost():
            return outcome_for_process_death(event, job=job, now=now)
        case e.AttemptUnroutable():
            return outcome_for_unroutable(event, job=job, now=now)
        case e.AttemptUndecodable():
            next_state = NextState(JobState.QUARANTINED, cause=Cause.UNDECODABLE)
            outcome = _build_outcome_finishing_now(
                job, next_state, event.started_at, kind=OutcomeKind.UNDECODABLE, now=now
            )
            return outcome._replace(failure=event.failure)
        case _:
            return _outcome_for_unsuccessful_end(event, job=job, signalled=signalled, now=now)


def _outcome_for_unsuccessful_end(
    event: _EarlyEndEvent, *, job: LeasedJob, signalled: CancelReason | None, now: datetime
) -> Outcome:
    match event:
        case e.AttemptFailed():
            return outcome_for_failure(event, job=job, now=now)
        case e.AttemptSnoozed():
            due_at = now + max(event.delay, MIN_SNOOZE)
            outcome = _build_outcome(event, job, OutcomeKind.SNOOZED, due_at=due_at)
            return outcome._replace(holds=event.holds)
        case e.AttemptReleased():
            released = outcome_for_release(
                job,
                started_at=event.started_at,
                ran=event.ran,
                failure=event.failure,
                is_outage=event.is_outage,
                now=now,
            )
            return released._replace(tags=event.tags, log=event.log)
        case _:
            # This is ``AttemptCancelled``. A job that stopped for its pump's sake runs again.
            if signalled in {CancelReason.DRAIN, CancelReason.HALT}:
                released = outcome_for_release(job, started_at=event.started_at, ran=True, now=now)
                return released._replace(output=event.output, tags=event.tags, log=event.log)
            cause = Cause.OPERATOR if signalled is CancelReason.OPERATOR else Cause.JOB
            return _build_outcome(event, job, OutcomeKind.CANCELLED, cancelled_by=cause)


def outcome_for_failure(event: e.AttemptFailed, *, job: LeasedJob, now: datetime) -> Outcome:
    """Return the outcome of a failed attempt.

    The job gives up, is retried as it or its policy asks, or is dead-lettered.
    """
    plan = plan_retry(
        job, started_at=event.started_at, failed_at=event.finished_at, retry_after=event.retry_after
    )
    if event.gave_up:
        outcome = _build_outcome(event, job, OutcomeKind.GAVE_UP)
    else:
        outcome = _build_outcome(event, job, OutcomeKind.FAILED, due_at=plan.due_at(now))
    outcome = _add_failure(outcome, event.failure, plan)
    return outcome._replace(holds=event.holds, next_call=event.next_call)


def _add_failure(outcome: Outcome, failure: Failure, plan: RetryPlan) -> Outcome:
    return outcome._replace(failure=failure, retrying_since=plan.since, retry_until=plan.until)


def outcome_for_timeout(
    job: LeasedJob, *, after: timedelta, final: bool, started_at: datetime, now: datetime
) -> Outcome:
    """Return the outcome of a timeout. The attempt fails even if its function returns later.

    If ``final`` is true, the job is dead-lettered even if it has attempts left.
    """
    plan = plan_retry(job, started_at=started_at, failed_at=now)
    due_at = plan.due_at(now)
    next_state = NextState(JobState.SCHEDULED, due_at)
    if final or due_at is None:
        next_state = NextState(JobState.DEAD_LETTERED, cause=Cause.TIMED_OUT)
    message = f"exceeded its timeout of {after.total_seconds():g} s"
    outcome = _build_outcome_finishing_now(
        job, next_state, started_at, kind=OutcomeKind.TIMED_OUT, now=now
    )
    return _add_failure(outcome, Failure("backwave_django.JobTimedOut", message), plan)


def outcome_for_process_death(
    event: e.AttemptCrashed | e.AttemptLost, *, job: LeasedJob, now: datetime
) -> Outcome:
    """Return the outcome of an attempt whose process died.

    It is a crash if the job ran alone in that process, and otherwise a loss.
    """
    if isinstance(event, e.AttemptCrashed):
        plan = plan_retry(job, started_at=event.started_at, failed_at=now)
        next_state = next_state_after_crash(job, due_at=plan.due_at(now))
        outcome = _build_outcome_finishing_now(
            job, next_state, event.started_at, kind=OutcomeKind.CRASHED, now=now
        )
        return _add_failure(outcome, event.failure, plan)
    loss = LostAttempt(job.job_id, job.due_at, job.lost, job.at_most_once, job.retry)
    next_state = next_state_after_loss(loss, now=now)
    outcome = _build_outcome_finishing_now(
        job, next_state, event.started_at, kind=OutcomeKind.LAPSED, now=now
    )
    return outcome._replace(failure=describe_loss(next_state))


def outcome_for_release(
    job: LeasedJob,
    *,
    started_at: datetime,
    ran: bool,
    failure: Failure | None = None,
    is_outage: bool = False,
    now: datetime,
) -> Outcome:
    """Return the outcome of a release, which uses no attempt.

    ``ran`` means that the job function may have begun, and ``failure`` is the cause, unless that is
    a shutdown. With either, the release is an interruption. Otherwise the job stays as it was.

    An interruption is blamed on the job if the job may have caused it. Far fewer of those in a row
    dead-letter the job; see ``core.lifecycle.interruptions``.

    =====  ====================================  ============  ======
    ran    cause                                 interruption  blamed
    =====  ====================================  ============  ======
    no     a shutdown                            no            no
    no     a failure                             yes           no
    yes    an outage, or a shutdown soon after   yes           no
           the start
    yes    any other failure or shutdown         yes           yes
    yes    anything, with ``at_most_once``       yes           yes
    =====  ====================================  ============  ======
    """
    next_state = NextState(JobState.SCHEDULED, job.due_at)
    is_interruption = ran or bool(failure)
    must_not_restart = ran and job.at_most_once
    # A deploy can stop any job just after its start. But a job that is stopped after a long run may
    # be too long ever to finish between two shutdowns.
    is_early_shutdown = failure is None and now - started_at < BRIEF_RUN
    is_blamed = must_not_restart or (ran and not (is_outage or is_early_shutdown))
    if is_interruption:
        interruption = Interruption(
            job_id=job.job_id,
            due_at=job.due_at,
            earlier=job.interrupted,
            earlier_blamed=job.blamed,
            must_not_restart=must_not_restart,
            retry=Retry.decode(job.retry),
            failure=failure or SHUTDOWN_FAILURE,
            is_blameless=not is_blamed,
            deadline=job.deadline,
        )
        next_state, failure = decide_after_interruption(interruption, now=now)
    outcome = _build_outcome_finishing_now(
        job, next_state, started_at, kind=OutcomeKind.RELEASED, now=now
    )
    return outcome._replace(failure=failure, is_interruption=is_interruption, is_blamed=is_blamed)


def outcome_for_unroutable(event: e.AttemptUnroutable, *, job: LeasedJob, now: datetime) -> Outcome:
    """Return the outcome that postpones a job which this pump cannot run.

    The delay grows each time.
    """
    unroutable_for = now - (job.unroutable_since or now)
    delay = min(max(unroutable_for, MIN_UNROUTABLE_DELAY), MAX_UNROUTABLE_DELAY)
    next_state = NextState(JobState.SCHEDULED, now + delay)
    outcome = _build_outcome_finishing_now(
        job, next_state, event.started_at, kind=OutcomeKind.UNROUTABLE, now=now
    )
    return outcome._replace(failure=event.failure, unroutable=event.reason)


def _build_outcome_finishing_now(
    job: LeasedJob, next_state: NextState, started_at: datetime, *, kind: OutcomeKind, now: datetime
) -> Outcome:
    """Build an outcome that finishes ``now``, and moves the job to the state ``next_state``."""
    return Outcome(
        lease_id=job.lease_id,
        job_id=job.job_id,
        kind=kind,
        started_at=started_at,
        finished_at=max(now, started_at),
        **next_state._asdict(),
    )


def _build_outcome(
    event: e.UnsuccessfulAttemptEnd,
    job: LeasedJob,
    kind: OutcomeKind,
    *,
    due_at: datetime | None = None,
    cancelled_by: Cause | None = None,
) -> Outcome:
    """Build the outcome of a job function that did not succeed.

    The job is scheduled if ``due_at`` is given, and otherwise cancelled or dead-lettered.
    """
    state = JobState.SCHEDULED
    cause = None
    if due_at is None:
        state = JobState.CANCELLED if cancelled_by else JobState.DEAD_LETTERED
        cause = cancelled_by or Cause(kind)
    return Outcome(
        lease_id=event.lease_id,
        job_id=job.job_id,
        kind=kind,
        state=state,
        cause=cause,
        due_at=due_at,
        started_at=event.started_at,
        finished_at=event.finished_at,
        output=event.output,
        tags=event.tags,
        log=event.log,
    )
