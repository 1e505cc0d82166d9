"""Jobs that cancel the older jobs with their unique key."""

from backwave_django.core.lifecycle.states import (
    CANCELLABLE_STATES,
    TERMINAL_JOB_STATES,
    Cause,
    JobState,
)
from tests.support.memory_store import lease_endings
from tests.support.memory_store.lines import (
    enqueue_in_key_order,
    find_job_ahead,
    open_line_edges,
    relink_lines,
)


def enqueue_and_supersede(tables, jobs):
    """Enqueue jobs whose policy is ``supersede``."""
    now, older = tables.clock(), []
    results = [enqueue_in_key_order(tables, job, at=now) for job in jobs]
    for newest in {job.unique_key: job.id for job in jobs}.values():
        ahead = newest
        while ahead := find_job_ahead(tables, ahead):
            older.append(ahead)
    _cancel(tables, older, now)
    _cancel(tables, _find_parts(tables, older), now)
    return tuple(result._replace(state=tables.state_of(result.id)) for result in results)


def _find_parts(tables, job_ids):
    found = list(job_ids)
    for gatherer in found:
        for part, edge in tables.parents.get(gatherer, {}).items():
            is_new = edge.kind == "gather" and part in tables.jobs and part not in found
            if is_new and _belongs_to(tables, tables.jobs[part], tables.jobs[gatherer], found):
                found.append(part)
    return found[len(job_ids) :]


def _belongs_to(tables, part, gatherer, family):
    if part.new.unique_key is None:
        return True
    workflow = tables.workflows.get(part.new.workflow)
    others = tables.children[part.id].keys() - family
    return (
        workflow is not None
        and workflow.name.startswith(f"{gatherer.new.wire_name} ")
        and all(tables.state_of(other) in TERMINAL_JOB_STATES for other in others)
    )


def _cancel(tables, job_ids, now):
    line_edges = open_line_edges(tables, job_ids)
    waiting = sorted(job for job in job_ids if tables.state_of(job) in CANCELLABLE_STATES)
    for job in waiting:
        tables.end_unleased_job(
            tables.jobs[job], JobState.CANCELLED, cause=Cause.SUPERSEDED, at=now
        )
    for job in tables.lease_of.keys() & job_ids:
        tables.lease_of[job].cancel_requested = True
    relink_lines(tables, line_edges)
    lease_endings.settle_dependents(tables, waiting, now=now)
