"""Maintenance: expired and lost leases, unsettled edges, passed deadlines, and the purge."""

from __future__ import annotations

from itertools import islice
from typing import TYPE_CHECKING
from uuid import UUID

from backwave_django.core.bounds import HOLD_AND_RESERVATION_RETENTION, PURGE_INTERVAL
from backwave_django.core.contract import SweepResult
from backwave_django.core.lifecycle.checkpoints import is_handle_key
from backwave_django.core.lifecycle.dependencies import has_parent_ended
from backwave_django.core.lifecycle.interruptions import (
    LEASE_GONE_FAILURE,
    Interruption,
    decide_after_interruption,
)
from backwave_django.core.lifecycle.leases import PUMP_DIED_MESSAGE
from backwave_django.core.lifecycle.outcomes import OutcomeKind
from backwave_django.core.lifecycle.retries import Retry
from backwave_django.core.lifecycle.shutdowns import (
    StrandedJob,
    is_silent_without_excuse,
    may_take_over,
)
from backwave_django.core.lifecycle.states import TERMINAL_JOB_STATES, Cause, JobState
from backwave_django.core.limits.keys import DeclaredLimits, LimitTable
from tests.support.memory_store.lease_endings import (
    NextJobState,
    OutcomeFields,
    end_expired_leases,
    end_lease,
    settle_dependents,
    settle_ended_leases,
)
from tests.support.memory_store.registry import retire
from tests.support.memory_store.retention_rules import read_job_periods
from tests.support.memory_store.rows import OutcomeRow
from tests.support.memory_store.tables import UNFINISHED_STATES

if TYPE_CHECKING:
    from collections.abc import Sequence
    from datetime import datetime

    from backwave_django.core.lifecycle.type_retention import JobPeriods
    from tests.support.memory_store.rows import JobRow, LeaseRow
    from tests.support.memory_store.tables import Tables


def release_unknown_leases(
    tables: Tables, *, pump_id: UUID, held: Sequence[UUID], now: datetime
) -> SweepResult:
    """Release the leases that the pump owns but does not know of; see the contract."""
    known = set(held)
    lost = [
        lease
        for lease in _leases_of(tables, {pump_id})
        if lease.id not in known and lease.acquired_at <= now
    ]
    released = [(lease.job_id, _release_lease(tables, lease, now=now)) for lease in lost]
    return _build_sweep_result(tables, settle_ended_leases(tables, released, now=now))


def expire_dead_pump_leases(tables: Tables, *, pumps: Sequence[UUID], now: datetime) -> SweepResult:
    """End the leases of dead pumps; see the contract."""
    lost = _leases_of(tables, set(pumps))
    expired = end_expired_leases(tables, lost, now=now)
    return _build_sweep_result(tables, settle_ended_leases(tables, expired, now=now))


def release_killed_pump_leases(
    tables: Tables, *, outage_ended_at: datetime | None, declared: DeclaredLimits, now: datetime
) -> SweepResult:
    """End the leases of pumps that have died while stopping; see the contract."""
    count = 0
    for pump_id, pump in tables.pumps.items():
        if not pump.has_recorded_lock:
            continue
        if pump_id in tables.shutdown_locks or not is_silent_without_excuse(
            seen_at=pump.seen_at, outage_ended_at=outage_ended_at, now=now
        ):
            pump.has_recorded_lock = pump.is_live(now=now)
            continue
        repeatable = [
            lease
            for lease in tables.leases.values()
            if lease.pump_id == pump_id
            and lease.job_id in tables.jobs
            and _may_take_over(tables, lease, declared)
        ]
        unlocked = [lease for lease in _leases_of(tables, {pump_id}) if lease in repeatable]
        count += settle_ended_leases(tables, end_expired_leases(tables, unlocked, now=now), now=now)
        if len(unlocked) == len(repeatable):
            retire(tables, pump_id=pump_id, problem=PUMP_DIED_MESSAGE, now=now)
    return _build_sweep_result(tables, count)


def _may_take_over(tables: Tables, lease: LeaseRow, declared: DeclaredLimits) -> bool:
    job = tables.jobs[lease.job_id]
    stranded = StrandedJob(lease.queue, lease.limit_key, job.at_most_once, tables.runs_alone(job))
    return may_take_over(stranded, chosen=LimitTable(tables.limits), declared=declared)


def expire_leases(tables: Tables, *, limit: int, now: datetime) -> SweepResult:
    """End expired leases and reschedule leased jobs that have no lease; see the contract."""
    jobless = [lease for lease in tables.leases.values() if lease.job_id not in tables.jobs][:limit]
    for lease in jobless:
        tables.drop_lease(lease)
    expired = sorted(
        (lease for lease in _unlocked_leases(tables) if _is_expired(tables, lease, now=now)),
        key=lambda lease: (lease.expires_at, lease.job_id),
    )[:limit]
    ended = end_expired_leases(tables, expired, now=now)
    count = settle_ended_leases(tables, ended, now=now)
    leaseless = sorted(
        job.id for job in tables.unlocked_jobs(JobState.LEASED) if job.id not in tables.lease_of
    )
    orphans = [tables.jobs[job_id] for job_id in leaseless[: limit - count]]
    for job in orphans:
        _reschedule_orphaned_job(tables, job, now=now)
        count += 1
    settle_dependents(
        tables, [job.id for job in orphans if job.state in TERMINAL_JOB_STATES], now=now
    )
    full = limit in {count, len(jobless)}
    return SweepResult(count=count + len(jobless), full=full, clock=tables.clock())


def settle_queue(tables: Tables, *, limit: int, now: datetime) -> SweepResult:
    """Drain the settle queue, then end passed deadlines; see the contract."""
    tables.settle_queue.update(dict.fromkeys(tables.deleted_parents()))
    ended_parents = (
        parent for parent in tables.settle_queue if has_parent_ended(tables.state_of(parent))
    )
    parents = tuple(islice(ended_parents, limit))
    for parent in parents:
        del tables.settle_queue[parent]
    # This puts parents with unsettled edges back into the queue.
    settle_dependents(tables, parents, now=now)
    overdue = _find_jobs_past_deadline(tables, limit=limit, now=now)
    for job in overdue:
        state = JobState.DEAD_LETTERED if job.run else JobState.EXPIRED
        tables.end_unleased_job(job, state, cause=Cause.EXPIRED, at=now, kind=OutcomeKind.EXPIRED)
    settle_dependents(tables, [job.id for job in overdue], now=now)
    full = limit in {len(parents), len(overdue)} or bool(
        overdue and _find_jobs_past_deadline(tables, limit=1, now=now)
    )
    return SweepResult(
        count=len(parents) + len(overdue),
        full=full,
        clock=tables.clock(),
        has_shutdown_locks=any(pump.has_recorded_lock for pump in tables.pumps.values()),
    )


def purge(tables: Tables, *, limit: int, now: datetime) -> SweepResult:
    """Delete what is past its retention; see the contract."""
    retention = tables.settings.retention
    for key, (full_at, *_rest) in tuple(tables.buckets.items()):
        if full_at < now - PURGE_INTERVAL:
            del tables.buckets[key]
    tables.holds = {
        key: at for key, at in tables.holds.items() if at >= now - HOLD_AND_RESERVATION_RETENTION
    }
    tables.outages = {key: each for key, each in tables.outages.items() if key in tables.holds}
    unfinished_workflows = {
        job.new.workflow for state in UNFINISHED_STATES for job in tables.by_state[state].values()
    }
    periods = read_job_periods(tables)
    needed = _find_jobs_still_needed(tables, periods, now=now)
    old = sorted(
        (state, job.new.queue, job.new.wire_name, job.terminal_at, job.id)
        for state in TERMINAL_JOB_STATES
        for job in tables.unlocked_jobs(state)
        if job.terminal_at is not None
        and (horizon := _get_cutoff(periods, job, now=now)) is not None
        and job.terminal_at < horizon
        and (job.new.workflow is None or job.new.workflow not in unfinished_workflows)
        and not has_unfinished_child(tables, job)
        and job.id not in needed
        and not (horizon < now and _is_last_success_of_live_schedule(tables, job))
    )
    delete_jobs(tables, [job_id for *_, job_id in old[:limit]])
    if retention.operator_actions is not None:
        cutoff = now - retention.operator_actions
        tables.actions[:] = [action for action in tables.actions if action.at >= cutoff]
    if retention.dead_pumps is not None:
        _delete_old_pumps(tables, before=now - retention.dead_pumps)
    return _build_sweep_result(tables, len(old[:limit]), limit=limit)


def _is_last_success_of_live_schedule(tables: Tables, job: JobRow) -> bool:
    schedule = tables.schedules.get(job.new.schedule or "")
    if schedule is None or schedule.retired_at is not None or schedule.shape:
        return False
    successes = [
        (run.new.scheduled_for, run.id)
        for run in tables.by_state[JobState.SUCCEEDED].values()
        if run.new.schedule == job.new.schedule and run.new.scheduled_for is not None
    ]
    return bool(successes) and max(successes)[1] == job.id


def _get_cutoff(periods: JobPeriods, job: JobRow, *, now: datetime) -> datetime | None:
    return periods.purge_cutoff(
        job.state, queue=job.new.queue, wire_name=job.new.wire_name, now=now
    )


def _find_jobs_still_needed(tables: Tables, periods: JobPeriods, *, now: datetime) -> set[UUID]:
    """Return the jobs that are needed by a job that is unfinished or may still be requeued."""

    def may_run(job: JobRow) -> bool:
        if job.terminal_at is None or job.state is JobState.SUCCEEDED:
            return job.terminal_at is None
        owner = tables.closed_owners.get(job.new.owner)
        if job.state is JobState.CANCELLED and owner and owner.erase_at and owner.erase_at > now:
            return True
        horizon = _get_cutoff(periods, job, now=now)
        return horizon is None or job.terminal_at >= horizon

    needs = {job_id: _list_saved_handles(tables, job_id) for job_id in tables.checkpoints}
    for edge in (edge for edges in tables.children.values() for edge in edges.values()):
        parent, child = tables.jobs.get(edge.parent), tables.jobs.get(edge.child)
        if parent is None or child is None or edge.kind == "line":
            continue
        needs.setdefault(child.id, set()).add(parent.id)
        has_failed = edge.mode == "on_success" and parent.state is not JobState.SUCCEEDED
        if has_failed and child.cause is Cause.PARENT:
            needs.setdefault(parent.id, set()).add(child.id)
    roots = [job for job in tables.jobs.values() if may_run(job)]
    workflows = {job.new.workflow for job in roots} - {None}
    needed = {
        job.id
        for job in (
            *roots,
            *(member for member in tables.jobs.values() if member.new.workflow in workflows),
        )
    }
    reached = set(needed)
    for _ in range(100):
        reached = {other for job_id in reached for other in needs.get(job_id, ())} - needed
        needed |= reached
    return needed


def _list_saved_handles(tables: Tables, job_id: UUID) -> set[UUID]:
    saved = tables.checkpoints[job_id].items()
    return {UUID(row.checkpoint.value) for name, row in saved if is_handle_key(name)}


def delete_jobs(tables: Tables, job_ids: Sequence[UUID]) -> None:
    """Delete ended jobs, and the workflows that are empty by then."""
    emptied = {tables.jobs[job_id].new.workflow for job_id in job_ids}
    for job_id in sorted(job_ids, key=tables.state_of):
        tables.delete_job(tables.jobs[job_id])
    for workflow_id in emptied - {job.new.workflow for job in tables.jobs.values()}:
        tables.workflows.pop(workflow_id, None)  # type: ignore[arg-type]  # None is no key


def _build_sweep_result(tables: Tables, count: int, *, limit: int | None = None) -> SweepResult:
    return SweepResult(count=count, full=count == limit, clock=tables.clock())


def _unlocked_leases(tables: Tables) -> list[LeaseRow]:
    leases = [lease for lease in tables.leases.values() if lease.job_id in tables.jobs]
    return [lease for lease in leases if not tables.is_held(lease.id, lease.job_id)]


def _leases_of(tables: Tables, pumps: set[UUID]) -> list[LeaseRow]:
    leases = [lease for lease in _unlocked_leases(tables) if lease.pump_id in pumps]
    return sorted(leases, key=lambda lease: lease.job_id)


def _is_expired(tables: Tables, lease: LeaseRow, *, now: datetime) -> bool:
    if lease.expires_at > now:
        return False
    pump = tables.pumps.get(lease.pump_id)
    # If a live pump has not renewed a lease, a lock on this one row is the likely reason.
    spared = (
        pump is not None
        and pump.is_live(now=now)
        and now < lease.expires_at + pump.info.lease_duration
    )
    return not spared


def _release_lease(tables: Tables, lease: LeaseRow, *, now: datetime) -> JobState:
    record = OutcomeFields(OutcomeKind.RELEASED, lease.acquired_at, now)
    ending = NextJobState(JobState.SCHEDULED, due_at=now)
    return end_lease(tables, lease, ending, record, now=now)


def _reschedule_orphaned_job(tables: Tables, job: JobRow, *, now: datetime) -> None:
    """Reschedule a job whose lease row is lost. The outcome names no run, as none ends here.

    The job function may have started, so an ``at_most_once`` job is dead-lettered instead.
    """
    (state, due_at, cause), failure = decide_after_interruption(
        Interruption(
            job.id,
            now,
            job.interrupted,
            job.blamed,
            job.at_most_once,
            Retry(),
            LEASE_GONE_FAILURE,
            deadline=job.deadline,
        ),
        now=now,
    )
    tables.append(
        OutcomeRow(
            job_id=job.id,
            run=None,
            attempt=job.spent + 1,
            kind=OutcomeKind.RELEASED,
            state=state,
            cause=cause,
            finished_at=now,
            failure=failure,
            next_due_at=due_at,
        )
    )
    tables.move(job, state, at=now, cause=cause)
    job.due_at = due_at or now
    job.interrupted += 1
    job.blamed += 1


def _find_jobs_past_deadline(tables: Tables, *, limit: int, now: datetime) -> list[JobRow]:
    overdue = sorted(
        (job.deadline, job.id)
        for job in tables.unlocked_jobs(JobState.SCHEDULED)
        if job.deadline is not None and job.deadline <= now
    )
    return [tables.jobs[job_id] for _, job_id in overdue[:limit]]


def has_unfinished_child(tables: Tables, job: JobRow) -> bool:
    """Tell whether a job that has not ended depends on this one."""
    return any(
        tables.state_of(child) in UNFINISHED_STATES for child in tables.children.get(job.id, ())
    )


def _delete_old_pumps(tables: Tables, *, before: datetime) -> None:
    owners = {lease.pump_id for lease in tables.leases.values()}
    for pump_id, pump in tuple(tables.pumps.items()):
        if pump.seen_at < before and pump_id not in owners:
            del tables.pumps[pump_id]
