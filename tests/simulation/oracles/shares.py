"""The fairness invariant: no share starts a second job while another waits for its first.

Only jobs that could have started count as waiting.
"""

from collections import Counter
from collections.abc import Iterator
from copy import replace
from random import Random  # noqa: TID251 - the type of what is passed in
from typing import TYPE_CHECKING

from backwave_django.core.lifecycle.states import JobState
from backwave_django.core.limits.keys import non_queue_limit_key
from tests.simulation.oracles.invariants import invariant

if TYPE_CHECKING:
    from tests.simulation.oracles.steps import Step
    from tests.simulation.plans import Plan
    from tests.support.memory_store.rows import JobRow

TENANTS = ("big", "big", "big", "big", "middle", "middle", "small", "")


def with_shares(rng: Random, plan: Plan) -> Plan:
    """Let the jobs of some types have shares."""
    names = sorted({job.wire_name for job in plan.jobs})
    shared = [name for name in names if rng.random() < 0.6]
    return plan if rng.random() < 0.6 else replace(plan, sharing=shared)


def share_for_job(plan: Plan, number: int) -> str:
    """Return the share of a job of the plan."""
    if plan.jobs[number].wire_name not in plan.sharing:
        return ""
    return TENANTS[int(plan.roll("tenant", number) * len(TENANTS))]


@invariant("shares-take-turns")
def no_share_is_passed_over(step: Step) -> Iterator[str]:
    # With tiny pages, a pump may not have found a share yet.
    if step.kind != "Claim" or step.observer.has_tuned_claims:
        return
    jobs = step.tables.jobs
    started = Counter(_share_key(jobs[job.job_id]) for job in step.answer.jobs)
    levels_served_twice = {
        (queue, priority) for (queue, priority, _), count in started.items() if count > 1
    }
    for job in step.tables.unlocked_jobs(JobState.SCHEDULED):
        share_key = _share_key(job)
        if (
            share_key[:2] in levels_served_twice
            and share_key not in started
            and _could_start(job, step)
        ):
            yield f"job {job.id.int} of share {share_key[2]!r} waits, and others had two turns"


def _share_key(job: JobRow) -> tuple[str, int, str]:
    return job.new.queue, job.new.priority, job.new.share


def _could_start(job: JobRow, step: Step) -> bool:
    """Tell whether only its share, or a limit common to all shares, could have delayed a job."""
    is_late = job.deadline is not None and job.deadline <= step.now
    is_paused = job.new.wire_name in step.tables.paused_types(now=step.now)
    is_limited = non_queue_limit_key(job.new.limit_key) is not None
    return job.due_at <= step.now and not (is_late or is_paused or is_limited)
