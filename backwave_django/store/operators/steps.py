"""Actions on the steps of a job: send an event, end a wait, delete steps and events.

Steps, waits and events are all rows of ``Checkpoint``, whose names show their kinds. A wait for an
event has one row with its deadline, and the event itself is a second row, with ``run`` 0.
"""

import json
from collections.abc import Sequence
from datetime import datetime
from typing import Final
from uuid import UUID

from msgspec.structs import replace

from backwave_django.core.actions import ActionAnswer, ActionResult, Actor
from backwave_django.core.lifecycle.checkpoints import (
    POSITION_CHECKPOINT,
    Checkpoint,
    StoredCheckpoint,
    ValueKind,
    Wait,
    WaitKind,
    checkpoint_names_for_step,
    checkpoints_to_delete_from_step,
    choose_wait_to_end,
    decode_wait_deadline,
    encode_wait_deadline,
    encode_waits,
    event_key,
    find_unused_gather_snapshots,
    parse_checkpoint_name,
    requeue_from_step_problem,
)
from backwave_django.core.lifecycle.job import to_stored_version
from backwave_django.core.lifecycle.states import JobState
from backwave_django.store.checkpoints import INSERT_CHECKPOINT, read_checkpoints, read_waits
from backwave_django.store.hints import announce_due_jobs
from backwave_django.store.item_records import forget_items
from backwave_django.store.job_locks import LockedJob, lock_jobs
from backwave_django.store.operators.audit import audited_transaction
from backwave_django.store.operators.jobs import UPDATE_DUE_TIME, job_gone_result, refusal_for_state
from backwave_django.store.sql.faults import database_errors, is_unique_violation
from backwave_django.store.sql.session import Session
from backwave_django.store.sql.statements import IdRow, Statement
from backwave_django.store.sql.steps import delete_where

_UPDATE_CHECKPOINT_VALUE: Final = Statement(
    "UPDATE {checkpoint}{index:backwave_checkpoint_name} SET value = %(value)s"
    " WHERE job_id = %(job)s AND name = %(name)s"
)
# Rows that no run has saved came from outside, such as events. Nobody would send them again.
_DELETE_ALL_CHECKPOINTS: Final = delete_where("checkpoint", "job_id {any:jobs} AND run > 0")
_DELETE_NAMED_CHECKPOINTS: Final = delete_where(
    "checkpoint", "job_id = %(job)s AND name {any:names}"
)
# With ``id + 0``, the planner cannot use the primary key for this range, and looks up the job.
_DELETE_CHECKPOINTS_FROM_STEP: Final = delete_where(
    "checkpoint", "job_id = %(job)s AND run > 0 AND (id + 0 >= %(first)s OR name {any:names})"
)
_SELECT_EXISTING_JOBS: Final = Statement(
    "SELECT j.id FROM {job} j{index:PRIMARY} WHERE j.id {any:jobs}", IdRow
)


def save_checkpoints_after_lease(
    session: Session, job_id: UUID, values: Sequence[Checkpoint], *, run: int, now: datetime
) -> bool:
    """Save checkpoints after a lease has ended, and return whether that was still allowed."""
    with session.executor.transaction():
        if session.database.take_write_lock is not None:
            session.executor.execute(session.database.take_write_lock, {})
        # A claim comes either before this lock, or its attempt reads these values.
        job = lock_jobs(session, [job_id]).get(job_id)
        if job is None or job.state in {JobState.LEASED, JobState.SUCCEEDED}:
            return False
        runs = {row.name: row.run for row in read_checkpoints(session, job_id=job_id)}
        # A later run has saved checkpoints since, so these values are out of date.
        if max(runs.values(), default=0) > run:
            return False
        for checkpoint in values:
            if checkpoint.name not in runs:
                row = {"job": job_id, "run": run, "now": now, **checkpoint._asdict()}
                session.executor.execute(INSERT_CHECKPOINT, row)
    return True


def send_event(
    session: Session, job_id: UUID, name: str, value: str, *, actor: Actor | None, now: datetime
) -> ActionAnswer:
    """Save an event, and wake the job that waits for it; see ``Store.send_event``."""
    with audited_transaction(session, actor, now) as audit:
        if session.database.take_write_lock is not None:
            session.executor.execute(session.database.take_write_lock, {})
        # A report of the job comes either before this lock, or after our commit.
        job = lock_jobs(session, [job_id]).get(job_id)
        if job is None:
            action_result = job_gone_result(job_id)
        else:
            result, detail = _save_event_and_wake_job(session, job, name, value, now=now)
            action_result = ActionAnswer(
                job_id=job_id, result=result, state=job.state, detail=detail
            )
        audit.add_entry(
            "send_event", ("job", str(job_id)), {}, {"event": name}, action_result.result
        )
    return action_result


def _save_event_and_wake_job(
    session: Session, job: LockedJob, name: str, value: str, *, now: datetime
) -> tuple[ActionResult, str]:
    if job.state in {JobState.SUCCEEDED, JobState.CANCELLED, JobState.EXPIRED}:
        return refusal_for_state(job.state, "sent an event")
    conflict = ActionResult.CONFLICT, "the event was sent before, or the wait has timed out"
    key = event_key(name)
    for row in read_checkpoints(session, job_id=job.id, names=[key, WaitKind.EVENT.key(name)]):
        # A wait is over at its deadline, even if the job has not yet run to record the timeout.
        if row.name == key or ((until := decode_wait_deadline(row.value)) and until <= now):
            return conflict
    # A wait that times out stores that under the event's name, without locking the job. So only the
    # unique index can decide which came first.
    try:
        with session.executor.transaction():
            event = {"job": job.id, "name": key, "value": value, "now": now}
            version = to_stored_version(1, value)
            session.executor.execute(INSERT_CHECKPOINT, event | {"version": version, "run": 0})
    except database_errors() as error:
        if not is_unique_violation(error):
            raise
        return conflict
    if any(
        (wait.kind, wait.name) == (WaitKind.EVENT, name)
        for wait in _read_current_waits(session, job)
    ):
        _make_job_due(session, job, now=now)
    return ActionResult.DONE, ""


def end_wait(
    session: Session, job_id: UUID, name: str | None, *, actor: Actor, now: datetime
) -> ActionAnswer:
    """End a job's sleep now, or make its wait for an event time out; see ``Store.end_wait``."""
    with audited_transaction(session, actor, now) as audit:
        job = lock_jobs(session, [job_id]).get(job_id)
        after = {}
        if job is None:
            action_result = job_gone_result(job_id)
        else:
            waits = _read_current_waits(session, job)
            result = ActionResult.DONE
            detail = ""
            wait = choose_wait_to_end(waits, name)
            # A string is the reason why no wait can be ended.
            if isinstance(wait, str):
                result = ActionResult.REFUSED
                detail = wait
            elif _is_wait_over(session, job, wait, now=now):
                result = ActionResult.CONFLICT
                detail = "the wait is already over"
            else:
                after = {"wait": wait.name}
                _expire_wait_and_wake_job(session, job, waits, wait, now=now)
            action_result = ActionAnswer(
                job_id=job_id, result=result, state=job.state, detail=detail
            )
        audit.add_entry("end_wait", ("job", str(job_id)), {}, after, action_result.result)
    return action_result


def _is_wait_over(session: Session, job: LockedJob, wait: Wait, *, now: datetime) -> bool:
    if wait.until is not None and wait.until <= now:
        return True
    is_event = wait.kind is WaitKind.EVENT
    return is_event and bool(read_checkpoints(session, job_id=job.id, names=[event_key(wait.name)]))


def _expire_wait_and_wake_job(
    session: Session, job: LockedJob, waits: Sequence[Wait], wait: Wait, *, now: datetime
) -> None:
    values = encode_waits(
        [replace(other, until=now) if other == wait else other for other in waits]
    )
    values[wait.kind.key(wait.name)] = encode_wait_deadline(now)
    rows = [{"job": job.id, "name": name, "value": value} for name, value in values.items()]
    session.executor.execute_many(_UPDATE_CHECKPOINT_VALUE, rows)
    _make_job_due(session, job, now=now)


def _read_current_waits(session: Session, job: LockedJob) -> Sequence[Wait]:
    return read_waits(session, [job.id]).get(job.id, ()) if job.state is JobState.SCHEDULED else ()


def _make_job_due(session: Session, job: LockedJob, *, now: datetime) -> None:
    session.executor.execute(UPDATE_DUE_TIME, {"job": job.id, "due": min(job.due_at, now)})
    announce_due_jobs(session, [(job.queue, -job.priority)])


def find_requeue_from_step_error(session: Session, job_id: UUID, name: str) -> str | None:
    """Return why a job cannot be requeued from a step, or ``None``."""
    rows = read_checkpoints(
        session, job_id=job_id, names=[POSITION_CHECKPOINT, *checkpoint_names_for_step(name)]
    )
    return requeue_from_step_problem(name, rows)


def delete_checkpoints_from_step(session: Session, job_id: UUID, name: str) -> None:
    """Delete the checkpoint of a job's step, and the checkpoints saved after it."""
    first, names = checkpoints_to_delete_from_step(name, read_checkpoints(session, job_id=job_id))
    session.executor.execute(
        _DELETE_CHECKPOINTS_FROM_STEP, {"job": job_id, "first": first, "names": names}
    )
    _delete_unused_gather_snapshots(session, job_id)


def _delete_unused_gather_snapshots(session: Session, job_id: UUID) -> None:
    """Let a job read its latest parts again, because an operator may have repaired them.

    If a part was deleted, the snapshot is all that is left of it, and stays.
    """
    unused = find_unused_gather_snapshots(read_checkpoints(session, job_id=job_id))
    if not unused:
        return
    for gather in read_checkpoints(session, job_id=job_id, names=list(unused)):
        part_ids = sorted(set(map(UUID, json.loads(gather.value))))
        if len(session.executor.fetch(_SELECT_EXISTING_JOBS, {"jobs": part_ids})) == len(part_ids):
            session.executor.execute(
                _DELETE_NAMED_CHECKPOINTS, {"job": job_id, "names": unused[gather.name]}
            )


def delete_saved_progress(session: Session, job_ids: Sequence[UUID]) -> None:
    """Delete the checkpoints of these jobs, and the records of their items. Their events stay."""
    if job_ids:
        session.executor.execute(_DELETE_ALL_CHECKPOINTS, {"jobs": list(job_ids)})
        forget_items(session, job_ids)


def find_events_ahead(session: Session, job_id: UUID) -> list[str]:
    """Return the names of the events that a job has received for waits that it has not begun."""
    return name_events_ahead(read_checkpoints(session, job_id=job_id))


def name_events_ahead(saved: Sequence[StoredCheckpoint]) -> list[str]:
    """Return the names of the events among these checkpoints whose waits are not among them."""
    keys = {row.name for row in saved}
    names = map(parse_checkpoint_name, keys)
    events = sorted(subject for kind, subject in names if kind is ValueKind.EVENT)
    return [name for name in events if WaitKind.EVENT.key(name) not in keys]


def drop_events(
    session: Session, job_id: UUID, names: Sequence[str], *, actor: Actor, now: datetime
) -> None:
    """Delete events of a job; see ``Store.drop_events``."""
    with audited_transaction(session, actor, now) as audit:
        keys = [event_key(name) for name in names]
        session.executor.execute(_DELETE_NAMED_CHECKPOINTS, {"job": job_id, "names": keys})
        audit.add_entry("drop_events", ("job", str(job_id)), {"events": list(names)}, {})
