from copy import replace

import pytest

from tests.simulation.cluster.world import World
from tests.simulation.mutations.driver import Mutation, mutated
from tests.simulation.oracles.repeats import ALWAYS_RELEASED
from tests.simulation.plans import Group, NodePlan, Plan

pytestmark = pytest.mark.slow

PLAN = Plan(
    seed=0,
    ends=10.0,
    jobs=[ALWAYS_RELEASED],
    groups=[Group(name="all", queues=["a"])],
    nodes=[NodePlan(group="all")],
)
DECISION = "lifecycle.interruptions:decide_after_interruption"


def test_job_that_is_always_released_ends_after_ten_runs_and_no_attempt():
    world = World(PLAN)
    assert world.run().violated == ""
    (job,) = world.store.tables.jobs.values()
    assert (job.state, job.cause, job.run, job.spent) == ("dead_lettered", "interrupted", 10, 0)


@pytest.mark.parametrize(
    "mutation",
    [
        Mutation("no end", DECISION, "if interruption.is_blameless", "if True"),
        Mutation("no backoff", DECISION, "now + _choose", "now + 0 * _choose"),
        Mutation("no cause", DECISION, "due_at), interruption.failure", "due_at), None"),
    ],
    ids=lambda mutation: mutation.name,
)
def test_unbounded_repeats_are_caught(mutation):
    with mutated(mutation):
        assert World(PLAN).run().violated == "repeats-bounded"


def test_attempt_that_an_unstarted_job_uses_is_caught():
    job = replace(ALWAYS_RELEASED, bodies=[("no transaction", 0.1, False)])
    plan = replace(PLAN, jobs=[job])
    assert World(plan).run().violated == ""
    spending = Mutation(
        "", "driver.verdicts:outcome_for_release", "Kind.RELEASED", "Kind.TIMED_OUT"
    )
    with mutated(spending):
        assert World(plan).run().violated == "unstarted-unspent"
