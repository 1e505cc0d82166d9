"""Jobs that share a unique key and run in order (a "line"), and debounced jobs."""

from msgspec.structs import replace

from backwave_django.core.lifecycle.batches import add_batch_wait
from backwave_django.core.lifecycle.dependencies import has_parent_ended
from backwave_django.core.lifecycle.job import EdgeMode, EnqueueResult
from backwave_django.core.lifecycle.states import JobState
from tests.support.memory_store.rows import EdgeRow, JobRow


def enqueue_in_key_order(tables, job, *, at):
    """Enqueue one job whose policy is ``wait``."""
    last = tables.jobs.get(tables.live_keys.get(job.unique_key))
    if last is not None and _can_overwrite_debounced(tables, last, job, at=at):
        policy = {"if_duplicate": last.new.if_duplicate, "debounce": last.new.debounce}
        kept = {"id": last.id, "owner": last.new.owner, "exemption": last.new.exemption}
        last.new, last.tags, last.shelf = replace(job, **kept, **policy), job.tags, None
        due_at = job.debounce.due_at(first=last.created_at, last=at)
        last.due_at = add_batch_wait(due_at, job.batch_key)
        return EnqueueResult(last.id, created=False, state=last.state, created_at=None)
    due_at = job.debounce.due_at(first=at, last=at) if job.debounce else job.due_at or at
    due_at = add_batch_wait(due_at, job.batch_key)
    row = JobRow(new=job, created_at=at, due_at=due_at, deadline=job.deadline, tags=job.tags)
    if last is not None:
        release_key(tables, last.id)
        _add_line_edge(tables, last.id, job.id)
        row.pending_parents = 1
    tables.move(row, JobState.AWAITING if row.pending_parents else JobState.SCHEDULED, at=at)
    return EnqueueResult(job.id, created=True, state=row.state, created_at=at)


def _can_overwrite_debounced(tables, last, job, *, at):
    if job.debounce is None or last.run > 0:
        return False
    max_wait = job.debounce.max_wait
    if max_wait and last.created_at + max_wait <= at and tables.is_held(last.id):
        return False
    return last.new.wire_name == job.wire_name and last.new.workflow is None


def _add_line_edge(tables, before, job_id):
    edge = EdgeRow(parent=before, child=job_id, mode=EdgeMode.ON_ANY, settled=False, kind="line")
    tables.add_edge(edge)


def is_in_line(tables, job_id):
    """Return whether a job was enqueued behind another with its unique key."""
    return any(edge.kind == "line" for edge in tables.parents.get(job_id, {}).values())


def open_line_edges(tables, job_ids):
    """Return the edges by which these jobs wait for unfinished jobs with their unique keys."""
    return [
        edge
        for job_id in dict.fromkeys(job_ids)
        if tables.state_of(job_id) is JobState.AWAITING
        for edge in tables.parents.get(job_id, {}).values()
        if edge.kind != "gather"
        and not edge.settled
        and not has_parent_ended(tables.state_of(edge.parent))
        and (key := tables.jobs[job_id].new.unique_key)
        and tables.jobs[edge.parent].new.unique_key == key
    ]


def relink_lines(tables, line_edges):
    """Relink lines around the jobs that were cancelled since ``open_line_edges`` was called."""
    predecessors = {edge.child: edge.parent for edge in line_edges}
    for edge in line_edges:
        if edge.kind == "line":
            tables.drop_edge(edge)
            tables.jobs[edge.child].pending_parents -= 1
    for job_id in predecessors.keys() - predecessors.values():
        ahead = job_id
        while ahead in predecessors:
            ahead = predecessors[ahead]
        if has_parent_ended(tables.state_of(ahead)):
            continue
        behind = [edge for edge in tables.open_edges(job_id) if edge.kind == "line"]
        for edge in behind:
            tables.drop_edge(edge)
            _add_line_edge(tables, ahead, edge.child)
        if not behind:
            row = tables.jobs[ahead]
            row.is_followed = False
            tables.live_keys[row.new.unique_key] = ahead


def cancel_and_relink(tables, rows, *, cause, at):
    """Cancel waiting jobs, and close the gaps in their lines."""
    line_edges = open_line_edges(tables, [row.id for row in rows])
    for row in rows:
        tables.end_unleased_job(row, JobState.CANCELLED, cause=cause, at=at)
    relink_lines(tables, line_edges)


def has_wait_policy(row):
    """Return whether a job was enqueued with ``wait``, and is not debounced."""
    return bool(row.new.unique_key) and row.new.if_duplicate == "wait" and not row.new.debounce


def release_key(tables, holder):
    """Let an unfinished job leave its key to the job behind it."""
    row = tables.jobs[holder]
    row.is_followed = True
    del tables.live_keys[row.new.unique_key]


def move_to_end_of_line(tables, row, last):
    """Link an ended job behind ``last``, and return whether that is allowed."""
    behind = [edge for edge in tables.children.get(row.id, {}).values() if edge.kind == "line"]
    ahead = [edge for edge in tables.parents.get(row.id, {}).values() if edge.kind == "line"]
    is_line = has_wait_policy(row) and has_wait_policy(tables.jobs[last])
    if not is_line or not all(edge.settled for edge in behind):
        return False
    for edge in behind + ahead:
        tables.drop_edge(edge)
    release_key(tables, last)
    _add_line_edge(tables, last, row.id)
    return True


def find_job_ahead(tables, job_id):
    """Return the job for which a job waits in line, or ``None``."""
    edges = tables.parents.get(job_id, {}).values()
    return next((edge.parent for edge in edges if edge.kind == "line" and not edge.settled), None)
