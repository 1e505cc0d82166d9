"""Short views of a snapshot, so that a test can compare whole tuples."""

from datetime import datetime
from typing import Any, NamedTuple
from uuid import UUID

from backwave_django.core.lifecycle.job import EnqueueResult, LeasedJob
from backwave_django.core.lifecycle.states import JobState
from tests.support.builders import uid
from tests.support.memory_store import Snapshot


class JobSummary(NamedTuple):
    """A job's state, counters, due time and cause."""

    state: Any
    run: Any
    spent: Any
    due_at: Any
    cause: Any = None


class OutcomeSummary(NamedTuple):
    """One outcome in a job's history."""

    kind: Any
    state: Any
    cause: Any
    run: Any
    attempt: Any


def job_summary(snapshot: Snapshot, number: int) -> JobSummary:
    """Return the summary of the job with this number."""
    job = snapshot.jobs[uid(number)]
    return JobSummary(job["state"], job["run"], job["spent"], job["due_at"], job["cause"])


def states(snapshot: Snapshot, *numbers: int) -> tuple[Any, ...]:
    """Return the states of these jobs."""
    return tuple(snapshot.jobs[uid(number)]["state"] for number in numbers)


def column(snapshot: Snapshot, number: int, *names: str) -> tuple[Any, ...]:
    """Return the named columns of a job."""
    return tuple(snapshot.jobs[uid(number)][name] for name in names)


def history(snapshot: Snapshot, number: int) -> tuple[OutcomeSummary, ...]:
    """Return the outcomes of a job, oldest first."""
    rows = snapshot.outcomes.get(uid(number), ())
    return tuple(
        OutcomeSummary(row["kind"], row["state"], row["cause"], row["run"], row["attempt"])
        for row in rows
    )


def edges(snapshot: Snapshot, child: int) -> dict[UUID, bool]:
    """Return the parents of a job, and whether each edge is settled."""
    settled_by_edge = {key: settled for key, (_, settled) in snapshot.edges.items()}
    return {
        parent: settled
        for (parent, child_id), settled in settled_by_edge.items()
        if child_id == uid(child)
    }


def lease_expiry_times(snapshot: Snapshot) -> dict[UUID, datetime]:
    """Return when each leased job's lease expires."""
    return {job_id: lease["expires_at"] for job_id, lease in snapshot.leases.items()}  # type: ignore[misc]  # columns are objects


def numbers(jobs: tuple[LeasedJob, ...]) -> tuple[int, ...]:
    """Return the numbers of leased jobs, in the order of the claim's result."""
    return tuple(job.job_id.int for job in jobs)


class _AnyAwareDatetime:
    """Equals any aware datetime, because each store has its own clock."""

    def __eq__(self, other: object) -> bool:
        return isinstance(other, datetime) and other.tzinfo is not None

    def __hash__(self) -> int:
        return 0

    def __repr__(self) -> str:
        return "<some instant>"


ANY_DATETIME: Any = _AnyAwareDatetime()


def created_result(number: int, state: JobState) -> EnqueueResult:
    """Return the expected result for a job that was inserted."""
    return EnqueueResult(uid(number), created=True, state=state, created_at=ANY_DATETIME)


def duplicate_result(number: int, state: JobState) -> EnqueueResult:
    """Return the expected result for a job whose unique key another job holds."""
    return EnqueueResult(uid(number), created=False, state=state, created_at=None)
