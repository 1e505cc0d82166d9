import pytest

from tests.simulation.cluster.world import World
from tests.simulation.plans import Fault, Group, JobPlan, NodePlan, Plan

pytestmark = pytest.mark.slow


@pytest.mark.parametrize("round_trip", [0.4, 1.0, 3.0])
@pytest.mark.parametrize("is_stopping", [False, True])
def test_finished_attempt_is_recorded_however_slow_the_store_is(round_trip, is_stopping):
    slow = Fault(kind="distance", at=2.0, lasts=50.0, how=str(round_trip))
    plan = Plan(
        seed=0,
        level="healing",
        lease=60.0,
        heartbeat=1.5,
        groups=[Group(name="all", queues=["a"], pool_size=3, shutdown=30.0)],
        nodes=[NodePlan(group="all")],
        jobs=[JobPlan(at=0.0, bodies=[("return", seconds, False)]) for seconds in (8.0, 20.0)],
        at_most_once=["twice"],
        faults=[slow, *[Fault(kind="leave", node=0, at=2.0)] * is_stopping],
    )
    world = World(plan)
    report = world.run()
    assert (report.violated, report.detail) == ("", "")
    assert [job.state for job in world.store.tables.jobs.values()] == ["succeeded"] * 2
