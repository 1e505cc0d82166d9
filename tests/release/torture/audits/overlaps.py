"""The invariant that a job keeps its lease after a timeout, until its function has ended."""

from collections.abc import Iterator

import backwave_django
from backwave_django.core.limits.keys import job_limit_keys
from tests.release.torture.audits.evidence import Evidence, Row
from tests.release.torture.jobs import GATEWAY
from tests.release.torture.settings import BACKWAVE

#: How long a pump waits for a timed-out function, less a margin for its clock.
_WAIT_SECONDS = BACKWAVE["GROUPS"]["strict"]["LEASE_DURATION"] - 0.5


def check_timed_out_functions_run_alone(evidence: Evidence) -> Iterator[tuple[str, str]]:
    """No retry starts while a function runs on after its timeout."""
    starts, ends = _times(evidence, "body.started"), _times(evidence, "body.returned")
    steady_runs = _find_runs_on_steady_workers(evidence)
    for job_id, history in evidence.outcomes.items():
        for row in history:
            ended_at = ends.get((job_id, row["run"]))
            is_held = _is_exclusive(evidence.jobs[job_id]) or (job_id, row["run"]) in steady_runs
            if row["kind"] != "timed_out" or not (ended_at and is_held):
                continue
            held_until = min(ended_at, row["finished_at"].timestamp() + _WAIT_SECONDS)
            if starts.get((job_id, row["run"] + 1), held_until) < held_until:
                yield "lock-outlasts-function", f"{job_id}: run {row['run']} overlaps the next one"


def _find_runs_on_steady_workers(evidence: Evidence) -> set[tuple[str, int]]:
    """Return the runs on workers of this release that went on to start jobs after them.

    A worker that exits keeps only the leases of exclusive jobs.
    """
    last_start_by_pid = {
        entry.pid: entry.at
        for entry in evidence.entries_by_kind.get("body.started", ())
        if entry.data.get("source") == backwave_django.__file__
    }
    return {
        (entry.data["job"], entry.data["run"])
        for entry in evidence.entries_by_kind.get("body.returned", ())
        if entry.at < last_start_by_pid.get(entry.pid, 0)
    }


def _is_exclusive(job: Row) -> bool:
    return bool(job["unique_key"]) or GATEWAY in job_limit_keys(job["limit_key"])


def _times(evidence: Evidence, kind: str) -> dict[tuple[str, int], float]:
    entries = evidence.entries_by_kind.get(kind, ())
    return {(entry.data["job"], entry.data["run"]): entry.at for entry in entries}


CHECKS = (check_timed_out_functions_run_alone,)
