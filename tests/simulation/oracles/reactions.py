"""Outcome observers, workflow actions, and the invariants of both."""

import json
from collections import Counter
from collections.abc import Callable, Iterator
from typing import TYPE_CHECKING
from uuid import UUID

from backwave_django.core.actions import ActionResult
from backwave_django.core.lifecycle.job import NewJob
from backwave_django.core.lifecycle.observers import EndedJob
from backwave_django.core.lifecycle.states import CANCELLABLE_STATES, TERMINAL_JOB_STATES, JobState
from tests.simulation.oracles.invariants import (
    OBSERVED_JOB_TAG,
    invariant,
    is_late_duplicate,
)

if TYPE_CHECKING:
    from tests.simulation.oracles.steps import Step


class SimulatedObservers:
    """Creates one observer's job for each job that ends in one of ``states``."""

    def __init__(self, states: list[str], new_id: Callable[[], UUID]) -> None:
        self.states = frozenset(map(JobState, states))
        self._new_id = new_id

    def jobs(self, ended: EndedJob) -> tuple[NewJob, ...]:
        if ended.state not in self.states or OBSERVED_JOB_TAG in json.loads(ended.tags):
            return ()
        tags = json.dumps({OBSERVED_JOB_TAG: str(ended.job_id)})
        new = NewJob(
            id=self._new_id(), wire_name="twice", queue=ended.queue, payload="{}", tags=tags
        )
        return (new,)


def observed_job_id(job: NewJob) -> UUID | None:
    """Return the id of the job that an observer's job was created for, or ``None``."""
    observed_id = json.loads(job.tags).get(OBSERVED_JOB_TAG)
    return observed_id and UUID(observed_id)


def jobs_ended_by(step: Step) -> Iterator[UUID]:
    """Yield the ids of the jobs that this step made terminal."""
    for job_id, before, after in step.changed:
        if after.state in TERMINAL_JOB_STATES and (
            before is None or before.state not in TERMINAL_JOB_STATES
        ):
            yield job_id


@invariant("observer-at-least-once")
def each_observed_end_makes_one_job(step: Step) -> Iterator[str]:
    jobs, observed_states = step.tables.jobs, step.tables.settings.observers.states
    ends = Counter(
        job_id
        for job_id in jobs_ended_by(step)
        if step.after[job_id].state in observed_states
        and observed_job_id(jobs[job_id].new) is None
        and not is_late_duplicate(step, job_id)
    )
    created = Counter(
        observed_id
        for job_id, before, _ in step.changed
        if before is None and (observed_id := observed_job_id(jobs[job_id].new)) is not None
    )
    for job_id in ends.keys() | created.keys():
        if ends[job_id] != created[job_id]:
            yield f"job {job_id.int} ended {ends[job_id]} times, {created[job_id]} jobs tell of it"


@invariant("workflow-cancel-complete")
def cancelled_workflows_stop_all_jobs(step: Step) -> Iterator[str]:
    if step.kind != "cancel workflow":
        return
    for job in step.tables.jobs.values():
        if job.new.workflow is None or job.new.workflow != step.answer.workflow_id:
            continue
        lease = step.tables.lease_of.get(job.id)
        if job.state in CANCELLABLE_STATES or (lease is not None and not lease.cancel_requested):
            yield f"job {job.id.int} goes on although its workflow was cancelled"


def find_situations(step: Step) -> Iterator[str]:
    """Yield the named situations that a step covers."""
    for job_id, before, _ in step.changed:
        if before is None and observed_job_id(step.tables.jobs[job_id].new) is not None:
            loss = step.kind in {"ExpireLeases", "ExpireDeadPumpLeases"}
            yield "observer: told of a loss" if loss else "observer: told"
    yield from _observer_situations(step)
    if step.kind.endswith(" workflow"):
        yield from _workflow_situations(step)


def _observer_situations(step: Step) -> Iterator[str]:
    for job_id in jobs_ended_by(step):
        if observed_job_id(step.tables.jobs[job_id].new) is not None:
            yield "observer: its own end is told to none"


def _workflow_situations(step: Step) -> Iterator[str]:
    result = step.answer.result
    if result in {ActionResult.REFUSED, ActionResult.CONFLICT, ActionResult.GONE}:
        yield f"workflow: {result}"
    if step.kind == "restart workflow" and result is ActionResult.DONE:
        yield "workflow: made anew"
    if any(b is not None and b.state is JobState.SUCCEEDED for _, b, _ in step.changed):
        yield "workflow: a success runs again"
