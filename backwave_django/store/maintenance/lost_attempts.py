"""What becomes of an attempt whose pump will never report it.

The sweeps in ``expired``, ``dead_pumps`` and ``killed_pumps`` find the leases of such attempts.
Each gets an outcome of the kind ``lapsed``, which is a loss, unless more is known about how it
ended. ``_build_lost_attempt_outcome`` lists those cases.
"""

from collections.abc import Sequence
from datetime import datetime
from typing import Final, NamedTuple
from uuid import UUID

from backwave_django.core.lifecycle.attempt_counts import AttemptCountAccumulator
from backwave_django.core.lifecycle.crashes import (
    LostAttempt,
    NextState,
    describe_loss,
    next_state_after_loss,
)
from backwave_django.core.lifecycle.interruptions import (
    AT_MOST_ONCE_CAUTION,
    BRIEF_RUN,
    Interruption,
    decide_after_interruption,
    describe_shutdown,
)
from backwave_django.core.lifecycle.leases import Progress
from backwave_django.core.lifecycle.outcomes import (
    Outcome,
    OutcomeKind,
)
from backwave_django.core.lifecycle.retries import Retry
from backwave_django.core.lifecycle.stacks import StackSample, add_stack
from backwave_django.core.lifecycle.states import JobState
from backwave_django.core.lifecycle.trials import TrialStage
from backwave_django.logs import SafeLogger
from backwave_django.store.job_columns import RUNS_ALONE_SQL
from backwave_django.store.maintenance.leases import (
    SELECT_LEASES_OF_PUMPS,
    LeaseRow,
    build_outcome,
    end_leases_with_outcomes,
)
from backwave_django.store.maintenance.pending_timeouts import decode_timeout
from backwave_django.store.report.attempt_counts import add_attempt_counts
from backwave_django.store.sql.rows import LeaseConditions
from backwave_django.store.sql.session import Session
from backwave_django.store.sql.statements import Statement

logger = SafeLogger("backwave.job")


class _LostJobRow(NamedTuple):
    """A job whose lease ends without an outcome from its pump."""

    id: UUID
    due_at: datetime
    lost: int
    at_most_once: bool
    wire_name: str
    interrupted: int | None
    blamed: int | None
    deadline: datetime | None
    limit_key: str | None
    runs_alone: bool


# The jobs are read by ID, because with a join to the leases, the planner might scan the table.
_SELECT_LOST_JOBS: Final = Statement(
    "SELECT j.id, j.due_at, j.lost, j.at_most_once, j.wire_name, j.interrupted, j.blamed,"  # noqa: S608 - constants
    f" j.deadline, j.limit_key, {RUNS_ALONE_SQL} AS runs_alone"
    " FROM {job} j WHERE j.id {any:jobs}",
    _LostJobRow,
)


class _ShutdownRow(NamedTuple):
    id: UUID
    stopping_since: datetime
    seen_at: datetime
    was_killed: bool


# The pumps that had begun to shut down. One was killed if it has recorded no stop, or a problem.
_SELECT_SHUTDOWNS: Final = Statement(
    "SELECT p.id, p.stopping_since, p.seen_at,"
    " (p.stopped_at IS NULL OR p.problem <> '') AS was_killed FROM {pump} p"
    " WHERE p.id {any:pumps} AND p.stopping_since IS NOT NULL",
    _ShutdownRow,
)


def end_leases_as_expired(
    session: Session, leases: Sequence[LeaseRow], *, fence: LeaseConditions, now: datetime
) -> tuple[int, datetime]:
    """End leases as expired, and count their attempts.

    Return how many ended, and the database's time.
    """
    lost = pair_with_jobs(session, leases)
    pumps = list({lease.pump_id for lease in leases})
    rows = session.executor.fetch(_SELECT_SHUTDOWNS, {"pumps": pumps}) if pumps else []
    shutdowns = {row.id: row for row in rows}
    outcomes = [
        _add_last_reports(
            _build_lost_attempt_outcome(session, lease, job, shutdowns.get(lease.pump_id), now=now),
            lease,
        )
        for lease, job in lost
    ]
    ended, clock = end_leases_with_outcomes(session, outcomes, fence=fence, now=now)
    counts = AttemptCountAccumulator()
    for (lease, job), outcome in zip(lost, outcomes, strict=True):
        if job.at_most_once and ended.get(lease.id) is JobState.DEAD_LETTERED:
            log_dead_letter(job.id, job.wire_name, "its worker ended before it recorded a result")
        # A suspect that was waiting for its trial has made no attempt, and a timeout was already
        # counted by its own pump.
        if lease.id in ended and lease.trial != TrialStage.WAITING and not lease.pending_timeout:
            counts.add(
                job.wire_name,
                lease.queue,
                outcome.kind,
                due_at=job.due_at,
                started_at=lease.acquired_at,
                finished_at=outcome.finished_at,
            )
    add_attempt_counts(session, counts.take())
    return len(ended), clock


def log_dead_letter(job_id: UUID, wire_name: str, reason: str) -> None:
    """Warn that an ``at_most_once`` job was dead-lettered, although its work may be done."""
    message = "job %s (%s) was dead-lettered, because %s; %s"
    logger.warning(message, job_id, wire_name, reason, AT_MOST_ONCE_CAUTION)


def pair_with_jobs(
    session: Session, leases: Sequence[LeaseRow]
) -> list[tuple[LeaseRow, _LostJobRow]]:
    """Return each lease with its job. A lease whose job is gone has no attempt to end."""
    parameters = {"jobs": [lease.job_id for lease in leases]}
    rows = session.executor.fetch(_SELECT_LOST_JOBS, parameters) if leases else []
    jobs = {job.id: job for job in rows}
    return [(lease, jobs[lease.job_id]) for lease in leases if lease.job_id in jobs]


def _build_lost_attempt_outcome(
    session: Session,
    lease: LeaseRow,
    job: _LostJobRow,
    shutdown: _ShutdownRow | None,
    *,
    now: datetime,
) -> Outcome:
    """Return the outcome of a lease that ends without a report from its pump.

    A suspect that was still waiting for its trial is simply released. A timeout that the lease has
    stored is recorded as such. If the pump was shutting down, the attempt was interrupted. Anything
    else is a loss.
    """
    if lease.trial == TrialStage.WAITING:
        unchanged = NextState(JobState.SCHEDULED, job.due_at)
        return build_outcome(lease, OutcomeKind.RELEASED, unchanged, now=now)
    if timeout := decode_timeout(lease.pending_timeout, lease_id=lease.id, job_id=job.id):
        return timeout
    if shutdown is not None:
        return _build_shutdown_outcome(lease, job, shutdown, now=now)
    # The job is to blame only if it was on trial, and no other job of its pump had started.
    was_alone = lease.trial == TrialStage.RUNNING_ALONE and all(
        other.id == lease.id or other.trial == TrialStage.WAITING
        for other in session.executor.fetch(SELECT_LEASES_OF_PUMPS, {"pumps": [lease.pump_id]})
    )
    next_state = next_state_after_loss(
        LostAttempt(job.id, job.due_at, job.lost, job.at_most_once, lease.retry, was_alone), now=now
    )
    return build_outcome(lease, OutcomeKind.LAPSED, next_state, now=now)._replace(
        failure=describe_loss(next_state)
    )


def _build_shutdown_outcome(
    lease: LeaseRow, job: _LostJobRow, shutdown: _ShutdownRow, *, now: datetime
) -> Outcome:
    """Return the outcome that the pump would have reported, had it lived to the end of its stop."""
    is_blamed = job.at_most_once or shutdown.stopping_since - lease.acquired_at >= BRIEF_RUN
    interruption = Interruption(
        job_id=job.id,
        due_at=job.due_at,
        earlier=job.interrupted or 0,
        earlier_blamed=job.blamed or 0,
        must_not_restart=job.at_most_once,
        retry=Retry.decode(lease.retry),
        failure=describe_shutdown(was_killed=shutdown.was_killed, at_most_once=job.at_most_once),
        is_blameless=not is_blamed,
        deadline=job.deadline,
    )
    next_state, failure = decide_after_interruption(interruption, now=now)
    return build_outcome(lease, OutcomeKind.RELEASED, next_state, now=now)._replace(
        finished_at=max(shutdown.seen_at, lease.acquired_at),
        failure=failure,
        is_interruption=True,
        is_blamed=is_blamed,
    )


def _add_last_reports(outcome: Outcome, lease: LeaseRow) -> Outcome:
    """Return the outcome with the progress, log lines and stack that heartbeats have stored."""
    sample = (
        StackSample(lease.stack, lease.sampled_at) if lease.stack and lease.sampled_at else None
    )
    return outcome._replace(
        progress=_encode_progress(lease),
        log=outcome.log or lease.log,
        failure=outcome.failure and add_stack(outcome.failure, sample),
    )


def _encode_progress(lease: LeaseRow) -> str | None:
    if lease.progress_done is None:
        return None
    return Progress(
        lease_id=lease.id,
        done=lease.progress_done,
        total=lease.progress_total,
        message=lease.progress_message or "",
        data=lease.progress_data,
    ).encode()
