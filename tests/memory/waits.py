"""Waits: events, gathered jobs, and what they do to a job that is snoozed."""

from backwave_django.core.actions import ActionResult
from backwave_django.core.jobs.checkpoints import WAITING, Checkpoint, Wait, WaitKind, event_key
from backwave_django.core.jobs.dependencies import circle_error, is_over
from backwave_django.core.jobs.job import EdgeMode
from backwave_django.core.jobs.states import JobState
from tests.memory.rows import CheckpointRow, EdgeRow


def wait_of(tables, job):
    """Return the wait that the last run of a job has saved."""
    row = tables.checkpoints.get(job.id, {}).get(WAITING)
    return Wait.decode(row.checkpoint.value) if row and row.run == job.run else None


def after_snooze(tables, job, *, due_at, now):
    """Return the state and the due time of a job that is snoozed until ``due_at``."""
    wait = wait_of(tables, job)
    if wait and wait.kind is WaitKind.GATHER:
        return JobState.AWAITING if job.pending_parents else JobState.SCHEDULED, now
    if wait and wait.kind is WaitKind.EVENT and event_key(wait.name) in tables.checkpoints[job.id]:
        return JobState.SCHEDULED, now
    return JobState.SCHEDULED, due_at


def send_event(tables, job, name, value, *, now):
    """Save an event, and return the result with its detail."""
    if job.state is JobState.SUCCEEDED:
        return ActionResult.REFUSED, "a job that is succeeded cannot be sent an event"
    saved, key = tables.checkpoints.setdefault(job.id, {}), event_key(name)
    if key in saved:
        return ActionResult.CONFLICT, "the event was sent before, or the wait has timed out"
    saved[key] = CheckpointRow(Checkpoint(key, value, 1, 1), 0, now)
    wait = wait_of(tables, job)
    if (
        job.state is JobState.SCHEDULED
        and wait
        and (wait.kind, wait.name) == (WaitKind.EVENT, name)
    ):
        job.due_at = min(job.due_at, now)
    return ActionResult.DONE, ""


def await_jobs(tables, job_id, gathered):
    """Make other jobs the parents of one; see the contract."""
    live = [each for each in gathered if not is_over(tables.state_of(each))]
    above = list(live)
    for each in above:
        edges = tables.parents.get(each, {}).values()
        above += [edge.parent for edge in edges if not edge.settled and edge.parent not in above]
    if job_id in above:
        raise circle_error(job_id)
    for each in gathered:
        if each in tables.jobs and each not in tables.parents.get(job_id, {}):
            mode = EdgeMode.ON_ANY
            tables.add_edge(
                EdgeRow(parent=each, child=job_id, mode=mode, settled=True, kind="gather")
            )
    for each in live:
        edge = tables.parents[job_id][each]
        tables.jobs[job_id].pending_parents += edge.settled
        edge.settled = False
        tables.settle_queue[each] = None
