"""Shrinks a failing plan to the smallest part that fails in the same way."""

from collections.abc import Callable
from copy import replace

from tests.simulation.cluster.world import run_plan
from tests.simulation.plans import Plan


def shrink(plan: Plan) -> Plan:
    """Remove faults, then actions, as long as the same invariant is violated."""
    violated = run_plan(plan).violated
    if not violated:
        return replace(plan, broke="")

    def still_fails(smaller: Plan) -> bool:
        return run_plan(smaller).violated == violated

    plan = replace(
        plan, faults=_minimize_list(plan.faults, lambda f: still_fails(replace(plan, faults=f)))
    )
    plan = replace(
        plan, actions=_minimize_list(plan.actions, lambda a: still_fails(replace(plan, actions=a)))
    )
    return replace(plan, broke=violated)


def _minimize_list[T](parts: list[T], fails: Callable[[list[T]], bool]) -> list[T]:
    """Remove ever smaller slices of ``parts``, as long as the rest still fails."""
    size = len(parts)
    while size:
        start = 0
        while start < len(parts):
            rest = parts[:start] + parts[start + size :]
            if fails(rest):
                parts = rest
            else:
                start += size
        size //= 2
    return parts
