"""Durable waits for events and gathered jobs, and their effect on a snoozed job."""

from copy import replace

from backwave_django.core.actions import ActionResult
from backwave_django.core.lifecycle.checkpoints import (
    ALL_WAITS_CHECKPOINT,
    WAITING_CHECKPOINT,
    Checkpoint,
    WaitKind,
    checkpoints_to_delete_from_step,
    choose_wait_to_end,
    decode_wait_deadline,
    decode_waits,
    encode_wait_deadline,
    encode_waits,
    event_key,
    requeue_from_step_problem,
    waits_only_for_gather,
)
from backwave_django.core.lifecycle.dependencies import gather_cycle_error, has_parent_ended
from backwave_django.core.lifecycle.job import EdgeMode
from backwave_django.core.lifecycle.states import JobState, describe_state
from tests.support.memory_store.checkpoints import read_checkpoints
from tests.support.memory_store.rows import CheckpointRow, EdgeRow


def read_waits(tables, job):
    """Return the waits that the last run of a job has saved."""
    saved = tables.checkpoints.get(job.id, {})
    rows = {
        name: saved[name] for name in (WAITING_CHECKPOINT, ALL_WAITS_CHECKPOINT) if name in saved
    }
    return decode_waits({n: row.checkpoint.value for n, row in rows.items() if row.run == job.run})


def has_ended_gathered_job(tables, job):
    """Return whether one of the job's waits names a gathered job whose edge is settled or gone."""
    edges = tables.parents.get(job.id, {})
    parts = [wait.part for wait in read_waits(tables, job) if wait.part]
    return any(part not in edges or edges[part].settled for part in parts)


def state_after_snooze(tables, job, *, due_at, now):
    """Return the state and the due time of a job that is snoozed until ``due_at``."""
    waits, early = read_waits(tables, job), min(now, due_at)
    if waits_only_for_gather(waits):
        return JobState.AWAITING if job.pending_parents else JobState.SCHEDULED, early
    events = [event_key(wait.name) for wait in waits if wait.kind is WaitKind.EVENT]
    if any(key in tables.checkpoints[job.id] for key in events) or has_ended_gathered_job(
        tables, job
    ):
        return JobState.SCHEDULED, early
    return JobState.SCHEDULED, due_at


def send_event(tables, job, name, value, *, now):
    """Save an event, and return the result with its detail."""
    if job.state in {JobState.SUCCEEDED, JobState.CANCELLED, JobState.EXPIRED}:
        return (
            ActionResult.REFUSED,
            f"a job that is {describe_state(job.state)} cannot be sent an event",
        )
    saved, key = tables.checkpoints.setdefault(job.id, {}), event_key(name)
    wait_row = saved.get(WaitKind.EVENT.key(name))
    if key in saved or (wait_row and decode_wait_deadline(wait_row.checkpoint.value) <= now):
        return ActionResult.CONFLICT, "the event was sent before, or the wait has timed out"
    saved[key] = CheckpointRow(Checkpoint(key, value, 1, 1), 0, now)
    awaited = [wait.name for wait in read_waits(tables, job) if wait.kind is WaitKind.EVENT]
    if job.state is JobState.SCHEDULED and name in awaited:
        job.due_at = min(job.due_at, now)
    return ActionResult.DONE, ""


def end_wait(tables, job, name, *, now):
    """End a wait. Return the result, its detail, and the fields for the audit log."""
    waits = read_waits(tables, job) if job.state is JobState.SCHEDULED else ()
    wait, saved = choose_wait_to_end(waits, name), tables.checkpoints.get(job.id, {})
    if isinstance(wait, str):
        return ActionResult.REFUSED, wait, {}
    has_event = wait.kind is WaitKind.EVENT and event_key(wait.name) in saved
    if has_event or (wait.until and wait.until <= now):
        return ActionResult.CONFLICT, "the wait is already over", {}
    values = encode_waits(
        [replace(other, until=now) if other == wait else other for other in waits]
    )
    for key, value in (values | {wait.kind.key(wait.name): encode_wait_deadline(now)}).items():
        if key in saved:
            saved[key] = saved[key]._replace(checkpoint=saved[key].checkpoint._replace(value=value))
    job.due_at = min(job.due_at, now)
    return ActionResult.DONE, "", {"wait": wait.name}


def find_requeue_from_step_error(tables, job_id, name):
    """Return why a job cannot be requeued from a step, or ``None``."""
    return requeue_from_step_problem(name, read_checkpoints(tables, job_id=job_id, names=None))


def delete_checkpoints(tables, job_id, step=None):
    """Delete a job's checkpoints from a step on, or from the beginning. Events are kept."""
    rows = read_checkpoints(tables, job_id=job_id, names=None)
    first, extra_names = (0, ()) if step is None else checkpoints_to_delete_from_step(step, rows)
    kept = {
        row.name for row in rows if not row.run or (row.id < first and row.name not in extra_names)
    }
    saved = tables.checkpoints.get(job_id, {})
    tables.checkpoints[job_id] = {key: row for key, row in saved.items() if key in kept}
    if step is None:
        tables.jobs[job_id].item_record = None


def non_gather_edges_into(tables, job_id):
    """Return the edges into a job that a requeue considers: all but those of gathers."""
    return [edge for edge in tables.parents.get(job_id, {}).values() if edge.kind != "gather"]


def settle_gather_edges(tables, job_id, but=()):
    """Settle the edges of a job's gathers, and return how many were open."""
    edges = [e for e in tables.parents.get(job_id, {}).values() if e.kind == "gather"]
    ended = [edge for edge in edges if not edge.settled and edge.parent not in but]
    for edge in ended:
        edge.settled = True
    return len(ended)


def await_jobs(tables, job_id, gathered):
    """Make other jobs the parents of one; see the contract."""
    live = [parent_id for parent_id in gathered if not has_parent_ended(tables.state_of(parent_id))]
    ancestors = list(live)
    for parent_id in ancestors:
        edges = tables.parents.get(parent_id, {}).values()
        ancestors += [
            edge.parent for edge in edges if not edge.settled and edge.parent not in ancestors
        ]
    if job_id in ancestors:
        raise gather_cycle_error(job_id)
    for parent_id in gathered:
        if parent_id in tables.jobs and parent_id not in tables.parents.get(job_id, {}):
            mode = EdgeMode.ON_ANY
            tables.add_edge(
                EdgeRow(parent=parent_id, child=job_id, mode=mode, settled=True, kind="gather")
            )
    tables.jobs[job_id].pending_parents -= settle_gather_edges(tables, job_id, but=gathered)
    for parent_id in live:
        edge = tables.parents[job_id][parent_id]
        tables.jobs[job_id].pending_parents += edge.settled
        edge.settled = False
        tables.settle_queue[parent_id] = None
