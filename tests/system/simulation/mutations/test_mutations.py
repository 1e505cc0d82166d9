from functools import partial

import pytest

from tests.support.values import replace
from tests.system.simulation.cluster.world import run_plan
from tests.system.simulation.mutations.atomic import ATOMIC
from tests.system.simulation.mutations.checkpoints import CHECKPOINTS
from tests.system.simulation.mutations.claims import CLAIMS
from tests.system.simulation.mutations.driver import DRIVER, mutated
from tests.system.simulation.mutations.reactions import REACTIONS
from tests.system.simulation.mutations.store import SHARES, STORE
from tests.system.simulation.mutations.waiting import WAITING
from tests.system.simulation.scenarios import generate_plan

#: Each bug has to show within so many seeds; most show in the first.
SEEDS = 200


pytestmark = pytest.mark.cost("long")


@pytest.mark.parametrize(
    "mutation",
    [*DRIVER, *STORE, *REACTIONS, *ATOMIC, *CHECKPOINTS, *SHARES, *WAITING, *CLAIMS],
    ids=lambda mutation: mutation.name,
)
def test_mutation_is_caught(mutation, record_property):
    plans = map(generate_plan, range(mutation.first, mutation.first + SEEDS))
    plans = map(partial(replace, waiting=18 if mutation in WAITING else 0), plans)
    if mutation not in {*CHECKPOINTS, *SHARES}:
        # The first seeds were chosen by runs in which no body saves anything, and none has a share.
        plans = map(partial(replace, saving=[], sharing=[]), plans)
    with mutated(mutation):
        report = next((one for plan in plans if (one := run_plan(plan)).violated), None)
    assert report is not None, "no seed noticed"
    record_property("caught by", f"{report.violated}, seed {report.plan.seed}")


def test_mutations_are_gone_afterwards():
    with mutated(DRIVER[0]):
        assert run_plan(generate_plan(0)).violated
    assert not run_plan(generate_plan(0)).violated
