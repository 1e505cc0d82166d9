"""Plans with a kept limit, how a simulated worker takes a slot, and what must hold for slots.

``exhausted-leaves-nothing`` checks the other half: that no job waits while a slot is free.
"""

from collections.abc import Iterator
from copy import replace
from random import Random  # noqa: TID251 - seeded by the caller

from backwave_django.core.errors import StoreUnavailable
from backwave_django.core.lifecycle.job import LeasedJob
from backwave_django.core.lifecycle.states import JobState
from backwave_django.core.limits.kept import add_slot_request, list_requested_slots
from backwave_django.core.limits.keys import job_limit_keys, join_keys
from tests.simulation.oracles.invariants import invariant
from tests.simulation.plans import Action, JobPlan, Plan
lazy from tests.simulation.cluster.nodes import Node
lazy from tests.simulation.oracles.steps import Step

KEPT_PATTERN = "kept:*"
FIRST_BATCH = 700
_BEHAVIOURS = ("snooze", "snooze", "snooze", "raise", "retry after", "give up", "arguments")


def with_kept_limit(rng: Random, plan: Plan) -> Plan:
    """Return the plan with a kept limit, jobs under it that sleep, and operators who end them."""
    key_count = rng.choice((1, 2, 5))
    jobs = [_draw_job(rng, plan, number, key_count) for number in range(rng.randint(5, 16))]
    actions = []
    for _ in range(rng.randint(0, 6)):
        number = rng.randrange(len(jobs))
        at = round(jobs[number].at + rng.uniform(0, 12), 3)
        target = str(len(plan.jobs) + number)
        actions.append(Action(at=at, kind="cancel", target=target))
        if rng.random() < 0.5:
            actions.append(Action(at=at + rng.choice((0.001, 3.0)), kind="requeue", target=target))
    if rng.random() < 0.3:
        at, target = round(rng.uniform(0, plan.ends / 3), 3), rng.choice((KEPT_PATTERN, "kept:0"))
        actions.append(Action(at=at, kind="key limit", target=target, value=rng.choice((0, 1))))
        actions.append(Action(at=at + 4, kind="key limit", target=target, value=rng.choice((1, 3))))
    return replace(
        plan,
        jobs=[*plan.jobs, *jobs],
        actions=sorted([*plan.actions, *actions], key=lambda action: action.at),
        kept_slots=rng.choice((1, 1, 2)),
    )


def _draw_job(rng: Random, plan: Plan, number: int, key_count: int) -> JobPlan:
    key = f"kept:{rng.randrange(key_count)}"
    return JobPlan(
        at=rng.choice((0.0, round(rng.uniform(0, plan.ends / 3), 3))),
        batch=FIRST_BATCH + number,
        queue=rng.choice(("a", "a", "b")),
        priority=rng.choice((0, 0, 10)),
        deadline=rng.choice((None, None, None, rng.uniform(1, 15))),
        limit_key=add_slot_request(join_keys(rng.choice(([key], [key], ["k1", key]))), key),
        bodies=[(rng.choice(_BEHAVIOURS), rng.random(), True) for _ in range(rng.randint(0, 3))],
    )


def try_take_slot(node: Node, job: LeasedJob) -> bool:
    """Do what a worker does before it calls a function. Return false if it releases the job."""
    world = node.world
    keys = [key for key in job_limit_keys(job.limit_key) if key.startswith(KEPT_PATTERN[:-1])]
    if not keys:
        return True
    tables = world.store.tables
    row = tables.jobs.get(job.job_id)
    if row is None or world.faults.is_cut_off(node.number, world.time):
        return False
    if list_requested_slots(job.limit_key):
        try:
            return world.store.keep_slot(lease_id=job.lease_id, key=keys[0])
        except StoreUnavailable:
            return False
    if row.kept_key is None and (lease := tables.leases.get(job.lease_id)):
        # The job was requeued or copied, and is rekeyed. Only a claim counts a lease's slot
        # request.
        row.new = replace(row.new, limit_key=add_slot_request(lease.limit_key, keys[0]))
    return row.kept_key is not None


@invariant("kept-slots-never-exceeded")
def no_new_job_starts_while_the_slots_are_kept(step: Step) -> Iterator[str]:
    if step.kind != "Claim":
        return
    for key in {key for job in step.answer.jobs for key in list_requested_slots(job.limit_key)}:
        jobs = step.tables.jobs.values()
        under_way = {job.id for job in jobs if job.kept_key == key and job.terminal_at is None}
        under_way |= {
            lease.job_id for lease in step.leases if key in list_requested_slots(lease.limit_key)
        }
        if len(under_way) > step.effective_limit(key).number:
            yield f"key {key} has the jobs {sorted(job_id.int for job_id in under_way)}"


@invariant("keeper-needs-no-slot")
def no_keeper_waits_for_a_slot(step: Step) -> Iterator[str]:
    for job_id, _before, after in step.changed:
        job = step.tables.jobs[job_id]
        if (
            after.state is JobState.SCHEDULED
            and job.kept_key
            and list_requested_slots(job.new.limit_key)
        ):
            yield f"job {job_id.int} keeps {job.kept_key}, and has the key {job.new.limit_key}"
