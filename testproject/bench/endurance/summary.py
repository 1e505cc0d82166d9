"""The figures of a run. Its tenths are counted in jobs."""

from collections.abc import Sequence
from typing import Any, Final

from backwave_django.core.bounds import PURGE_INTERVAL
from testproject.bench.endurance.samples import Costs, Sample, costs_between, nearest

#: Costs are averaged over whole rounds of the purge, which makes them rise and fall.
AVERAGING_SECONDS: Final = PURGE_INTERVAL.total_seconds()
_SHOWN_TENTHS: Final = (2, 4, 8, 10)
_SMALLEST_SHOWN_MIB: Final = 1


def summarize(samples: Sequence[Sample], *, recovery_seconds: float) -> dict[str, Any]:
    """Compare the last tenth with the second, and likewise the time after the snapshot."""
    early, late = _tenth(samples, 2), _tenth(samples, 10)
    snapshot = [sample for sample in samples if sample.has_snapshot]
    recovered_at = snapshot[-1].at + max(recovery_seconds, AVERAGING_SECONDS)
    usual = _costs_during(samples, early[0].at, early[0].at + _averaging_seconds(early))
    later = {
        "snapshot": costs_between(snapshot[0], snapshot[-1]),
        "recovered": _costs_during(samples, recovered_at - AVERAGING_SECONDS, recovered_at),
        "last": _costs_during(samples, late[-1].at - _averaging_seconds(late), late[-1].at),
    }
    ratios = {
        f"{period}_{name}_ratio": value / usual_value
        for period, costs in later.items()
        for name, value, usual_value in zip(Costs._fields, costs, usual, strict=True)
        if usual_value
    }
    return {
        "minutes": samples[-1].at / 60,
        **usual._asdict(),
        **ratios,
        "pump_mib": max(sample.pump_mib for sample in early),
        "last_pump_mib": max(sample.pump_mib for sample in late),
        "oldest_job_seconds": max(sample.oldest_job_seconds for sample in samples),
    }


def format_sizes(samples: Sequence[Sample]) -> str:
    """Return a table with the largest size of each table and index in some of the tenths."""
    last = samples[-1].sizes_mib
    lines = [f"{'MiB in tenth':36}" + "".join(f"{number:8}" for number in _SHOWN_TENTHS)]
    for name in sorted(last, key=last.__getitem__, reverse=True):
        sizes = [
            max(sample.sizes_mib.get(name, 0) for sample in _tenth(samples, number))
            for number in _SHOWN_TENTHS
        ]
        if max(sizes) >= _SMALLEST_SHOWN_MIB:
            lines.append(f"{name:36}" + "".join(f"{size:8.1f}" for size in sizes))
    return "\n".join(lines)


def _tenth(samples: Sequence[Sample], number: int) -> Sequence[Sample]:
    first, last = (
        min(range(len(samples)), key=lambda index: abs(10 * samples[index].jobs - jobs))
        for jobs in ((number - 1) * samples[-1].jobs, number * samples[-1].jobs)
    )
    return samples[first : last + 1]


def _averaging_seconds(samples: Sequence[Sample]) -> float:
    """Return how long these samples took, rounded to whole rounds of the purge."""
    rounds = round((samples[-1].at - samples[0].at) / AVERAGING_SECONDS)
    return max(rounds, 1) * AVERAGING_SECONDS


def _costs_during(samples: Sequence[Sample], begins_at: float, ends_at: float) -> Costs:
    return costs_between(nearest(samples, begins_at), nearest(samples, ends_at))
