"""All planted bugs, and the plans that must catch each."""

from collections.abc import Iterable, Iterator
from pathlib import Path

from django.utils.text import slugify

from tests.simulation.cluster.world import SimulationReport, run_plan
from tests.simulation.mutations.atomic import ATOMIC
from tests.simulation.mutations.checkpoints import CHECKPOINTS
from tests.simulation.mutations.claims import CLAIMS
from tests.simulation.mutations.driver import DRIVER, Mutation, mutated
from tests.simulation.mutations.reactions import REACTIONS
from tests.simulation.mutations.store import SHARES, STORE
from tests.simulation.mutations.waiting import WAITING
from tests.simulation.plans import SAVED_PLANS, Plan, read_plan
from tests.simulation.scenarios import SEEDS_IN_CI, generate_plan

MUTATIONS = (*DRIVER, *STORE, *REACTIONS, *ATOMIC, *CHECKPOINTS, *SHARES, *WAITING, *CLAIMS)


def plan_path(mutation: Mutation) -> Path:
    return SAVED_PLANS / f"{slugify(mutation.name)}.json"


def plans_of_ci(mutation: Mutation) -> Iterator[Plan]:
    """Yield the plans that CI runs, beginning with any that was saved for this bug."""
    if plan_path(mutation).exists():
        yield read_plan(plan_path(mutation))
    yield from map(generate_plan, range(SEEDS_IN_CI))
    yield from map(read_plan, sorted(SAVED_PLANS.glob("*.json")))


def catch(mutation: Mutation, plans: Iterable[Plan]) -> SimulationReport | None:
    """Return the first run in which the bug breaks an invariant."""
    with mutated(mutation):
        return next((report for report in map(run_plan, plans) if report.violated), None)
