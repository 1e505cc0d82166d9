"""Judges the log of a workload by the rules."""

from collections.abc import Iterable
from typing import assert_never

from tests.release.start_order.capacity import Capacity
from tests.release.start_order.claim_review import review_claim
from tests.release.start_order.lines import Lines
from tests.release.start_order.log import Arrived, Claimed, Ended, Entry
from tests.release.start_order.rules import RULES
from tests.release.start_order.workloads import HoldLifted, LimitSet, Workload


def broken_rules(workload: Workload, log: Iterable[Entry]) -> dict[str, str]:
    """Return the first offence against each rule that ``log`` breaks, by the name of the rule."""
    lines, capacity = Lines(), Capacity(workload.limits)
    rules = [rule(workload, capacity) for rule in RULES]
    broken: dict[str, str] = {}
    for entry in log:
        if not isinstance(entry, Claimed):
            _apply(entry, lines=lines, capacity=capacity)
            continue
        assert all(job in lines for job in entry.jobs), f"a job started twice: {entry}"
        claim_review = review_claim(entry, lines=lines, capacity=capacity)
        for rule in rules:
            if rule.name not in broken and (offence := next(rule.judge(claim_review), None)):
                broken[rule.name] = f"at {entry.at.total_seconds()} s, {offence}"
    return broken


def assert_order(workload: Workload, log: Iterable[Entry]) -> None:
    """Fail with one line for each rule that ``log`` breaks."""
    broken = broken_rules(workload, log)
    if broken:
        raise AssertionError("\n".join(f"{name}: {offence}" for name, offence in broken.items()))


def _apply(
    entry: Arrived | Ended | LimitSet | HoldLifted, *, lines: Lines, capacity: Capacity
) -> None:
    match entry:
        case Arrived():
            lines.add(entry)
        case Ended(at, job):
            capacity.end(job, at)
        case LimitSet(at, key, limit):
            capacity.set_limit(key, limit, at)
        case HoldLifted(key=key):
            capacity.lift_hold(key)
        case _:
            assert_never(entry)
