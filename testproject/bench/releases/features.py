"""The features' workloads as situations."""

from dataclasses import replace
from typing import Final

from testproject.bench.features import measure
from testproject.bench.workloads import Bench

_JOBS: Final = {"batches": 10_000, "harness-schedule": 50, "harness-job": 50}
_USUAL_JOBS: Final = 500


def milliseconds(bench: Bench, feature: str) -> float:
    """Return the time for each job."""
    bench = replace(bench, jobs=_JOBS.get(feature, _USUAL_JOBS))
    return float(measure(bench, feature)["ms_per_job"])
