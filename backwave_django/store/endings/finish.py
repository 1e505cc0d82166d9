"""Ends jobs outside a report, as when they are cancelled or miss their deadline.

This writes the job's row, its outcome and its follow-ups, such as its observers. It does not settle
the job's children, because settling itself ends jobs. So call ``settling`` instead, unless the job
cannot have a child that still waits for it.
"""

from collections.abc import Mapping
from datetime import datetime
from typing import Final, Self
from uuid import UUID

from msgspec import Struct

from backwave_django.core.lifecycle.outcomes import Failure, OutcomeKind
from backwave_django.core.lifecycle.states import Cause, JobState
from backwave_django.store.endings.follow_ups import follow_up_jobs
from backwave_django.store.endings.history import build_failure_columns
from backwave_django.store.endings.settle_queue import add_to_settle_queue
from backwave_django.store.line_gaps import close_gaps, lock_predecessors
from backwave_django.store.sql.session import Session
from backwave_django.store.sql.steps import chunked_statement


class Ending(Struct, frozen=True, kw_only=True):
    """How a job ends without a lease."""

    kind: OutcomeKind
    state: JobState
    cause: Cause
    failure: Failure | None = None
    output: str | None = None
    #: The job only repeats the end of another job, which has had its follow-ups.
    is_duplicate: bool = False

    @classmethod
    def cancellation(cls, cause: Cause) -> Self:
        """Return the end of a job that is cancelled while it waits."""
        return cls(kind=OutcomeKind.CANCELLED, state=JobState.CANCELLED, cause=cause)


_FINISH_JOBS: Final = chunked_statement(
    """
UPDATE {job}{index:PRIMARY} SET state = %(state)s, cause = %(cause)s, terminal_at = %(now)s,
  unique_live = NULL, output = COALESCE(%(output)s, output)
WHERE id {any:jobs}
"""
)
_INSERT_OUTCOMES: Final = chunked_statement(
    """
INSERT INTO {outcome} (job_id, attempt, kind, state, cause, finished_at, error_class, message,
  traceback, fingerprint)
SELECT j.id, j.spent + 1, CAST(%(kind)s AS {varchar}), CAST(%(state)s AS {varchar}),
  CAST(%(cause)s AS {varchar}), {instant:now}, CAST(%(error_class)s AS {varchar}),
  CAST(%(message)s AS {varchar}), CAST(%(traceback)s AS {varchar}),
  CAST(%(fingerprint)s AS {varchar})
FROM {job} j WHERE j.id {any:jobs} ORDER BY j.id
"""
)


def finish_jobs(session: Session, endings: Mapping[UUID, Ending], *, now: datetime) -> None:
    """End jobs that this transaction has locked, and that neither run nor wait in line."""
    for parameters in _build_parameters(endings, now=now):
        session.executor.execute(_FINISH_JOBS, parameters)
    record_endings(session, endings, now=now)


def finish_and_relink_successors(
    session: Session, endings: Mapping[UUID, Ending], *, now: datetime, may_wait: bool
) -> None:
    """End locked jobs, and relink their lines, so that no later job starts early.

    Unless it ``may_wait`` for a lock, this raises ``PredecessorsBusy`` before it changes anything.
    """
    jobs = list(endings)
    positions = lock_predecessors(session, jobs, may_wait=may_wait)
    finish_jobs(session, endings, now=now)
    if positions:
        add_to_settle_queue(session, close_gaps(session, jobs, positions))


def record_endings(session: Session, endings: Mapping[UUID, Ending], *, now: datetime) -> None:
    """Write the outcomes and follow-ups of jobs whose rows already say that they have ended.

    An enqueue calls this for a job that it has inserted as cancelled.
    """
    for parameters in _build_parameters(endings, now=now):
        session.executor.execute(_INSERT_OUTCOMES, parameters)
    states = {job: ending.state for job, ending in endings.items() if not ending.is_duplicate}
    follow_up_jobs(session, states, now=now)


def _build_parameters(endings: Mapping[UUID, Ending], *, now: datetime) -> list[dict[str, object]]:
    """Return one dict of parameters for each distinct ending, with the jobs that have it."""
    jobs_by_ending: dict[Ending, list[UUID]] = {}
    for job, ending in endings.items():
        jobs_by_ending.setdefault(ending, []).append(job)
    return [
        {
            "jobs": jobs,
            "kind": ending.kind.value,
            "state": ending.state.value,
            "cause": ending.cause.value,
            "output": ending.output,
            "now": now,
            **build_failure_columns(ending.failure),
        }
        for ending, jobs in jobs_by_ending.items()
    ]
