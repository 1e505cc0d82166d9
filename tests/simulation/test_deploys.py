import pytest

from tests.simulation.cluster.world import World
from tests.simulation.plans import Fault, Group, JobPlan, NodePlan, Plan

pytestmark = pytest.mark.slow


def deploy(*faults, successor_starts=1.0):
    """Run a job of 28 s with the default timings, and stop its node after 3 s."""
    plan = Plan(
        seed=0,
        level="healing",
        lease=60.0,
        heartbeat=20.0,
        groups=[Group(name="all", queues=["a"], maintenance=5.0, shutdown=60.0)],
        nodes=[NodePlan(group="all"), NodePlan(group="all", start=successor_starts)],
        jobs=[JobPlan(at=0.0, bodies=[("return", 28.0, False)])],
        faults=[Fault(kind="leave", node=0, at=3.0), *faults],
    )
    world = World(plan)
    assert world.run().violated == ""
    (history,) = world.store.tables.outcomes.values()
    return [(row.kind, world.to_seconds(row.started_at)) for row in history]


@pytest.mark.parametrize("successor_starts", [1.0, 2.5, 4.0, 13.5, 16.0, 20.0])
def test_job_resumes_within_15_s_of_the_kill(successor_starts):
    kill = Fault(kind="crash", node=0, at=13.1, lasts=100.0)
    (first, _), (second, resumed_at) = deploy(kill, successor_starts=successor_starts)
    assert (first, second) == ("released", "succeeded")
    assert resumed_at < kill.at + 15


FROZEN = Fault(kind="suspend", node=0, at=4.0, lasts=20.0)


@pytest.mark.parametrize(
    "faults",
    [
        [FROZEN],
        [Fault(kind="outage", at=4.0, lasts=15.0)],
        [FROZEN, Fault(kind="outage", at=5.0, lasts=2.0)],
    ],
    ids=["frozen", "outage", "both"],
)
def test_live_node_keeps_its_job(faults):
    assert [kind for kind, _ in deploy(*faults)] == ["succeeded"]
