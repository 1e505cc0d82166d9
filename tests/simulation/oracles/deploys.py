"""Deploys that kill a node while it shuts down, and their invariants."""

from collections.abc import Iterator
from copy import replace
from random import Random  # noqa: TID251 - seeded by the plan
from typing import TYPE_CHECKING

from backwave_django.core.lifecycle.outcomes import OutcomeKind
from tests.simulation.oracles.invariants import invariant
from tests.simulation.plans import Fault, Plan

if TYPE_CHECKING:
    from tests.simulation.cluster.world import World
    from tests.simulation.oracles.steps import Step


def with_deploys(plan: Plan) -> Plan:
    """Ask some nodes to stop shortly before they are killed, frozen or cut off."""
    rng = Random(f"deploys {plan.seed}")  # noqa: S311 - no secret
    stops = [
        Fault(kind="leave", node=fault.node, at=round(max(fault.at - rng.uniform(0, 2), 0), 3))
        for fault in plan.faults
        if fault.kind in {"crash", "suspend", "isolate"} and rng.random() < 0.4
    ]
    return replace(plan, faults=[*plan.faults, *stops]) if plan.level == "healing" else plan


def free_lost_shutdown_locks(world: World) -> None:
    """Free the locks of nodes that have died, or lost their connections since their heartbeat."""
    tables = world.store.tables
    tables.shutdown_locks = {
        node.pump_id
        for node in world.nodes
        if node.alive and node.pump_id in tables.shutdown_locks and not _was_disconnected(node)
    }


def _was_disconnected(node) -> bool:
    world = node.world
    seen_at = world.to_seconds(world.store.tables.pumps[node.pump_id].seen_at) - node.clock_offset
    span = {"begins": seen_at, "ends": world.time}
    return world.faults.had_outage(**span) or world.faults.was_cut_off(node.number, **span)


@invariant("deploy-is-no-crash")
def stopping_pumps_lose_no_attempts(step: Step) -> Iterator[str]:
    for lease in step.ended_leases:
        pump = step.tables.pumps.get(lease.pump_id)
        is_lost = any(row.kind is OutcomeKind.LAPSED for row in step.rows(lease.job_id))
        if is_lost and pump and pump.stopping_since:
            yield f"job {lease.job_id.int} counts as lost, although its pump was stopping"


@invariant("early-release-needs-evidence")
def only_killed_pumps_lose_leases_early(step: Step) -> Iterator[str]:
    if step.kind != "ReleaseKilledPumpLeases":
        return
    for lease in step.ended_leases:
        if step.tables.jobs[lease.job_id].at_most_once:
            yield f"job {lease.job_id.int} is at_most_once"
        for node in step.node.world.nodes:
            if node.alive and node.pump_id == lease.pump_id:
                has_fault = node.frozen or step.observer.had_recent_fault(node)
                if not (has_fault and _was_disconnected(node)):
                    yield f"{step.node} took job {lease.job_id.int} from {node}"
