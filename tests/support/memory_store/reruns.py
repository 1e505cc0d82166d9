"""Reruns of succeeded jobs."""

import json
from copy import replace

from backwave_django.core.actions import ActionResult
from backwave_django.core.lifecycle.checkpoints import (
    WAITING_CHECKPOINT,
    ValueKind,
    WaitKind,
    is_handle_key,
)
from backwave_django.core.lifecycle.job import NEWEST_WINS_POLICIES, IfDuplicate
from backwave_django.core.lifecycle.states import TERMINAL_JOB_STATES, JobState, describe_state
from backwave_django.jobs.tags import RERUN_OF_TAG
from tests.support.memory_store.enqueueing import enqueue
from tests.support.memory_store.lines import has_wait_policy
from tests.support.memory_store.rows import WorkflowRow
from tests.support.memory_store.waits import delete_checkpoints, find_requeue_from_step_error
from tests.support.memory_store.workflows import copy_job


def rerun(tables, job, *, from_step, new_id, is_bulk, now):
    """Enqueue a copy of a job. Return the result, its detail, and the copy's ID."""
    if refusal := _find_refusal(tables, job, from_step, is_bulk=is_bulk):
        return ActionResult.REFUSED, refusal, None
    if newer := _find_newer_job(tables, job, is_bulk=is_bulk):
        if newer.state not in TERMINAL_JOB_STATES:
            return ActionResult.CONFLICT, f"job {newer.id} holds its unique key", None
        action = "rerun" if newer.state is JobState.SUCCEEDED else "requeue"
        detail = f"job {newer.id} has the same key and is newer: {action} that one"
        return ActionResult.REFUSED, detail, None
    new = copy_job(tables, job, {job.id: new_id()}, job.new.workflow and new_id(), now=now)
    tags = json.dumps(json.loads(job.tags) | {RERUN_OF_TAG: str(job.id)})
    policy = IfDuplicate.WAIT if has_wait_policy(job) else IfDuplicate.ALLOW
    (result,) = enqueue(tables, [replace(new, tags=tags, if_duplicate=policy)])
    if not result.created:
        return ActionResult.CONFLICT, f"job {result.id} holds its unique key", None
    copy = tables.jobs[new.id]
    if _stored_policy(job) in NEWEST_WINS_POLICIES:
        copy.new = replace(copy.new, if_duplicate=job.new.if_duplicate, debounce=job.new.debounce)
    _copy_memberships(tables, job, copy)
    if from_step is not None:
        _copy_earlier_steps(tables, job, copy, from_step)
    else:
        _copy_handle_of_observed_job(tables, job, copy)
    return ActionResult.DONE, "", copy.id


def _find_refusal(tables, job, from_step, *, is_bulk):
    if job.state is not JobState.SUCCEEDED:
        return f"only a succeeded job can be rerun, and this one is {describe_state(job.state)}"
    actions = ((row.action, row.target, row.result) for row in tables.actions)
    if is_bulk and ("rerun", str(job.id), "done") in actions:
        return "it has been rerun before"
    workflow = tables.workflows.get(job.new.workflow)
    members = [other for other in tables.jobs.values() if other.new.workflow == job.new.workflow]
    if workflow and len(members) < workflow.size:
        return "jobs of its workflow have been deleted, and it may need their outputs"
    return from_step and find_requeue_from_step_error(tables, job.id, from_step)


def _stored_policy(job):
    return job.new.unique_key and ("debounce" if job.new.debounce else job.new.if_duplicate)


def _find_newer_job(tables, job, *, is_bulk):
    if _stored_policy(job) not in {"allow", *NEWEST_WINS_POLICIES}:
        return None
    rivals = (
        other
        for other in tables.jobs.values()
        if other.new.unique_key == job.new.unique_key and other.state is not JobState.CANCELLED
        if other.new.wire_name == job.new.wire_name
        or _stored_policy(other) in {"replace", "supersede"}
    )
    newest = max(rivals, key=lambda other: other.id)
    is_equal = (newest.new.wire_name, newest.new.payload) == (job.new.wire_name, job.new.payload)
    if is_equal and not (is_bulk and newest.state is JobState.SUCCEEDED):
        return None
    wins = any(_stored_policy(each) in NEWEST_WINS_POLICIES for each in (job, newest))
    return newest if wins and newest is not job else None


def _copy_memberships(tables, job, copy):
    if workflow := tables.workflows.get(job.new.workflow):
        steps = {name: copy.id if step == job.id else step for name, step in workflow.steps.items()}
        tables.workflows[copy.new.workflow] = WorkflowRow(
            name=workflow.name, created_at=tables.clock(), size=1, steps=steps
        )
    for edge in tables.children.get(job.id, {}).values():
        if edge.kind == "gather":
            tables.add_edge(replace(edge, parent=copy.id, settled=True))


def _copy_handle_of_observed_job(tables, job, copy):
    for name, row in tables.checkpoints.get(job.id, {}).items():
        if row.run == 0 and is_handle_key(name):
            tables.checkpoints[copy.id] = {name: replace(row)}


def _copy_earlier_steps(tables, job, copy, from_step):
    copy.run = job.run
    tables.checkpoints[copy.id] = dict(tables.checkpoints[job.id])
    delete_checkpoints(tables, copy.id, from_step)
    saved = tables.checkpoints[copy.id]
    for name in tuple(saved):
        wait = WaitKind.EVENT.key(name.removeprefix(ValueKind.EVENT.prefix))
        is_later_event = name.startswith(ValueKind.EVENT.prefix) and wait not in saved
        if is_later_event or name.startswith(WAITING_CHECKPOINT):
            del saved[name]
