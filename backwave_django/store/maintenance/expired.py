"""How leases end when no pump reports: unknown to their pump, held by a dead pump, or expired.

An *orphaned* job is in the state ``leased`` but has no lease, and a *jobless* lease has no job.
Both come from rows that were deleted by hand. An expired lease is recorded as an outcome of the
kind ``lapsed``, unless more is known about its attempt.
"""

from collections.abc import Sequence
from datetime import datetime
from typing import Final, NamedTuple
from uuid import UUID

from msgspec import Struct
from msgspec.structs import replace

from backwave_django.core.contract import SweepResult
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
    LEASE_GONE_FAILURE,
    MAX_BLAMELESS_INTERRUPTIONS,
    MAX_INTERRUPTIONS,
    Interruption,
    decide_after_interruption,
    describe_shutdown,
)
from backwave_django.core.lifecycle.leases import Progress
from backwave_django.core.lifecycle.outcomes import (
    Outcome,
    OutcomeKind,
    ReportStatus,
)
from backwave_django.core.lifecycle.retries import Retry
from backwave_django.core.lifecycle.shutdowns import StrandedJob, may_take_over
from backwave_django.core.lifecycle.stacks import StackSample, add_stack
from backwave_django.core.lifecycle.states import JobState
from backwave_django.core.lifecycle.trials import TrialStage
from backwave_django.core.limits.keys import DeclaredLimits, queue_and_limit_keys
from backwave_django.logs import SafeLogger
from backwave_django.store.claim.capacity import LimitUsage
from backwave_django.store.hints import announce_jobs_in_any_queue
from backwave_django.store.job_columns import RUNS_ALONE_SQL
from backwave_django.store.maintenance.due import Sweep, get_cached_pending_sweeps
from backwave_django.store.maintenance.pending_timeouts import decode_timeout
from backwave_django.store.pumps import list_running_pumps
from backwave_django.store.report.attempt_counts import add_attempt_counts
from backwave_django.store.report.dependents import settle_dependents
from backwave_django.store.report.failure_groups import record_failures_of_jobs
from backwave_django.store.report.history import INSERT_OUTCOME, build_outcome_row
from backwave_django.store.report.observers import enqueue_observers_for_jobs
from backwave_django.store.report.report import record_outcomes
from backwave_django.store.sql.rows import ANY_LEASE, LeaseConditions
from backwave_django.store.sql.session import Session
from backwave_django.store.sql.statements import IdRow, Statement, fill_sql
from backwave_django.store.sql.steps import chain_statements, delete_found_ids_sql, lock_by_ids_sql

logger = SafeLogger("backwave.job")


class _LeaseRow(NamedTuple):
    """A lease to end.

    It is read without a lock, because ending it checks that it still exists.
    """

    id: UUID
    job_id: UUID
    acquired_at: datetime
    retry: str
    queue: str
    pump_id: UUID
    trial: str | None
    progress_done: int | None
    progress_total: int | None
    progress_message: str | None
    progress_data: str | None
    pending_timeout: str | None
    log: str | None
    stack: str | None
    sampled_at: datetime | None


_SELECT_LEASES_SQL: Final = (
    "SELECT l.id, l.job_id, l.acquired_at, l.retry, l.queue, l.pump_id, l.trial,"
    " l.progress_done, l.progress_total, l.progress_message, l.progress_data, l.pending_timeout,"
    " l.log, l.stack, l.sampled_at FROM {lease} l"
)
_SELECT_LEASES_OF_PUMPS: Final = Statement(
    _SELECT_LEASES_SQL + " WHERE l.pump_id {any:pumps} ORDER BY l.expires_at, l.job_id", _LeaseRow
)
# ``{spared}`` is a table ``s`` of the running pumps. Their leases are left alone unless they
# expired by ``s.until``; see ``_find_expired_leases``.
_EXPIRED_LEASES_SQL: Final = (
    _SELECT_LEASES_SQL  # noqa: S608 - constants
    + """{index:backwave_lease_expires}
WHERE l.expires_at <= %(now)s AND NOT EXISTS (
  SELECT 1 FROM {spared} WHERE s.pump = l.pump_id AND l.expires_at > s.until)
"""
)
SELECT_EXPIRED_LEASES: Final = Statement(
    _EXPIRED_LEASES_SQL + "ORDER BY l.expires_at, l.job_id LIMIT %(limit)s", _LeaseRow
)
# The index has only this order. For any other, each batch of a backlog would sort all of it.
_SELECT_MORE_EXPIRED_LEASES: Final = Statement(
    _EXPIRED_LEASES_SQL + "ORDER BY l.expires_at LIMIT %(limit)s", _LeaseRow
)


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


# Not joined with the leases: whatever the planner believes of the tables, it is one look-up each.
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


class _OrphanedJobRow(NamedTuple):
    id: UUID
    spent: int


_ORPHANED_JOBS_SQL: Final = """
SELECT j.id, j.spent FROM {job} j{hint} WHERE j.state = 'leased'
  AND NOT EXISTS (SELECT 1 FROM {lease} l WHERE l.job_id = j.id)
ORDER BY j.id LIMIT %(limit)s
"""
TRY_LOCK_ORPHANED_JOBS: Final = Statement(
    fill_sql(_ORPHANED_JOBS_SQL, hint="") + "{skip_locked:j}",
    _OrphanedJobRow,
    stepwise=chain_statements(
        # With old statistics, MariaDB would read all jobs in the order of their IDs.
        fill_sql(_ORPHANED_JOBS_SQL, hint="{index:backwave_job_ended}"),
        lock_by_ids_sql("job", columns=", t.spent"),
        rows=_OrphanedJobRow,
    ),
)


class _InterruptedJobRow(NamedTuple):
    id: UUID
    wire_name: str
    at_most_once: bool
    interrupted: int
    blamed: int
    deadline: datetime | None


# Checked again under the lock: a claim may have committed meanwhile.
_SELECT_STILL_ORPHANED_JOBS: Final = Statement(
    """
SELECT j.id, j.wire_name, j.at_most_once, COALESCE(j.interrupted, 0) AS interrupted,
  COALESCE(j.blamed, 0) AS blamed, j.deadline
FROM {job} j{index:PRIMARY}
WHERE j.id {any:jobs} AND j.state = 'leased'
  AND NOT EXISTS (SELECT 1 FROM {lease} l WHERE l.job_id = j.id)
""",
    _InterruptedJobRow,
)
_RELEASE_ORPHANED_JOB: Final = Statement(
    """
UPDATE {job} SET state = %(state)s, cause = %(cause)s, due_at = %(due)s, shelf = NULL,
  interrupted = %(interrupted)s, blamed = %(blamed)s, terminal_at = %(terminal_at)s,
  unique_live = CASE WHEN %(is_over)s THEN NULL ELSE unique_live END,
  fingerprint = COALESCE(%(fingerprint)s, fingerprint),
  failed_at = COALESCE(%(failed_at)s, failed_at)
WHERE id = %(job)s
"""
)
# The leases of jobs that somebody has deleted. The subquery forces a lookup of each job by its key.
_JOBLESS_LEASES_SQL: Final = """
  SELECT l.id FROM {lease} l WHERE (SELECT j.id FROM {job} j WHERE j.id = l.job_id) IS NULL
  ORDER BY l.id LIMIT %(limit)s"""
DELETE_JOBLESS_LEASES: Final = Statement(
    # PostgreSQL may run a plain subquery again for each row, and it would find more each time.
    "DELETE FROM {lease} WHERE id IN (WITH picked AS MATERIALIZED ("  # noqa: S608 - constants
    + _JOBLESS_LEASES_SQL
    + " {skip_locked:l}) SELECT id FROM picked) RETURNING id",
    IdRow,
    stepwise=chain_statements(
        _JOBLESS_LEASES_SQL, lock_by_ids_sql("lease"), delete_found_ids_sql("lease"), rows=IdRow
    ),
)


def release_unknown_leases(
    session: Session, *, pump_id: UUID, held: Sequence[UUID], now: datetime
) -> SweepResult:
    """Release this pump's leases, except ``held``; see ``Store.release_unknown_leases``."""
    held_ids = set(held)
    leases = session.executor.fetch(_SELECT_LEASES_OF_PUMPS, {"pumps": [pump_id]})
    outcomes = [
        _build_outcome(lease, OutcomeKind.RELEASED, NextState(JobState.SCHEDULED, now), now=now)
        for lease in leases
        if lease.id not in held_ids and lease.acquired_at <= now
    ]
    # No job function ran here, so ``unroutable_since`` stays unchanged.
    ended, clock = _end_leases_with_outcomes(
        session, outcomes, fence=LeaseConditions(keeps_unroutable_since=True), now=now
    )
    return SweepResult(count=len(ended), full=False, clock=clock)


def expire_dead_pump_leases(
    session: Session, *, pumps: Sequence[UUID], now: datetime
) -> SweepResult:
    """End the leases of dead pumps as expired; see ``Store.expire_dead_pump_leases``."""
    leases = session.executor.fetch(_SELECT_LEASES_OF_PUMPS, {"pumps": list(pumps)})
    count, clock = _end_leases_as_expired(session, leases, fence=ANY_LEASE, now=now)
    return SweepResult(count=count, full=False, clock=clock)


def take_over_leases(
    session: Session, pump_id: UUID, *, declared: DeclaredLimits, now: datetime
) -> SweepResult:
    """End those leases of a seemingly killed pump that may end early.

    The result is ``full`` if some of them remain, because their rows were locked.
    """
    leases = session.executor.fetch(_SELECT_LEASES_OF_PUMPS, {"pumps": [pump_id]})
    jobs = {
        lease: StrandedJob(
            job.wire_name, lease.queue, job.limit_key, job.at_most_once, job.runs_alone
        )
        for lease, job in _pair_with_jobs(session, leases)
    }
    keys = {key for job in jobs.values() for key in queue_and_limit_keys(job.queue, job.limit_key)}
    chosen = LimitUsage(session, keys).operator_limits
    leases = [
        lease for lease, job in jobs.items() if may_take_over(job, chosen=chosen, declared=declared)
    ]
    count, clock = _end_leases_as_expired(session, leases, fence=ANY_LEASE, now=now)
    return SweepResult(count=count, full=count < len(leases), clock=clock)


class _LastLeaseSweep(Struct):
    """Whether the last sweep has ended a whole batch of expired leases."""

    was_full: bool = False


def expire_leases(session: Session, *, limit: int, now: datetime) -> SweepResult:
    """End expired leases, and reschedule leased jobs without one; see ``Store.expire_leases``."""
    last_sweep = session.get_state(_LastLeaseSweep)
    count = 0
    # The check for work reads all leases, so it is not repeated for each batch of a backlog.
    if last_sweep.was_full:
        expired = _find_expired_leases(session, _SELECT_MORE_EXPIRED_LEASES, limit=limit, now=now)
        count, clock = _end_leases_as_expired(
            session, expired, fence=LeaseConditions(expired_by=now), now=now
        )
        if count == limit:
            return SweepResult(count=count, full=True, clock=clock)
    result = _expire_leases_if_pending(session, limit=limit - count, now=now)
    last_sweep.was_full = result.full
    return replace(result, count=count + result.count)


def _expire_leases_if_pending(session: Session, *, limit: int, now: datetime) -> SweepResult:
    pending = get_cached_pending_sweeps(session, Sweep.EXPIRE, now=now)
    deleted = (
        len(session.executor.fetch(DELETE_JOBLESS_LEASES, {"limit": limit}))
        if pending.jobless
        else 0
    )
    if deleted:
        # Deleting these leases has freed slots under limits.
        announce_jobs_in_any_queue(session)
    if not (pending.lapsed or pending.orphaned):
        return SweepResult(count=deleted, full=deleted >= limit, clock=pending.clock)
    expired = _find_expired_leases(session, SELECT_EXPIRED_LEASES, limit=limit, now=now)
    count, clock = _end_leases_as_expired(
        session, expired, fence=LeaseConditions(expired_by=now), now=now
    )
    if pending.orphaned and len(expired) < limit:
        count += _reschedule_orphaned_jobs(session, limit=limit - len(expired), now=now)
    return SweepResult(count=count + deleted, full=limit in {count, deleted}, clock=clock)


def _find_expired_leases(
    session: Session, query: Statement[_LeaseRow], *, limit: int, now: datetime
) -> list[_LeaseRow]:
    running = list_running_pumps(session, now=now)
    # A running pump may still renew its leases, for one further duration.
    grace_cutoffs = [now - pump.lease_duration for pump in running]
    parameters = {"now": now, "pumps": [pump.id for pump in running], "untils": grace_cutoffs}
    return session.executor.fetch(query, {**parameters, "limit": limit})


def _end_leases_with_outcomes(
    session: Session, outcomes: Sequence[Outcome], *, fence: LeaseConditions, now: datetime
) -> tuple[dict[UUID, JobState | None], datetime]:
    """Record the outcomes.

    Return the jobs' new states by the IDs of the leases that ended, and the database's time.
    """
    rows, clock = record_outcomes(session, outcomes, fence=fence, now=now)
    ended = {row.lease_id: row.state for row in rows if row.verdict is ReportStatus.APPLIED}
    if ended and any(outcome.due_at is not None and outcome.due_at <= now for outcome in outcomes):
        announce_jobs_in_any_queue(session)  # the sweeping pump may serve other queues, or be full
    return ended, clock


def _end_leases_as_expired(
    session: Session, leases: Sequence[_LeaseRow], *, fence: LeaseConditions, now: datetime
) -> tuple[int, datetime]:
    """End leases as expired, and count their attempts.

    Return how many ended, and the database's time.
    """
    lost = _pair_with_jobs(session, leases)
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
    ended, clock = _end_leases_with_outcomes(session, outcomes, fence=fence, now=now)
    counts = AttemptCountAccumulator()
    for (lease, job), outcome in zip(lost, outcomes, strict=True):
        if job.at_most_once and ended.get(lease.id) is JobState.DEAD_LETTERED:
            _log_dead_letter(job.id, job.wire_name, "its worker ended before it recorded a result")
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


def _log_dead_letter(job_id: UUID, wire_name: str, reason: str) -> None:
    message = "job %s (%s) was dead-lettered, because %s; %s"
    logger.warning(message, job_id, wire_name, reason, AT_MOST_ONCE_CAUTION)


def _pair_with_jobs(
    session: Session, leases: Sequence[_LeaseRow]
) -> list[tuple[_LeaseRow, _LostJobRow]]:
    """Return each lease with its job. A lease whose job is gone has no attempt to end."""
    parameters = {"jobs": [lease.job_id for lease in leases]}
    rows = session.executor.fetch(_SELECT_LOST_JOBS, parameters) if leases else []
    jobs = {job.id: job for job in rows}
    return [(lease, jobs[lease.job_id]) for lease in leases if lease.job_id in jobs]


def _build_outcome(
    lease: _LeaseRow, kind: OutcomeKind, next_state: NextState, *, now: datetime
) -> Outcome:
    return Outcome(
        lease_id=lease.id,
        job_id=lease.job_id,
        kind=kind,
        started_at=lease.acquired_at,
        finished_at=now,
        **next_state._asdict(),
    )


def _build_lost_attempt_outcome(
    session: Session,
    lease: _LeaseRow,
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
        return _build_outcome(lease, OutcomeKind.RELEASED, unchanged, now=now)
    if timeout := decode_timeout(lease.pending_timeout, lease_id=lease.id, job_id=job.id):
        return timeout
    if shutdown is not None:
        return _build_shutdown_outcome(lease, job, shutdown, now=now)
    # The job is to blame only if it was on trial, and no other job of its pump had started.
    was_alone = lease.trial == TrialStage.RUNNING_ALONE and all(
        other.id == lease.id or other.trial == TrialStage.WAITING
        for other in session.executor.fetch(_SELECT_LEASES_OF_PUMPS, {"pumps": [lease.pump_id]})
    )
    next_state = next_state_after_loss(
        LostAttempt(job.id, job.due_at, job.lost, job.at_most_once, lease.retry, was_alone), now=now
    )
    return _build_outcome(lease, OutcomeKind.LAPSED, next_state, now=now)._replace(
        failure=describe_loss(next_state)
    )


def _build_shutdown_outcome(
    lease: _LeaseRow, job: _LostJobRow, shutdown: _ShutdownRow, *, now: datetime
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
    return _build_outcome(lease, OutcomeKind.RELEASED, next_state, now=now)._replace(
        finished_at=max(shutdown.seen_at, lease.acquired_at),
        failure=failure,
        is_interruption=True,
        is_blamed=is_blamed,
    )


def _add_last_reports(outcome: Outcome, lease: _LeaseRow) -> Outcome:
    """Return the outcome with the progress, log lines and stack that heartbeats have stored."""
    sample = (
        StackSample(lease.stack, lease.sampled_at) if lease.stack and lease.sampled_at else None
    )
    return outcome._replace(
        progress=_encode_progress(lease),
        log=outcome.log or lease.log,
        failure=outcome.failure and add_stack(outcome.failure, sample),
    )


def _encode_progress(lease: _LeaseRow) -> str | None:
    if lease.progress_done is None:
        return None
    return Progress(
        lease_id=lease.id,
        done=lease.progress_done,
        total=lease.progress_total,
        message=lease.progress_message or "",
        data=lease.progress_data,
    ).encode()


def _reschedule_orphaned_jobs(session: Session, *, limit: int, now: datetime) -> int:
    """Release leased jobs that have no lease, which counts as an interruption.

    Return how many.
    """
    with session.executor.transaction():
        spent = dict(session.executor.fetch(TRY_LOCK_ORPHANED_JOBS, {"limit": limit}))
        if not spent:
            return 0
        jobs = session.executor.fetch(_SELECT_STILL_ORPHANED_JOBS, {"jobs": list(spent)})
        rows = {job.id: _build_orphan_row(job, spent=spent[job.id], now=now) for job in jobs}
        session.executor.execute_many(_RELEASE_ORPHANED_JOB, list(rows.values()))
        session.executor.execute_many(INSERT_OUTCOME, list(rows.values()))
        failure = (LEASE_GONE_FAILURE.fingerprint, LEASE_GONE_FAILURE)
        failing = {job_id: failure for job_id, row in rows.items() if row["failed_at"]}
        record_failures_of_jobs(session, failing, now=now)
        if rows:
            announce_jobs_in_any_queue(session)
        if ended := [job_id for job_id, row in rows.items() if row["is_over"]]:
            enqueue_observers_for_jobs(session, ended, among=(JobState.DEAD_LETTERED,), now=now)
            settle_dependents(session, ended, now=now)
    for job in jobs:
        if job.at_most_once:
            _log_dead_letter(job.id, job.wire_name, "its lease was deleted")
    return len(rows)


def _build_orphan_row(job: _InterruptedJobRow, *, spent: int, now: datetime) -> dict[str, object]:
    """Return the column values for a job without a lease, and for its outcome."""
    # The job's retry policy was lost with its lease, so the default policy applies.
    interruption = Interruption(
        job.id,
        now,
        job.interrupted,
        job.blamed,
        job.at_most_once,
        Retry(),
        LEASE_GONE_FAILURE,
        deadline=job.deadline,
    )
    next_state, failure = decide_after_interruption(interruption, now=now)
    return build_outcome_row(
        job=job.id,
        spent=spent,
        kind=OutcomeKind.RELEASED,
        state=next_state.state,
        cause=next_state.cause,
        finished=now,
        failure=failure,
        next_due=next_state.due_at,
    ) | {
        "due": next_state.due_at or now,
        "interrupted": min(job.interrupted + 1, MAX_INTERRUPTIONS + MAX_BLAMELESS_INTERRUPTIONS),
        # This interruption counts as blamed. Earlier blame counts only up to the number of
        # interruptions in the current series.
        "blamed": min(min(job.blamed, job.interrupted) + 1, MAX_INTERRUPTIONS),
        "terminal_at": None if next_state.due_at else now,
        "is_over": next_state.due_at is None,
        "failed_at": failure and now,
    }
