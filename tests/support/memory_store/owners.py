"""Closed owners. Unlike the databases, this store makes a whole visit in one step."""

from msgspec.structs import replace

from backwave_django.core.lifecycle import owners
from backwave_django.core.lifecycle.job import IfDuplicate
from backwave_django.core.lifecycle.owners import ClosedOwner, Exemption, Obstacle, VisitStage
from backwave_django.core.lifecycle.states import TERMINAL_JOB_STATES, Cause, JobState
from backwave_django.core.lifecycle.workflows import FAILED_STATES
from tests.support.memory_store import sweeps
from tests.support.memory_store.lease_endings import settle_dependents
from tests.support.memory_store.lines import cancel_and_relink, open_line_edges


def close_owner(tables, name, *, erase_at, now):
    """Close an owner, and return whether it was closed before."""
    was_closed = name in tables.closed_owners
    if not was_closed:
        tables.closed_owners[name] = ClosedOwner(name, now, tables.ids(), visit_at=now)
    if erase_at is not None:
        owner = tables.closed_owners[name]
        tables.closed_owners[name] = owners.plan_erasure(owner, at=erase_at, now=now)
    return was_closed


def stop_jobs(tables, job_ids, *, now):
    """Stop the jobs whose owners are closed. Return those that were skipped for a lock."""
    jobs = [tables.jobs[job_id] for job_id in sorted(job_ids)]
    jobs = [job for job in jobs if job.state not in TERMINAL_JOB_STATES]
    jobs = [job for job in jobs if tables.is_owner_closed(job)]
    skipped = [job.id for job in jobs if _is_locked(tables, job)]
    jobs = [job for job in jobs if job.id not in skipped]
    for job in jobs:
        if job.state is JobState.LEASED and job.id in tables.lease_of:
            tables.lease_of[job.id].cancel_requested = True
    waiting = [job for job in jobs if job.state is not JobState.LEASED]
    cancel_and_relink(tables, waiting, cause=Cause.OPERATOR, at=now)
    settle_dependents(tables, [job.id for job in waiting], now=now)
    for flow, owner in {(job.new.workflow, job.new.owner) for job in jobs if job.new.workflow}:
        if flow not in tables.workflows:  # An enqueue may name a workflow that has no row.
            continue
        members = [job for job in tables.jobs.values() if job.new.workflow == flow]
        is_whole = all(job.new.owner == owner for job in members)
        sealed_at = tables.workflows[flow].cancelled_at
        if is_whole and (sealed_at is None or sealed_at > now):
            tables.change_workflow(flow, cancelled_at=now)
    return skipped


def _is_locked(tables, job):
    leases = [tables.lease_of[job.id].id] if job.id in tables.lease_of else []
    ahead = [edge.parent for edge in open_line_edges(tables, [job.id])]
    return tables.is_held(job.id, *leases, *ahead)


def settle_and_visit(tables, *, limit, now):
    """Settle jobs, and visit the owner that has waited longest; see the contract."""
    result = sweeps.settle_queue(tables, limit=limit, now=now)
    due = [owner for owner in tables.closed_owners.values() if owner.visit_at <= now]
    if not due:
        return result
    owner = min(due, key=lambda owner: owner.visit_at)
    while owner.visit_at <= now:
        for obstacle, job_id in _pass_stage(tables, owner, now=now):
            owner = owners.note_obstacle(owner, obstacle, job_id=job_id, now=now)
        owner = owners.finish_stage(owner, now=now)
    tables.closed_owners[owner.name] = owner
    return replace(result, count=result.count + 1, full=True)


def _pass_stage(tables, owner, *, now):
    """Do the work of the owner's stage, and yield each obstacle with its job."""
    jobs = [job for job in tables.jobs.values() if job.new.owner == owner.name]
    unfinished = [job.id for job in jobs if job.state not in TERMINAL_JOB_STATES]
    match owner.stage:
        case VisitStage.STOP_JOBS:
            for job_id in stop_jobs(tables, unfinished, now=now):
                yield Obstacle.LOCKED_ROW, job_id
            # The observers of the jobs that were just cancelled have yet to be enqueued.
            if owner.is_erasure_due(now=now):
                left = [job.id for job in jobs if job.state not in TERMINAL_JOB_STATES]
                left += [row.job_id for row in tables.unobserved_outcomes]
                yield from ((Obstacle.UNFINISHED_JOB, job_id) for job_id in sorted(left))
        case VisitStage.CHECK_JOBS:
            for job in jobs:
                if job.new.exemption is Exemption.MARKED and job.state in FAILED_STATES:
                    yield Obstacle.FAILED_JOB, job.id
        case VisitStage.DELETE_JOBS:
            jobs = [job for job in jobs if not _is_left_to_retention(tables, job, now=now)]
            obstacles = {job.id: _find_obstacle(tables, job) for job in jobs}
            sweeps.delete_jobs(tables, [job.id for job in jobs if not obstacles[job.id]])
            yield from ((obstacles[job.id], job.id) for job in jobs if obstacles[job.id])
        case VisitStage.DELETE_REST:
            _delete_schedules(tables, owner.name)


def _is_left_to_retention(tables, job, *, now):
    if job.new.exemption is not Exemption.MARKED or job.new.unique_key is None:
        return False
    blocking_states = {
        IfDuplicate.REJECT: {JobState.SUCCEEDED, JobState.CANCELLED},
        IfDuplicate.ALLOW_AFTER_FAILURE: {JobState.SUCCEEDED},
    }
    if job.state not in blocking_states.get(job.new.if_duplicate, ()):
        return False
    cutoff = tables.settings.retention.purge_cutoff(job.state, queue=job.new.queue, now=now)
    return cutoff is None or job.terminal_at >= cutoff


def _delete_schedules(tables, owner):
    for name, row in list(tables.schedules.items()):
        if row.spec.job_owner == owner and (row.shape or row.owner is None):
            del tables.schedules[name]


def _find_obstacle(tables, job):
    if tables.is_held(job.id):
        return Obstacle.LOCKED_ROW
    has_unfinished_workflow = job.new.workflow is not None and any(
        other.new.workflow == job.new.workflow and other.state not in TERMINAL_JOB_STATES
        for other in tables.jobs.values()
    )
    if has_unfinished_workflow or sweeps.has_unfinished_child(tables, job):
        return Obstacle.SHARED_WORK
    return None
