"""Medians, quartiles, ratios and a table that a person reads."""

import statistics
from collections.abc import Iterable, Mapping, Sequence
from typing import Any

from testproject.bench.releases.situations import FEATURES, REQUESTS

#: The figure by which a workload is compared; the others are context.
HEADLINE = {
    **dict.fromkeys(REQUESTS, "added_ms"),
    **dict.fromkeys(FEATURES, "ms_per_job"),
    "fan-in": "empty_ms",
    "noop": "rate_to_body",
    "sleep": "rate_to_body",
    "orm": "rate_to_body",
    "items": "rate_to_commit",
    "items-keys": "rate_to_commit",
    "items-life": "life_us",
    "items-volume": "mib_ratio",
    "enqueue-item": "of_plain",
    "async-queries": "rate_to_body",
    "mail": "rate_to_body",
    "mixed": "rate_to_body",
    "own_process": "worker_cpu_s_per_1000",
    "compute": "rate_to_body",
    "enqueue-single": "rate",
    "enqueue-atomic": "rate",
    "enqueue-many": "rate",
    "latency": "p50_ms",
    "web": "added_ms",
    "start": "first_job_s",
    "setup": "added_percent",
    "idle": "statements_per_minute",
    "recovery": "recovered_s",
    "orm-1-limit": "rate_to_body",
    "orm-3-limits": "rate_to_body",
    "keys-insert": "of_plain",
    "keys-many": "keys_5000",
    "keys-idle": "growth",
    "keys-full": "growth",
    "paused-type": "plain_parked",
    "limited": "share",
    "shares": "of_plain",
    "ordered": "growth",
    "gather": "growth",
    "wake": "growth",
    "await": "share",
    "fleet": "single",
    "snapshot": "buffers",
    "endurance": "last_cpu_ms_ratio",
    "flat-backlog": "flatness",
    "flat-future": "flatness",
    "flat-sleeping": "flatness",
    "flat-finished": "flatness",
    "flat-history": "flatness",
    "flat-snapshot": "flatness",
    "flat-stale": "flatness",
}


def medians(lines: Sequence[Mapping[str, Any]]) -> dict[str, Any]:
    """Fold the rounds of one contestant and workload into their medians.

    The headline figure and the ratio also get their quartiles.
    """
    folded: dict[str, Any] = {}
    for key in lines[0]:
        values = [line[key] for line in lines]
        numbers = [value for value in values if isinstance(value, int | float)]
        if len(numbers) == len(values) and not isinstance(values[0], bool):
            folded[key] = statistics.median(numbers)
            if len(numbers) > 1 and key in {"ratio", HEADLINE[lines[0]["workload"]]}:
                low, _, high = statistics.quantiles(numbers, method="inclusive")
                folded[key] = f"{_short(folded[key])} ({_short(low)}-{_short(high)})"
        elif isinstance(values[0], bool):
            folded[key] = all(values)
        else:
            folded[key] = values[0]
    return folded


def ratio(workload: str, ours: Mapping[str, Any], theirs: Mapping[str, Any]) -> float | None:
    """Ours over theirs by the headline figure; ``None`` when one of them has none."""
    key = HEADLINE[workload]
    mine, other = ours.get(key), theirs.get(key)
    return mine / other if mine and other else None


def table(rows: Iterable[Mapping[str, Any]]) -> str:
    """Lay out the median lines, one block a workload."""
    blocks: list[str] = []
    for row in rows:
        title = f"{row['workload']:15} {row['contestant']:16}"
        skipped = {"workload", "contestant", "environment", "database", "repeats"}
        figures = "  ".join(
            f"{key}={_short(value)}" for key, value in row.items() if key not in skipped
        )
        blocks.append(f"{title} {figures}")
    return "\n".join(blocks)


def _short(value: Any) -> str:
    if isinstance(value, bool) or not isinstance(value, int | float):
        return str(value)
    return f"{value:,.0f}" if abs(value) >= 100 else f"{value:.3g}"
