"""Invariants of observers: each dead letter, and no other end, has one observer's job."""

from collections import Counter
from collections.abc import Iterator

from backwave_django.jobs.tags import OBSERVED_JOB_TAG
from tests.release.torture.audits.evidence import Evidence, JobEnd
from tests.release.torture.jobs import OBSERVED_WIRE_NAMES

Violations = Iterator[tuple[str, str]]


def _count_observable_ends(evidence: Evidence) -> Counter[JobEnd]:
    """Count the ends that observers must receive, according to the outcomes."""
    return Counter(
        JobEnd(job_id, row["state"], row["cause"], row["run"], row["attempt"])
        for job_id, history in evidence.outcomes.items()
        if evidence.jobs[job_id]["wire_name"] in OBSERVED_WIRE_NAMES
        and job_id not in evidence.observed_ends
        for row in history
        if row["state"] == "dead_lettered"
    )


def check_observers_run_once(evidence: Evidence) -> Violations:
    """Each dead letter has one observer's job, and any other end has none."""
    ended, observed = _count_observable_ends(evidence), Counter(evidence.observed_ends.values())
    for end in ended.keys() | observed.keys():
        if end.job_id not in evidence.observed_ends and ended[end] != observed[end]:
            yield "observer-exactly-once", f"{end}: {ended[end]} ends, {observed[end]} observers"


def check_observers_not_observed(evidence: Evidence) -> Violations:
    """The end of an observer's own job triggers no observer."""
    for job_id, end in evidence.observed_ends.items():
        if end.job_id in evidence.observed_ends:
            yield "observers-end-untold", f"{job_id} was told of the observer {end.job_id}"


def check_observer_tags(evidence: Evidence) -> Violations:
    """An observer's job, and no other, carries the id of the job that it is about."""
    for job_id, job in evidence.jobs.items():
        end, tag = evidence.observed_ends.get(job_id), job["tags"].get(OBSERVED_JOB_TAG)
        if tag != (None if end is None else end.job_id):
            yield "observer-is-marked", f"{job_id}: marked with {tag}, was told of {end}"


def count_observer_figures(evidence: Evidence) -> dict[str, int]:
    """Count the cases that a run gave these checks."""
    ended = _count_observable_ends(evidence)
    lost = [
        row
        for job_id in {end.job_id for end in ended}
        for row in evidence.history(job_id)
        if row["kind"] in {"lapsed", "crashed"} and row["state"] == "dead_lettered"
    ]
    dead = [job for job in evidence.observed_ends if evidence.jobs[job]["state"] == "dead_lettered"]
    return {
        "dead letters": ended.total(),
        "of jobs lost with their pumps": len(lost),
        "observers": len(evidence.observed_ends),
        "dead observers": len(dead),
    }


CHECKS = (check_observers_run_once, check_observers_not_observed, check_observer_tags)
