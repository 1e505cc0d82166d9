"""Owners, and their invariant: no job that is claimed after a closing starts, unless it is exempt.

Who is closed is taken from the operator's actions, and not from the store or its claims.
"""

from copy import replace
from random import Random  # noqa: TID251 - the type of what is passed in
from typing import TYPE_CHECKING
from uuid import UUID

from backwave_django.core.lifecycle.job import NewJob
from backwave_django.core.lifecycle.owners import Exemption
from tests.simulation.plans import Action, Plan

if TYPE_CHECKING:
    from tests.simulation.oracles.steps import Step

OWNERS = ("acme", "globex")


def with_owners(rng: Random, plan: Plan) -> Plan:
    """Give most jobs an owner, whom an operator closes, and maybe reopens."""
    actions = list(plan.actions)
    for owner in OWNERS:
        closed_at = round(rng.uniform(0, plan.ends / 2), 3)
        actions.append(Action(at=closed_at, kind="close owner", target=owner))
        if rng.random() < 0.6:
            reopened_at = round(closed_at + rng.uniform(0, plan.ends / 4), 3)
            actions.append(Action(at=reopened_at, kind="reopen owner", target=owner))
    actions.sort(key=lambda action: action.at)
    return replace(plan, has_owners=True, actions=actions)


def with_planned_owner(plan: Plan, number: int, job: NewJob) -> NewJob:
    """Return a job of the plan with its owner. A job with a unique key serves everybody."""
    roll = plan.roll("owner", number)
    if not plan.has_owners or job.unique_key is not None or roll < 0.2:
        return job
    is_marked = plan.roll("even if closed", number) < 0.2
    owner = OWNERS[roll < 0.6]
    return replace(job, owner=owner, exemption=Exemption.MARKED if is_marked else None)


class Closings:
    """Who is closed, and which leases must therefore end without a start."""

    def __init__(self) -> None:
        self._closed: set[str] = set()
        self.forbidden_leases: set[UUID] = set()

    def record(self, step: Step) -> None:
        if step.kind == "close owner":
            self._closed.add(step.request.target)
        elif step.kind == "reopen owner":
            self._closed.discard(step.request.target)
        elif step.kind == "Claim":
            for job in step.answer.jobs:
                if self.must_stop(step.tables.jobs[job.job_id].new):
                    self.forbidden_leases.add(job.lease_id)

    def must_stop(self, job: NewJob) -> bool:
        return job.owner in self._closed and job.exemption is None
