"""What the situations report."""

from bisect import bisect_left
from collections.abc import Iterable
from math import inf
from typing import NamedTuple


class Figure(NamedTuple):
    """A measurement, whose target is to lie between ``least`` and ``most``."""

    name: str
    value: float
    least: float = -inf
    most: float = inf

    @property
    def is_on_target(self) -> bool:
        return self.least <= self.value <= self.most

    def __str__(self) -> str:
        bounds = {"at least": self.least, "at most": self.most}
        target = ", ".join(f"{word} {at:,}" for word, at in bounds.items() if abs(at) < inf)
        verdict = "" if self.is_on_target else " MISSED"
        return f"{self.name}: {round(self.value, 2):,} (target: {target}){verdict}"


def most_within(seconds: float, arrivals: Iterable[tuple[float, int]]) -> int:
    """Return the largest sum of amounts that have arrived within any span of ``seconds``."""
    times, amounts = zip(*sorted(arrivals), strict=True)
    return max(
        sum(amounts[first : bisect_left(times, at + seconds)]) for first, at in enumerate(times)
    )
