"""Job types with batches, and the invariants of their calls."""

from collections.abc import Iterator
from copy import replace
from random import Random  # noqa: TID251 - the type of what is passed in
from typing import TYPE_CHECKING
from zlib import crc32

from backwave_django.core.lifecycle.job import NewJob
from backwave_django.core.lifecycle.states import Cause, JobState
from backwave_django.core.limits.kept import has_slot_request
from tests.simulation.oracles.invariants import invariant
from tests.simulation.plans import Behaviour, Plan

if TYPE_CHECKING:
    from tests.simulation.oracles.steps import Step

BATCH_SIZE = 6


def with_batches(rng: Random, plan: Plan) -> Plan:
    """Give some job types a batch, and enqueue bursts of their jobs."""
    excluded = {*plan.atomic, *plan.at_most_once, *plan.saving}
    names = [name for name in ("twice", "hasty", "rare") if name not in excluded]
    models = [job for job in plan.jobs if job.wire_name in names]
    bursts = [
        replace(model, unique_key=None, parents=[], bodies=rng.choice((model.bodies, [], [])))
        for model in rng.sample(models, min(len(models), 4))
        for _ in range(rng.randint(2, 9))
    ]
    return replace(plan, batching=names, jobs=[*plan.jobs, *bursts])


def with_batch_key(plan: Plan, number: int, job: NewJob) -> NewJob:
    """Return a job of the plan with its key, if its type has a batch."""
    if job.wire_name not in plan.batching or has_slot_request(job.limit_key):
        return job
    wait = 500 * (job.wire_name == "twice")
    key = f"{wait}:{crc32(repr(_merge_key(job)).encode())}"
    return replace(job, batch_key=key, batch_items=3 if plan.roll("items", number) < 0.3 else 1)


def behaviour_of_call(behaviours: list[Behaviour]) -> Behaviour:
    """Return what a call does whose jobs would do this alone. One bad item spoils it."""
    return next((each for each in behaviours if each[0] != "return"), behaviours[0])


def _merge_key(job: NewJob) -> tuple[object, ...]:
    # A duplicate may mark the holder of its key later. Real workers compare the marks themselves.
    mark = None if job.unique_key else job.exemption
    return (job.wire_name, job.owner, mark, job.limit_key, job.share)


@invariant("call-mixes-nothing")
def calls_have_equal_jobs(step: Step) -> Iterator[str]:
    for call in step.answer.jobs if step.kind == "Claim" else ():
        rows = [step.tables.jobs[job.job_id] for job in call.jobs]
        kinds = {(_merge_key(row.new), row.new.queue, row.new.priority) for row in rows}
        if len(kinds) > 1:
            yield f"the call of job {call.job_id.int} mixes {kinds}"
        if sum(row.new.batch_items or 1 for row in rows) > BATCH_SIZE:
            yield f"the call of job {call.job_id.int} is too large"
        for job in call.followers or ():
            if job.run > 1 and step.before[job.job_id].due_at > step.now:
                yield f"job {job.job_id.int} joined a call while it was backing off"


@invariant("shared-call-ends-no-job")
def jobs_end_only_for_their_own_failures(step: Step) -> Iterator[str]:
    for lease in step.ended_leases:
        job = step.after[lease.job_id]
        has_failed = job.state is JobState.DEAD_LETTERED or job.cause is Cause.JOB
        if has_failed and lease.id in step.observer.blameless_leases:
            yield f"job {lease.job_id.int} is {job.state} for a call that it has shared"
