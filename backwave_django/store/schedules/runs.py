"""Runs of schedules: each scheduled time that is due becomes a job, once.

A transaction locks the row of a schedule to enqueue a run or to trigger it. Under that lock, a
decision applies only if the row is still as it was seen, and no scheduled time gets a second job.

A *decision* is the driver's verdict on a due schedule: which time to enqueue, if any, and which
times to skip.
"""

from collections import defaultdict
from collections.abc import Iterable, Mapping, Sequence
from datetime import datetime
from typing import Final, NamedTuple

from msgspec.structs import replace

from backwave_django import telemetry
from backwave_django.core.cron import Cron
from backwave_django.core.errors import UnknownParent
from backwave_django.core.lifecycle.job import NewJob
from backwave_django.core.schedules import transitions
from backwave_django.core.schedules.schedule import (
    DueSchedulesQuery,
    EnqueueRunsResult,
    ScheduleDecision,
    ScheduledRunResult,
    ScheduledRunStatus,
    SchedulePage,
    ScheduleSpec,
    UnfinishedJob,
)
from backwave_django.jobs.declare.registry import registry
from backwave_django.jobs.enqueue.batches import add_batch_key
from backwave_django.jobs.schedule_options import recompute_schedule_job_options
from backwave_django.logs import SafeLogger
from backwave_django.store.closed_owners import read_closed_owners
from backwave_django.store.endings.sentry import open_check_ins
from backwave_django.store.enqueue.enqueue import enqueue
from backwave_django.store.maintenance.due import query_pending_sweeps
from backwave_django.store.schedules.rows import (
    read_due_schedules,
    read_next_run,
    read_non_runtime_schedules,
    try_lock_schedules,
    update_schedules,
)
from backwave_django.store.sql.session import Session
from backwave_django.store.sql.statements import Statement

logger = SafeLogger("backwave.store")


class _ScheduledRunKey(NamedTuple):
    schedule: str
    scheduled_for: datetime | None


_SELECT_UNFINISHED_JOBS: Final = Statement(
    """
SELECT j.schedule, j.id, j.scheduled_for, j.created_at FROM {job} j
WHERE j.schedule {any:names} AND j.state IN ('scheduled', 'awaiting', 'leased')
""",
    UnfinishedJob,
)
_RENAME_SCHEDULE_IN_JOBS: Final = Statement(
    """
UPDATE {job}{index:backwave_job_one_tick} SET schedule = %(new)s
WHERE schedule = %(old)s AND state IN ('scheduled', 'awaiting', 'leased')
"""
)
_SELECT_ENQUEUED_RUNS: Final = Statement(
    """
SELECT j.schedule, j.scheduled_for FROM {job} j
WHERE j.schedule {any:names} AND j.scheduled_for {any:ticks}
""",
    _ScheduledRunKey,
)


def load_due_schedules(
    session: Session, query: DueSchedulesQuery, *, now: datetime
) -> SchedulePage:
    """Return a page of due schedules; see ``Store.load_due_schedules``.

    ``full`` means that another page may follow. On the last page, ``next_at`` is when the next run
    is due. Only the first page says whether any schedule comes from a declaration or an operator.
    """
    until = query.until or now
    after = query.after
    has_non_runtime_schedules = False
    # For the first page, the sweeps' shared check says whether any schedule is due at all.
    if after is None:
        pending = query_pending_sweeps(session, now=None)
        first_run_at = pending.first_run
        has_non_runtime_schedules = bool(pending.scheduled)
        if first_run_at is None or first_run_at > until:
            return SchedulePage(
                schedules=(),
                full=False,
                clock=pending.clock,
                next_at=first_run_at,
                has_non_runtime_schedules=has_non_runtime_schedules,
            )
        after = (first_run_at, "")  # Pages go by due time and name, and "" precedes every name.
    rows = read_due_schedules(session, query, after=after, until=until)
    full = len(rows) == query.limit
    return SchedulePage(
        schedules=tuple(rows),
        full=full,
        next_at=None if full else read_next_run(session, after=until),
        has_non_runtime_schedules=has_non_runtime_schedules,
        clock=session.clock(),
    )


def load_schedules(session: Session, *, after: str, limit: int) -> SchedulePage:
    """Return the next schedules to check for edits; see ``Store.load_schedules``."""
    rows = read_non_runtime_schedules(session, after=after, limit=limit)
    return SchedulePage(schedules=tuple(rows), full=len(rows) == limit, clock=session.clock())


def enqueue_runs(
    session: Session, decisions: Sequence[ScheduleDecision], *, now: datetime
) -> EnqueueRunsResult:
    """Enqueue or skip the due runs of schedules, as decided; see ``Store.enqueue_runs``."""
    # Recomputing a job's options, such as its limit key, calls the project's code. That must
    # neither run while we hold locks nor break the transaction, so it comes first.
    specs = {
        due_run.expected_row.spec: recompute_schedule_job_options(due_run.expected_row).spec
        for due_run in decisions
        if due_run.scheduled_time or due_run.skipped
    }
    # A job that a run should wait for may end, and be deleted, before the run's job is inserted.
    results = session.run_transaction_with_retries(
        lambda _is_last_try: _apply_decisions(session, decisions, specs, now=now),
        retry_on=UnknownParent,
    )
    for decision, run_result in zip(decisions, results, strict=True):
        _log_skipped_runs(decision, run_result.result)
    return EnqueueRunsResult(rows=tuple(results), clock=session.clock())


def _apply_decisions(
    session: Session,
    decisions: Sequence[ScheduleDecision],
    specs: Mapping[ScheduleSpec, ScheduleSpec],
    *,
    now: datetime,
) -> list[ScheduledRunResult]:
    """Lock the schedules, and write their rows and jobs. ``specs`` has their current options."""
    locked = try_lock_schedules(session, [decision.name for decision in decisions])
    # A schedule that was saved again meanwhile already has current options.
    rows = {name: replace(row, spec=specs.get(row.spec, row.spec)) for name, row in locked.items()}
    unfinished_jobs = read_unfinished_jobs(
        session, [name for name, row in rows.items() if row.spec.no_overlap]
    )
    taken = _find_enqueued_runs(session, decisions)
    closed = read_closed_owners(session, {row.spec.job_owner or "" for row in rows.values()} - {""})
    results = []
    updated = []
    jobs = []
    for decision in decisions:
        unfinished = unfinished_jobs.get(decision.name, ())
        row, result = transitions.apply_decision(
            rows.get(decision.name),
            decision,
            unfinished=unfinished,
            taken=(decision.name, decision.scheduled_time) in taken,
            closed_owners=closed,
        )
        job_id = None
        if row is not None and result is ScheduledRunStatus.ENQUEUED:
            job_id = session.new_id()
            jobs.append(
                row.job(
                    job_id, scheduled_time=decision.scheduled_time, now=now, unfinished=unfinished
                )
            )
        if row is not None:
            updated.append(row)
        results.append(ScheduledRunResult(decision.name, result, job_id))
    update_schedules(session, updated)
    insert_and_announce_jobs(session, jobs)
    return results


def _log_skipped_runs(decision: ScheduleDecision, result: ScheduledRunStatus) -> None:
    """Log the runs that get no job: late ones, those in a skipped local hour, and overlaps."""
    if decision.expected_row.spec.polls:
        return
    if decision.skipped and result not in {ScheduledRunStatus.STALE, ScheduledRunStatus.CLOSED}:
        consequence = (
            "enqueued a later run" if result is ScheduledRunStatus.ENQUEUED else "enqueued no job"
        )
        message = "schedule %r skipped %d late run(s), the last at %s, and %s"
        logger.warning(message, decision.name, decision.skipped, decision.skipped_at, consequence)
    if result is ScheduledRunStatus.ENQUEUED and decision.scheduled_time and decision.next_at:
        row = decision.expected_row
        rule = row.spec.rule.without_dates().timetable(anchor=row.created_at)
        if isinstance(rule, Cron) and rule.clock_change_skips_run(
            decision.scheduled_time, decision.next_at
        ):
            message = "schedule %r loses runs before %s, because the clock skips their local times"
            logger.warning(message, decision.name, decision.next_at)
    if result is ScheduledRunStatus.OVERLAPPED:
        message = "schedule %r skipped its run at %s, because an earlier job has not finished"
        logger.info(message, decision.name, decision.scheduled_time)


def insert_and_announce_jobs(session: Session, jobs: Sequence[NewJob]) -> None:
    """Insert jobs of schedules, and notify the pumps once that is committed."""
    if jobs:
        enqueue(session, [telemetry.add_creation_span(_add_batch_key(job)) for job in jobs])
        open_check_ins(session, jobs)


def _add_batch_key(job: NewJob) -> NewJob:
    job_type = registry.declared(job.wire_name)
    if job_type is None or job_type.batch is None:
        return job
    return add_batch_key(job, parameter=job_type.parameters.ordered[0])


def rename_unfinished_jobs(session: Session, *, old: str, new: str) -> None:
    """Move unfinished jobs to a schedule's new name, so that ``no_overlap`` sees them."""
    session.executor.execute(_RENAME_SCHEDULE_IN_JOBS, {"old": old, "new": new})


def read_unfinished_jobs(session: Session, names: Iterable[str]) -> dict[str, list[UnfinishedJob]]:
    """Return the unfinished jobs of these schedules, by the names of those that have any."""
    sorted_names = sorted(names)
    if not sorted_names:
        return {}
    jobs = defaultdict(list)
    for job in session.executor.fetch(_SELECT_UNFINISHED_JOBS, {"names": sorted_names}):
        jobs[job.schedule].append(job)
    return dict(jobs)


def _find_enqueued_runs(
    session: Session, decisions: Iterable[ScheduleDecision]
) -> set[_ScheduledRunKey]:
    """Return the runs of ``decisions`` that already have a job, as (schedule, time)."""
    runs = {
        _ScheduledRunKey(decision.name, decision.scheduled_time)
        for decision in decisions
        if decision.scheduled_time is not None
    }
    if not runs:
        return set()
    names = sorted({run.schedule for run in runs})
    times = sorted({run.scheduled_for for run in runs if run.scheduled_for is not None})
    return set(session.executor.fetch(_SELECT_ENQUEUED_RUNS, {"names": names, "ticks": times}))
