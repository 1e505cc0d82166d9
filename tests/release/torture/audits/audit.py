"""The audit, which checks every invariant against the evidence of a run.

A check takes the evidence, and yields an invariant's id and a description for each violation. All
checks always run, so that one failed run reports all of its violations.
"""

from collections import Counter
from collections.abc import Callable, Iterable, Iterator
from typing import NamedTuple

from tests.release.torture import logs
from tests.release.torture.audits import (
    calls,
    crashes,
    graphs,
    histories,
    overlaps,
    promises,
    reactions,
    repeats,
    reruns,
    waiting,
)
from tests.release.torture.audits.evidence import Evidence

Check = Callable[[Evidence], Iterator[tuple[str, str]]]

CHECKS: tuple[Check, ...] = (
    *histories.CHECKS,
    *calls.CHECKS,
    *crashes.CHECKS,
    *graphs.CHECKS,
    *overlaps.CHECKS,
    *promises.CHECKS,
    *reactions.CHECKS,
    *repeats.CHECKS,
    *reruns.CHECKS,
    *waiting.CHECKS,
    *logs.CHECKS,
)


class Violation(NamedTuple):
    """The id of a violated invariant, and what was found."""

    id: str
    detail: str


def find_violations(evidence: Evidence) -> list[Violation]:
    """Run all checks, and return their violations."""
    return [Violation(*violation) for check in CHECKS for violation in check(evidence)]


def summarize_violations(violations: Iterable[Violation], *, maximum: int = 5) -> list[str]:
    """Say how often each invariant was broken, and show some cases."""
    counts = Counter(violation.id for violation in violations)
    lines = []
    for invariant_id, count in sorted(counts.items()):
        lines.append(f"{invariant_id}: {count}")
        shown = [v.detail for v in violations if v.id == invariant_id][:maximum]
        lines += [f"    {detail}" for detail in shown]
    return lines
