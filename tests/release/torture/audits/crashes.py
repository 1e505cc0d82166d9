"""The invariant that a crash is blamed only on the job that its process was running."""

from collections.abc import Iterator

from tests.release.torture.audits.evidence import Evidence
from tests.release.torture.jobs import fatal

Run = tuple[str, int]


def check_crashes_have_causes(evidence: Evidence) -> Iterator[tuple[str, str]]:
    """A job crashes only if it kills its process, or if a fault does. Each kill hits one job."""
    kills = _find_last_runs_of_killed_processes(evidence)
    crashes = _find_crashes_of_harmless_jobs(evidence)
    spare_kills = sum(run not in crashes for run in kills)
    for job_id, run in sorted(crashes.difference(kills)):
        # A kill may hit after a process has accepted a job, but before the function's first line.
        if spare_kills and run not in evidence.function_starts.get(job_id, ()):
            spare_kills -= 1
        else:
            yield "only-killers-crash", f"{job_id}: {evidence.jobs[job_id]['wire_name']}"


def count_kill_figures(evidence: Evidence) -> dict[str, int]:
    """Count what the kills of job processes have hit, if there were any."""
    if not (kills := _find_last_runs_of_killed_processes(evidence)):
        return {}
    crashes = _find_crashes_of_harmless_jobs(evidence)
    return {
        "killed job processes": len(kills),
        "in a function": len(crashes.intersection(kills)),
        "just before one": len(crashes.difference(kills)),
    }


def _find_last_runs_of_killed_processes(evidence: Evidence) -> list[Run | None]:
    last_runs: dict[int, Run] = {}
    for entry in evidence.entries_by_kind.get("body.started", ()):
        last_runs[entry.pid] = entry.data["job"], entry.data["run"]
    return [last_runs.get(kill["pid"]) for kill in evidence.entries_of("process.killed")]


def _find_crashes_of_harmless_jobs(evidence: Evidence) -> set[Run]:
    return {
        (job_id, row["run"])
        for job_id, history in evidence.outcomes.items()
        for row in history
        if row["kind"] == "crashed" and evidence.jobs[job_id]["wire_name"] != fatal.wire_name
    }


CHECKS = (check_crashes_have_causes,)
