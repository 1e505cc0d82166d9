"""Invariants of runs that use no attempt: they are bounded, and some must be free."""

from collections import Counter
from collections.abc import Iterator

from backwave_django.core.lifecycle.crashes import MAX_LOSSES
from backwave_django.core.lifecycle.interruptions import MAX_BLAMELESS_INTERRUPTIONS
from backwave_django.core.lifecycle.outcomes import PROCESS_SURVIVED_KINDS
from tests.release.torture.audits.evidence import Evidence, is_terminal

#: The history does not say whether a release was blameless. The simulator checks the lower limit.
_MAXIMUM_BY_KIND = {"released": MAX_BLAMELESS_INTERRUPTIONS, "lapsed": MAX_LOSSES}
#: Not timeouts and crashes, which can hit a process just before the function's first line.
_KINDS_OF_FUNCTIONS = {"failed", "gave_up", "output_refused"}


def check_repeats_are_bounded(evidence: Evidence) -> Iterator[tuple[str, str]]:
    """A job that saves no progress ends once it was released or lost too often in a row."""
    saving = {
        entry["job"]
        for entry in (*evidence.entries_of("charge.asked"), *evidence.entries_of("wait.began"))
    }
    for job_id in evidence.jobs.keys() - saving:
        repeats: Counter[str] = Counter()
        for row in evidence.history(job_id):
            kind = row["kind"]
            if kind in PROCESS_SURVIVED_KINDS or is_terminal(row):
                repeats.clear()
            elif kind in _MAXIMUM_BY_KIND and row["run"] in evidence.function_starts.get(
                job_id, ()
            ):
                repeats[kind] += 1
                if repeats[kind] == _MAXIMUM_BY_KIND[kind]:
                    yield "repeats-bounded", f"{job_id}: due again, {kind} {repeats[kind]} times"


def check_unstarted_runs_are_free(evidence: Evidence) -> Iterator[tuple[str, str]]:
    """A run fails only if its function has started."""
    starts = evidence.function_starts
    journaled = {job["wire_name"] for job_id, job in evidence.jobs.items() if starts.get(job_id)}
    for job_id, job in evidence.jobs.items():
        for row in evidence.history(job_id) if job["wire_name"] in journaled else ():
            if row["kind"] in _KINDS_OF_FUNCTIONS and row["run"] not in starts.get(job_id, ()):
                yield "unstarted-unspent", f"{job_id}: {row['kind']} in run {row['run']}"


CHECKS = (check_repeats_are_bounded, check_unstarted_runs_are_free)
