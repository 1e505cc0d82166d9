"""Paired rounds, and the verdict on each row.

In a round, the versions run one situation one after another, in alternating order. A row gets
further rounds only while the working tree looks slower, so the time goes to the doubtful rows.
"""

import math
import statistics
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from typing import Final

from testproject.bench.releases.situations import RATE

WORKING_TREE: Final = "working tree"
#: A row is marked if the working tree takes this many times as long, in most of its rounds.
MAX_SLOWDOWN: Final = 1.2
_SUSPICIOUS_SLOWDOWN: Final = 1.1
_DECISIVE_ROUNDS: Final = 3


@dataclass
class Row:
    """The figures of one situation: for each round, those of the versions that took part."""

    name: str
    unit: str
    rounds: list[dict[str, float]] = field(default_factory=list)

    def slowdowns(self, commit: str) -> list[float]:
        """Return how many times as long as ``commit`` the working tree took in each round."""
        pairs = [(each[WORKING_TREE], each[commit]) for each in self.rounds if commit in each]
        return [_divide(*(pair[::-1] if self.unit == RATE else pair)) for pair in pairs]

    def is_worse_than(self, commit: str) -> bool:
        """Return whether the working tree was too slow in repeated rounds."""
        return sum(each > MAX_SLOWDOWN for each in self.slowdowns(commit)) >= _DECISIVE_ROUNDS

    def needs_round_with(self, commit: str) -> bool:
        """Return whether another round could change the verdict."""
        slowdowns = self.slowdowns(commit)
        is_cleared = sum(each <= MAX_SLOWDOWN for each in slowdowns) >= _DECISIVE_ROUNDS
        # A single round may have been lucky, so it clears a row only if that was no slower at all.
        tolerated = _SUSPICIOUS_SLOWDOWN if len(slowdowns) > 1 else 1
        is_suspicious = not slowdowns or statistics.median(slowdowns) > tolerated
        return is_suspicious and not (is_cleared or self.is_worse_than(commit))

    def measure(self, commits: Sequence[str], run: Callable[[str], float]) -> None:
        """Add rounds until each commit has a verdict. ``run`` measures one version."""
        while undecided := list(filter(self.needs_round_with, commits)):
            versions = [undecided[0], WORKING_TREE, *undecided[1:]]
            order = reversed(versions) if len(self.rounds) % 2 else versions
            self.rounds.append({version: run(version) for version in order})

    def format(self, commits: Sequence[str]) -> str:
        """Return this row of the Markdown table."""
        cells = [f"{self.name:24}", f"{self.unit:8}", self._format_median(WORKING_TREE)]
        for commit in commits:
            slowdown = statistics.median(self.slowdowns(commit))
            mark = "WORSE" if self.is_worse_than(commit) else ""
            cells += [self._format_median(commit), f"{slowdown:5.2f} {mark:5}"]
        return _join_cells([*cells, str(len(self.rounds))])

    def _format_median(self, version: str) -> str:
        figures = [each[version] for each in self.rounds if version in each]
        return f"{statistics.median(figures):8,.1f}"


def format_header(commits: Sequence[str]) -> str:
    """Return the head of the Markdown table."""
    of_commits = (title for commit in commits for title in (commit, "Time ratio"))
    titles = ["Situation", "Unit", "Working tree", *of_commits, "Rounds"]
    return f"{_join_cells(titles)}\n{_join_cells(['---'] * len(titles))}"


def _join_cells(cells: Sequence[str]) -> str:
    return f"| {' | '.join(cells)} |"


def _divide(dividend: float, divisor: float) -> float:
    if divisor:
        return dividend / divisor
    return math.inf if dividend else 1.0
