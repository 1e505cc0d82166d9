"""Tells Sentry what only the store knows, once the transaction has committed.

Pumps report the failures of attempts. But no attempt sees a job end because its pump has died, its
deadline has passed, no pump can run it, or the database refuses its output.

The check-in of a scheduled run opens when its job is inserted, and closes when the job ends. Each
of these commits exactly once, whereas a job may have any number of attempts, or none.
"""

from collections.abc import Iterable
from datetime import datetime
from functools import partial
from typing import Final, NamedTuple

from backwave_django import telemetry
from backwave_django.conf import get_config
from backwave_django.core.lifecycle.job import NewJob
from backwave_django.core.lifecycle.observers import EndedJob
from backwave_django.core.lifecycle.outcomes import Outcome
from backwave_django.core.lifecycle.states import REQUEUEABLE_STATES, Cause, JobState
from backwave_django.store.sql.session import Session
from backwave_django.store.sql.statements import Statement
lazy from backwave_django.sentry import check_ins, events
lazy from backwave_django.sentry.check_ins import open_check_in

#: The error class of a job whose output the database has refused.
REFUSED_OUTPUT_ERROR_CLASS: Final = "backwave_django.RefusedByDatabase"
_REPORTED_STATES: Final = frozenset({JobState.DEAD_LETTERED, JobState.QUARANTINED})
_REPORTED_CAUSES: Final = frozenset(
    {Cause.LAPSED, Cause.INTERRUPTED, Cause.EXPIRED, Cause.UNROUTABLE}
)


class _FinalOutcome(NamedTuple):
    run: int | None
    finished_at: datetime


_SELECT_FINAL_OUTCOMES: Final = Statement(
    "SELECT o.run, o.finished_at FROM {outcome} o WHERE o.job_id = %(job)s AND o.cause IS NOT NULL",
    _FinalOutcome,
)


def _sends_check_ins() -> bool:
    return telemetry.reports_to_sentry() and get_config().sentry.monitor_schedules


def states_reported_to_sentry(outcomes: Iterable[Outcome] = ()) -> frozenset[JobState]:
    """Return the states whose jobs ``report_to_sentry`` needs to see: none without Sentry.

    Success is one of them only if ``outcomes`` has that of a scheduled run, so that other jobs
    keep their fast path.
    """
    if not telemetry.reports_to_sentry():
        return frozenset()
    if not get_config().sentry.monitor_schedules:
        return _REPORTED_STATES
    if any(outcome.completes_scheduled_run for outcome in outcomes):
        return REQUEUEABLE_STATES | {JobState.SUCCEEDED}
    return REQUEUEABLE_STATES


def open_check_ins(session: Session, jobs: Iterable[NewJob]) -> None:
    """Open a check-in for each of these new jobs that is a scheduled run."""
    if _sends_check_ins():
        for job in jobs:
            session.executor.on_commit(partial(open_check_in, job))


def report_to_sentry(session: Session, ended_jobs: Iterable[EndedJob]) -> None:
    """Close the check-ins of these jobs, and report the failures that no attempt reports."""
    if not telemetry.reports_to_sentry():
        return
    for ended in ended_jobs:
        if ended.state in _REPORTED_STATES and (
            ended.cause in _REPORTED_CAUSES or ended.error_class == REFUSED_OUTPUT_ERROR_CLASS
        ):
            session.executor.on_commit(partial(events.report_failure_outside_attempt, ended))
        is_tick = ended.schedule and ended.scheduled_for  # The job of a row has only the time.
        if is_tick and _sends_check_ins() and not _has_ended_before(session, ended):
            session.executor.on_commit(partial(check_ins.close_check_in, ended))


def _has_ended_before(session: Session, job: EndedJob) -> bool:
    """Return whether the job was requeued after an earlier end, which has closed its check-in."""
    return any(
        # A job that has ended without a lease has no ``run``, so the times are compared instead.
        outcome.finished_at < job.finished_at if job.run is None else outcome.run != job.run
        for outcome in session.executor.fetch(_SELECT_FINAL_OUTCOMES, {"job": job.job_id})
    )
