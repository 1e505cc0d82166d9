"""Runs many seeds, and collects the violated invariants and the situations reached."""

from collections import Counter
from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass, field
from pathlib import Path

from tests.simulation.cluster.world import SimulationReport, run_plan
from tests.simulation.oracles.situations import REQUIRED_SITUATIONS
from tests.simulation.plans import Plan
from tests.simulation.scenarios import generate_plan
from tests.simulation.shrinking import shrink

Transition = tuple[str, str, str]


@dataclass
class SearchSummary:
    """The results of a search so far."""

    seeds: int = 0
    seeds_by_violation: dict[str, list[int]] = field(default_factory=dict)
    situations: Counter[str] = field(default_factory=Counter)
    transitions: Counter[Transition] = field(default_factory=Counter)
    levels: Counter[str] = field(default_factory=Counter)

    def add(self, report: SimulationReport) -> None:
        self.seeds += 1
        self.levels[report.plan.level] += 1
        self.situations.update(report.situations)
        self.transitions.update(report.transitions)
        if report.violated:
            self.seeds_by_violation.setdefault(report.violated, []).append(report.plan.seed)

    @property
    def unreached(self) -> list[str]:
        return [name for name in REQUIRED_SITUATIONS if not self.situations[name]]

    def format_coverage(self) -> Iterator[str]:
        """Yield the lines of the coverage report."""
        yield f"{self.seeds} seeds: " + ", ".join(f"{n} {k}" for k, n in self.levels.items())
        yield ""
        yield "Transitions"
        for (before, after, kind), count in sorted(self.transitions.items()):
            yield f"  {before:>13} -> {after:13} by {kind:13} {count:9}"
        yield ""
        yield "Situations"
        for name in sorted(self.situations | dict.fromkeys(REQUIRED_SITUATIONS, 0)):
            yield f"  {name:40} {self.situations[name]:9}"
        yield ""
        yield "Never reached: " + (", ".join(self.unreached) or "nothing")
        for broke, seeds in self.seeds_by_violation.items():
            yield f"BROKEN {broke}: seeds {', '.join(map(str, seeds[:10]))}"


def search_seeds(
    seeds: Iterable[int],
    *,
    failed: Callable[[SimulationReport], object],
    enough: Callable[[], bool] = lambda: False,
) -> SearchSummary:
    """Run seeds until they run out or ``enough`` returns true. Continue after a failure."""
    tally = SearchSummary()
    for seed in seeds:
        if enough():
            break
        report = run_plan(generate_plan(seed))
        tally.add(report)
        if report.violated:
            failed(report)
    return tally


def save_shrunk_plan(report: SimulationReport, *, folder: Path) -> Path:
    """Shrink the plan of a failure, write it to a file for replay, and return the path."""
    plan: Plan = shrink(report.plan)
    folder.mkdir(parents=True, exist_ok=True)
    path = folder / f"{report.violated}-{plan.seed}.json"
    path.write_text(plan.to_json())
    return path
