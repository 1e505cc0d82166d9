"""Jobs that kill their process, at-most-once jobs, and the invariants of both."""

from collections.abc import Iterator
from copy import replace
from random import Random  # noqa: TID251 - seeded by whoever draws a plan
from typing import TYPE_CHECKING
from uuid import UUID

from backwave_django.core.driver import events as e
from backwave_django.core.lifecycle.crashes import MAX_LOSSES, MAX_LOSSES_WITHOUT_BACKOFF
from backwave_django.core.lifecycle.outcomes import OutcomeKind
from tests.simulation.oracles.invariants import invariant
from tests.simulation.plans import JobPlan, Plan

if TYPE_CHECKING:
    from tests.simulation.cluster.executions import Execution
    from tests.simulation.cluster.nodes import Node
    from tests.simulation.oracles.steps import Step

#: How long a supervisor takes to start a dead process again.
RESTART_SECONDS = 2.0


def with_crashing_jobs(rng: Random, plan: Plan) -> Plan:
    """Let some jobs kill their process a few times, and some job types start at most once."""
    if rng.random() < 0.5:
        return plan
    names = [name for name in ("once", "twice", "hasty", "rare") if rng.random() < 0.5]
    jobs = list(plan.jobs)
    for _ in range(rng.choice((0, 1, 2, 4))):
        number, times = rng.randrange(len(jobs)), rng.choice((1, 2, 6))
        jobs[number] = replace(jobs[number], bodies=[("kill", rng.uniform(0.1, 3), False)] * times)
    on_loop = sorted({job.wire_name for job in jobs}) if plan.seed % 4 == 3 else []
    return replace(
        plan, at_most_once=names, on_loop=on_loop, jobs=jobs, dies_as_a_whole=plan.seed % 5 == 4
    )


class AtMostOnceTracker:
    """Tracks the job functions that have started and have not asked to run again."""

    def __init__(self) -> None:
        self._started_runs: dict[UUID, int] = {}

    def record_start(self, execution: Execution) -> bool:
        """Record a start, and return whether it was allowed."""
        return (
            self._started_runs.setdefault(execution.job.job_id, execution.job.run)
            == execution.job.run
        )

    def record_end(self, execution: Execution, event: e.ReportableAttemptEnd) -> None:
        """Forget a start if the function itself asked for another run."""
        asked_for_retry = isinstance(event, e.AttemptFailed) and event.retry_after is not None
        if (asked_for_retry or isinstance(event, e.AttemptSnoozed)) and not execution.discarded:
            self.forget(execution.job.job_id)

    def forget(self, job_id: UUID) -> None:
        """Allow another start, for example because an operator has requeued the job."""
        self._started_runs.pop(job_id, None)


def crash_node_if_fatal(node: Node, execution: Execution) -> bool:
    """Kill the process of a function that kills it. Return whether the whole node crashed."""
    if execution.kind != "kill" or execution.ends_on_request:
        return False
    if node.world.plan.dies_as_a_whole:
        _kill_container(node.world)
        return True
    if execution.has_own_process:
        if execution.transaction is not None:
            execution.transaction.on_process_killed()
            execution.transaction = None
        return False
    world = node.world
    # The highest number is that of the one trial without a process.
    shares_after = {0, 1, 5} if execution.job.wire_name in world.plan.on_loop else {0, 3}
    is_first_crash = execution.job.lost in shares_after and not execution.job.crashed
    world.observer.require(
        "suspects-run-alone", is_first_crash, f"job {execution.job.job_id.int} killed {node}"
    )
    world.record_situation("a job killed its pump")
    node.crash()
    world.call_later(RESTART_SECONDS, node.start)
    return True


def _kill_container(world) -> None:
    world.record_situation("a job killed its container")
    for node in world.nodes:
        if node.alive:
            node.crash()
            world.call_later(RESTART_SECONDS, node.start)


@invariant("loss-unspent")
def losses_cost_nothing(step: Step) -> Iterator[str]:
    for job_id, before, after in step.changed:
        for row in step.rows(job_id):
            if row.kind is not OutcomeKind.LAPSED or before is None:
                continue
            if after.spent != before.spent:
                yield f"job {job_id.int} paid for a loss"
            if row.next_due_at is None:
                continue
            kept_due_time = row.next_due_at == before.due_at
            if (
                kept_due_time is not (before.lost < MAX_LOSSES_WITHOUT_BACKOFF)
                or after.lost >= MAX_LOSSES
            ):
                yield f"job {job_id.int}, lost {after.lost} times, is due at {row.next_due_at}"


def find_situations(step: Step) -> Iterator[str]:
    """Yield the named situations that a step covers."""
    for job_id, before, _ in step.changed:
        for row in step.rows(job_id):
            if row.kind is OutcomeKind.LAPSED and row.next_due_at is not None and before:
                yield "later loss" if before.lost else "first loss"


def plan_with_crashing_jobs(killers: int, others: int) -> Plan:
    """Return a plan in which some jobs always kill their process, and others run beside them."""
    kill = JobPlan(at=0.0, wire_name="rare", bodies=[("kill", 0.5, False)] * 20)
    work = JobPlan(at=0.0, bodies=[("return", 2.0, True)] * 20)
    return Plan(seed=0, ends=10.0, jobs=[*[kill] * killers, *[work] * others])
