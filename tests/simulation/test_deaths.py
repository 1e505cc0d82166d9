from collections import Counter
from copy import replace

import pytest

from tests.simulation.cluster.world import World
from tests.simulation.oracles.crashes import plan_with_crashing_jobs
from tests.simulation.plans import Group, NodePlan

pytestmark = pytest.mark.slow


def test_three_killers_end_after_four_starts_and_cost_twelve_neighbours_nothing():
    group = Group(name="all", queues=["a"], pool_size=20, batch=20)
    node = NodePlan(group="all", tells_of_the_dead=True)
    plan = replace(plan_with_crashing_jobs(killers=3, others=12), groups=[group], nodes=[node])
    world = World(plan)
    assert world.run().violated == ""
    jobs = world.store.tables.jobs.values()
    ends = Counter((job.new.wire_name, job.state, job.cause, job.run, job.spent) for job in jobs)
    assert ends == {
        # The first start of all was in the process that they shared.
        ("rare", "dead_lettered", "crashed", 4, 3): 3,
        ("twice", "succeeded", "succeeded", 2, 0): 12,
    }
    assert world.situations["a job killed its pump"] == 1


@pytest.mark.parametrize("on_loop", [[], ["rare", "twice"]], ids=["sync", "async"])
@pytest.mark.parametrize(("processes", "killers"), [(1, 1), (2, 1), (4, 3)])
def test_killers_of_the_container_are_found_by_elimination(processes, killers, on_loop):
    plan = replace(
        plan_with_crashing_jobs(killers=killers, others=20 - killers),
        groups=[Group(name="all", queues=["a"], pool_size=20 // processes, batch=20)],
        nodes=[NodePlan(group="all", tells_of_the_dead=True)] * processes,
        on_loop=on_loop,
        dies_as_a_whole=True,
    )
    world = World(plan)
    assert world.run().violated == ""
    tables = world.store.tables
    for job in tables.jobs.values():
        starts = [row for row in tables.outcomes[job.id] if row.kind != "released"]
        if job.new.wire_name == "rare":
            assert (job.state, job.cause, len(starts)) == ("dead_lettered", "lapsed", 6)
        else:
            assert (job.state, job.spent) == ("succeeded", 0)
            assert len(starts) <= 4
