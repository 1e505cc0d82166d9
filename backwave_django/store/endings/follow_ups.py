"""What is committed together with the end of a job: its observers, and its report to Sentry.

Reports call ``follow_up_outcomes``, and ``finish`` calls ``follow_up_jobs``. Both lead to
``_follow_up``. An end costs no query here unless ``_watched_states`` has its state.
"""

from collections.abc import Mapping, Sequence
from datetime import datetime
from typing import Final, NamedTuple
from uuid import UUID

from msgspec.structs import replace

from backwave_django.core.lifecycle.checkpoints import handle_key
from backwave_django.core.lifecycle.interruptions import was_interrupted_too_often
from backwave_django.core.lifecycle.job import NewJob
from backwave_django.core.lifecycle.observers import EndedJob, may_end_in_states
from backwave_django.core.lifecycle.outcomes import ATTEMPT_USING_KINDS, Outcome
from backwave_django.core.lifecycle.owners import Exemption
from backwave_django.core.lifecycle.states import Cause, JobState
from backwave_django.jobs.masking.quotes import JobSecrets
from backwave_django.store.checkpoints import INSERT_CHECKPOINT
from backwave_django.store.endings.sentry import report_to_sentry, states_reported_to_sentry
from backwave_django.store.hints import announce_due_jobs
from backwave_django.store.insert import insert_simple_jobs
from backwave_django.store.job_columns import IS_OWNER_CLOSED_SQL
from backwave_django.store.sql.rows import AppliedOutcome
from backwave_django.store.sql.session import Session
from backwave_django.store.sql.statements import fill_sql
from backwave_django.store.sql.steps import chunked_statement


class _EndedJobRow(NamedTuple):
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
    at_most_once: bool
    interrupted: int | None
    blamed: int | None
    owner: str | None
    is_owner_closed: bool
    exemption: Exemption | None
    #: Empty for a success, which has no error that could quote a secret.
    payload: str


_SELECT_ENDED_JOBS: Final = chunked_statement(
    fill_sql(
        """
SELECT j.id, j.wire_name, j.queue, j.state, j.cause, j.spent, j.run, {text:j.tags} AS tags,
  j.about, j.trace, j.schedule, j.scheduled_for, j.at_most_once, j.interrupted, j.blamed,
  j.owner, {is_owner_closed} AS is_owner_closed, j.exemption,
  CASE WHEN j.state = 'succeeded' THEN '' ELSE j.payload END AS payload
FROM {job} j WHERE j.id {any:jobs}
""",
        is_owner_closed=IS_OWNER_CLOSED_SQL,
    ),
    _EndedJobRow,
)


def _watched_states(session: Session, outcomes: Sequence[Outcome] = ()) -> frozenset[JobState]:
    return session.settings.observers.states | states_reported_to_sentry(outcomes)


def may_need_follow_ups(session: Session, outcomes: Sequence[Outcome]) -> bool:
    """Return whether any of ``outcomes`` may end a job in a state that has a follow-up."""
    states = _watched_states(session, outcomes)
    return bool(states) and any(may_end_in_states(outcome, states) for outcome in outcomes)


def follow_up_outcomes(
    session: Session, outcomes: Sequence[Outcome], results: Sequence[AppliedOutcome]
) -> None:
    """Follow up the jobs that these outcomes ended, in the same transaction."""
    states = _watched_states(session, outcomes)
    by_job = {
        result.job_id: outcome
        for outcome, result in zip(outcomes, results, strict=True)
        if result.reported.state in states
    }
    if by_job:
        ended_jobs = [
            _add_outcome_details(row, by_job[row.id])
            for row in session.executor.fetch(_SELECT_ENDED_JOBS, {"jobs": list(by_job)})
        ]
        _follow_up(session, ended_jobs)


def follow_up_jobs(session: Session, ended: Mapping[UUID, JobState], *, now: datetime) -> None:
    """Follow up the jobs that ended in these states without a lease, in the same transaction."""
    if not ended:
        return
    states = _watched_states(session)
    if job_ids := [job_id for job_id, state in ended.items() if state in states]:
        ended_jobs = [
            replace(_build_ended_job(row, now), run=None, attempt=row.spent + 1)
            for row in session.executor.fetch(_SELECT_ENDED_JOBS, {"jobs": job_ids})
        ]
        _follow_up(session, ended_jobs)


def _build_ended_job(row: _EndedJobRow, finished_at: datetime) -> EndedJob:
    """Return an ended job whose ``attempt`` is the number of attempts that it has used."""
    return EndedJob(
        job_id=row.id,
        wire_name=row.wire_name,
        queue=row.queue,
        state=row.state,
        cause=row.cause,
        attempt=row.spent,
        run=row.run,
        finished_at=finished_at,
        tags=row.tags,
        about=row.about,
        trace=row.trace,
        schedule=row.schedule,
        scheduled_for=row.scheduled_for,
        owner=row.owner,
        is_owner_closed=row.is_owner_closed,
        is_marked=row.exemption is Exemption.MARKED,
        is_interrupted_too_often=was_interrupted_too_often(
            cause=row.cause,
            at_most_once=row.at_most_once,
            interrupted=row.interrupted,
            blamed=row.blamed,
        ),
    )


def _add_outcome_details(row: _EndedJobRow, outcome: Outcome) -> EndedJob:
    """Return an ended job with its last error, which is masked because it will be sent on."""
    failure = outcome.failure
    secrets = JobSecrets(row.wire_name, row.payload)
    return replace(
        _build_ended_job(row, outcome.finished_at),
        attempt=row.spent if outcome.kind in ATTEMPT_USING_KINDS else row.spent + 1,
        error_class=None if failure is None else failure.error_class,
        message=None if failure is None else secrets.mask_quotes(failure.message),
    )


def _follow_up(session: Session, ended_jobs: Sequence[EndedJob]) -> None:
    report_to_sentry(session, ended_jobs)
    _enqueue_observer_jobs(session, ended_jobs)


def _enqueue_observer_jobs(session: Session, ended_jobs: Sequence[EndedJob]) -> None:
    pairs = [(job, ended) for ended in ended_jobs for job in session.settings.observers.jobs(ended)]
    if not pairs:
        return
    jobs = [job for job, _ended in pairs]
    insert_simple_jobs(session, jobs)
    session.executor.execute_many(INSERT_CHECKPOINT, [_build_handle_row(*pair) for pair in pairs])
    announce_due_jobs(session, [(job.queue, job.priority) for job in jobs if job.due_at is None])


def _build_handle_row(observer: NewJob, ended: EndedJob) -> dict[str, object]:
    """Return the checkpoint that keeps a job from the purge while its observer may read it."""
    return {
        "job": observer.id,
        "name": handle_key(ended.job_id),
        "value": ended.job_id.hex,
        "version": 1,
        "run": 0,
        "now": ended.finished_at,
    }
