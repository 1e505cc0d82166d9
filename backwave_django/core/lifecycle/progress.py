"""How the states and reports of several jobs add up to one state, percentage and message."""

from collections.abc import Mapping, Sequence
from functools import cache
from typing import Final, Literal, NamedTuple
from uuid import UUID

from backwave_django.core.lifecycle.states import TERMINAL_JOB_STATES, JobState
from backwave_django.core.lifecycle.workflows import FAILED_STATES

#: Parts that are nested more deeply than this don't move the percentage.
MAX_PART_DEPTH: Final = 20

type OverallState = Literal["waiting", "running", "succeeded", "failed", "cancelled", "gone"]


class JobReport(NamedTuple):
    """A job's state, and the progress that it last reported."""

    id: UUID
    state: JobState
    has_started: bool
    done: int = 0
    total: int | None = None
    message: str = ""

    @property
    def fraction(self) -> float | None:
        """How much of the job is done, from 0 to 1, or ``None`` if it has not said."""
        if self.state is JobState.SUCCEEDED:
            return 1
        if self.total is None or self.total <= 0:
            return None
        return min(max(self.done, 0), self.total) / self.total


def overall_state(jobs: Sequence[JobReport]) -> OverallState:
    """Return the state of the jobs as a whole. A failure shows only once all have finished."""
    states = {job.state for job in jobs}
    if not states:
        return "gone"
    if not states <= TERMINAL_JOB_STATES:
        return "running" if any(job.has_started for job in jobs) else "waiting"
    if states & FAILED_STATES:
        return "failed"
    return "cancelled" if JobState.CANCELLED in states else "succeeded"


def overall_percent(
    jobs: Sequence[JobReport], *, parts: Mapping[UUID, Sequence[JobReport]]
) -> int | None:
    """Return the jobs' mean progress, or ``None`` if that of none is known.

    A job without a fraction of its own counts as its ``parts`` do. Only a success gives 100.
    """
    if overall_state(jobs) == "succeeded":
        return 100
    fraction = _mean_fraction(jobs, parts)
    return None if fraction is None else _to_unfinished_percent(fraction)


def percent_from_counts(
    counts: Mapping[JobState, int],
    under_way: Sequence[JobReport],
    *,
    parts: Mapping[UUID, Sequence[JobReport]],
) -> int:
    """Return ``overall_percent``, or 0, for jobs that are too many to be read one by one.

    ``counts`` has all jobs. ``under_way`` has those that may be partly done, and no succeeded ones.
    """
    total = sum(counts.values())
    succeeded = counts.get(JobState.SUCCEEDED, 0)
    if succeeded == total:
        return 100 if total else 0
    partly_done = (_mean_fraction(under_way, parts) or 0) * len(under_way)
    return _to_unfinished_percent((succeeded + partly_done) / total)


def _mean_fraction(
    jobs: Sequence[JobReport], parts: Mapping[UUID, Sequence[JobReport]]
) -> float | None:
    def fraction_of(job: JobReport, depth: int) -> float | None:
        if job.fraction is None and job.id in parts:
            return mean_of_parts(job.id, depth + 1)
        return job.fraction

    def mean(group: Sequence[JobReport], depth: int) -> float | None:
        fractions = (fraction_of(job, depth) for job in group)
        known = [fraction for fraction in fractions if fraction is not None]
        return sum(known) / len(group) if known else None

    @cache  # Through a unique key, several jobs can gather the same part.
    def mean_of_parts(job_id: UUID, depth: int) -> float | None:
        return mean(parts[job_id], depth) if depth <= MAX_PART_DEPTH else None

    return mean(jobs, 0)


def _to_unfinished_percent(fraction: float) -> int:
    # Without round(), 0.29 would be 28 %.
    return min(int(round(100 * fraction, 6)), 99)


def choose_job_with_message(jobs: Sequence[JobReport]) -> JobReport | None:
    """Return the job whose message stands for all: the only one, a failed one or a running one.

    The oldest of equals is chosen, so that the message does not jump between jobs.
    """
    ignored = () if len(jobs) == 1 else (JobState.SUCCEEDED, JobState.CANCELLED)
    return min(
        (job for job in jobs if job.message and job.state not in ignored),
        # False sorts first, so failed jobs come first, then running ones. IDs sort by age.
        key=lambda job: (job.state not in FAILED_STATES, job.state is not JobState.LEASED, job.id),
        default=None,
    )
