"""The jobs of observers, inserted in the transaction that records the observed end."""

from collections.abc import Collection, Iterable, Sequence
from datetime import datetime
from typing import Final, NamedTuple
from uuid import UUID

from msgspec.structs import replace

from backwave_django.core.lifecycle.observers import Ended, may_concern
from backwave_django.core.lifecycle.outcomes import SPENDING, Outcome
from backwave_django.core.lifecycle.states import Cause, JobState
from backwave_django.store.hints import announce
from backwave_django.store.insert import insert_plain
from backwave_django.store.report.sentry import report_to_sentry, reported_states
from backwave_django.store.sql.rows import Applied
from backwave_django.store.sql.session import Session
from backwave_django.store.sql.steps import in_parts


class _Ended(NamedTuple):
    id: UUID
    wire_name: str
    queue: str
    state: JobState
    cause: Cause
    spent: int
    run: int
    tags: str
    about: str | None
    trace: str | None
    schedule: str | None
    scheduled_for: datetime | None


_ENDED: Final = in_parts(
    """
SELECT j.id, j.wire_name, j.queue, j.state, j.cause, j.spent, j.run, {text:j.tags} AS tags,
  j.about, j.trace, j.schedule, j.scheduled_for
FROM {job} j WHERE j.id {any:jobs}
""",
    _Ended,
)


def _watched_states(session: Session) -> frozenset[JobState]:
    return session.settings.observers.states | reported_states()


def is_watched(session: Session, outcomes: Iterable[Outcome]) -> bool:
    """Return whether any of ``outcomes`` may end a job in a state that has an observer."""
    states = _watched_states(session)
    return bool(states) and any(may_concern(outcome, states) for outcome in outcomes)


def observe_applied(
    session: Session, outcomes: Sequence[Outcome], answers: Sequence[Applied], *, now: datetime
) -> None:
    """Enqueue the observers of the jobs that these outcomes ended, in the same transaction."""
    states = _watched_states(session)
    by_job = {
        answer.job_id: outcome
        for outcome, answer in zip(outcomes, answers, strict=True)
        if answer.reported.state in states
    }
    if by_job:
        ends = [
            _merge_outcome(row, by_job[row.job_id]) for row in _read(session, list(by_job), now)
        ]
        _insert(session, ends)


def observe_ends(
    session: Session, jobs: Iterable[UUID], *, among: Collection[JobState], now: datetime
) -> None:
    """Enqueue the observers of jobs that ended without a lease, in the same transaction.

    ``among`` lists the states in which these jobs may have ended.
    """
    wanted = list(jobs)
    states = _watched_states(session)
    if wanted and not states.isdisjoint(among):
        ends = (
            replace(row, run=None, attempt=row.attempt + 1) for row in _read(session, wanted, now)
        )
        _insert(session, [end for end in ends if end.state in states])


def _read(session: Session, jobs: Sequence[UUID], at: datetime) -> list[Ended]:
    """Read ended jobs. ``attempt`` is set to the number of attempts that each has used."""
    return [
        Ended(
            job_id=row.id,
            wire_name=row.wire_name,
            queue=row.queue,
            state=row.state,
            cause=row.cause,
            attempt=row.spent,
            run=row.run,
            finished_at=at,
            tags=row.tags,
            about=row.about,
            trace=row.trace,
            schedule=row.schedule,
            scheduled_for=row.scheduled_for,
        )
        for row in session.executor.fetch(_ENDED, {"jobs": list(jobs)})
    ]


def _merge_outcome(end: Ended, outcome: Outcome) -> Ended:
    failure = outcome.failure
    return replace(
        end,
        attempt=end.attempt if outcome.kind in SPENDING else end.attempt + 1,
        finished_at=outcome.finished_at,
        error_class=None if failure is None else failure.error_class,
        message=None if failure is None else failure.message,
    )


def _insert(session: Session, ends: Sequence[Ended]) -> None:
    report_to_sentry(session, ends)
    jobs = [job for end in ends for job in session.settings.observers.jobs(end)]
    if jobs:
        insert_plain(session, jobs)
        announce(session, [(job.queue, job.priority) for job in jobs if job.due_at is None])
