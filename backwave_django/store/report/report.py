"""Reports: each outcome is applied at most once, and only while its lease exists."""

from collections.abc import Sequence
from datetime import datetime, timedelta
from typing import Final
from uuid import UUID

from backwave_django.core.contract import ReportAnswer
from backwave_django.core.lifecycle.outcomes import Failure, Outcome, OutcomeKind, Reported, Verdict
from backwave_django.core.lifecycle.states import Cause, JobState
from backwave_django.core.texts import make_storable
from backwave_django.logs import SafeLogger
from backwave_django.store.report.dependents import leave_queue, settle_dependents
from backwave_django.store.report.failing import remember_failures
from backwave_django.store.report.observers import is_watched, observe_applied
from backwave_django.store.report.sentry import REFUSED
from backwave_django.store.report.unroutable import notify_other_pumps, resolve_unroutable
from backwave_django.store.report.waits import resume_or_await
from backwave_django.store.sql.edits import repair_and_retry
from backwave_django.store.sql.faults import database_errors, is_refused_data
from backwave_django.store.sql.rows import ANY_LEASE, Applied, Fence
from backwave_django.store.sql.session import Session
from backwave_django.store.sql.statements import Statement

logger = SafeLogger("backwave.store")

_RECORDED: Final = Statement(
    "SELECT o.id FROM {outcome} o"
    " WHERE o.job_id = %(job)s AND o.run = %(run)s AND o.kind = %(kind)s"
)
_HOLD: Final = Statement(
    """
INSERT INTO {hold} ({name:key}, job_id, until) VALUES (%(key)s, %(job)s, %(until)s)
{or_update:key}
  job_id = CASE WHEN {new:until} > {hold}.until THEN {new:job_id} ELSE {hold}.job_id END,
  until = CASE WHEN {new:until} > {hold}.until THEN {new:until} ELSE {hold}.until END
"""
)


def report(session: Session, outcomes: Sequence[Outcome], *, now: datetime) -> ReportAnswer:
    """Record each outcome whose lease still exists; see ``Store.report``."""
    rows, clock = apply(session, outcomes, fence=ANY_LEASE, now=now)
    return ReportAnswer(rows=tuple(rows), clock=clock)


def apply(
    session: Session, outcomes: Sequence[Outcome], *, fence: Fence, now: datetime
) -> tuple[list[Reported], datetime]:
    """Record outcomes, isolating any that the database refuses. Return results and its time."""
    outcomes = resolve_unroutable(session, outcomes, now=now)
    remember_failures(session, outcomes, now=now)
    first = {outcome.lease_id: outcome for outcome in reversed(outcomes)}
    # A lease that is reported twice ends once: the second outcome is stale.
    kept = [outcome for outcome in outcomes if first[outcome.lease_id] is outcome]
    rows, clock = _apply_or_split(session, kept, fence=fence, now=now)
    notify_other_pumps(session, kept, now=now)
    if len(kept) == len(outcomes):
        return rows, clock
    answers = iter(rows)
    return [
        next(answers)
        if first[outcome.lease_id] is outcome
        else Reported(outcome.lease_id, Verdict.STALE)
        for outcome in outcomes
    ], clock


@repair_and_retry
def _apply_or_split(
    session: Session, outcomes: Sequence[Outcome], *, fence: Fence, now: datetime
) -> tuple[list[Reported], datetime]:
    if not outcomes:
        return [], session.clock()
    try:
        return apply_and_settle(session, outcomes, fence=fence, now=now)
    except Exception as error:
        if not is_refused_data(error):
            raise
        problem = " ".join(str(error).split())
    if len(outcomes) == 1:
        return _apply_refused(session, outcomes[0], problem, fence=fence, now=now)
    middle = len(outcomes) // 2
    left, _ = _apply_or_split(session, outcomes[:middle], fence=fence, now=now)
    right, clock = _apply_or_split(session, outcomes[middle:], fence=fence, now=now)
    return [*left, *right], clock


def apply_and_settle(
    session: Session, outcomes: Sequence[Outcome], *, fence: Fence, now: datetime
) -> tuple[list[Reported], datetime]:
    """Record outcomes and update the jobs' children. Return the results and the database's time.

    If the database refuses one value, the whole batch fails.
    """
    answers, clock = _apply_and_observe(session, outcomes, fence=fence, now=now)
    settle_applied(session, answers, now=now)
    return [answer.reported for answer in answers], clock


def _apply_and_observe(
    session: Session, outcomes: Sequence[Outcome], *, fence: Fence, now: datetime
) -> tuple[list[Applied], datetime]:
    """Record outcomes with their holds, observers and waits. Return the results and the time."""
    snoozed = [one.job_id for one in outcomes if one.kind is OutcomeKind.SNOOZED]
    if not (snoozed or any(one.holds for one in outcomes) or is_watched(session, outcomes)):
        return session.database.apply(session, outcomes, fence=fence, now=now)
    with session.executor.transaction():
        answers, clock = session.database.apply(session, outcomes, fence=fence, now=now)
        _write_holds(session, outcomes, answers)
        observe_applied(session, outcomes, answers, now=now)
        if snoozed:
            back = {one.job_id for one in answers if one.reported.state is JobState.SCHEDULED}
            resume_or_await(session, back.intersection(snoozed), now=now)
    return answers, clock


def settle_applied(session: Session, answers: Sequence[Applied], *, now: datetime) -> None:
    """Schedule or cancel the children of the jobs that ``answers`` ended, in a new transaction.

    If this fails, the next sweep does it, because the parents are in ``SettleQueue``.
    """
    ended = {answer.job_id: answer.queued for answer in answers if answer.queued is not None}
    if not ended:
        return
    try:
        with session.executor.transaction():
            leave_queue(session, list(ended.values()))
            settle_dependents(session, list(ended), now=now)
    except database_errors() as error:
        logger.warning("dependents of %d jobs are left to the sweep: %s", len(ended), error)


def _apply_refused(
    session: Session, outcome: Outcome, problem: str, *, fence: Fence, now: datetime
) -> tuple[list[Reported], datetime]:
    """Apply an outcome whose values the database refused, without output, tags and log."""
    if outcome.state is JobState.SUCCEEDED:
        outcome = outcome._replace(
            kind=OutcomeKind.OUTPUT_REFUSED,
            state=JobState.DEAD_LETTERED,
            cause=Cause.OUTPUT_REFUSED,
            failure=Failure(REFUSED, make_storable(problem)),
        )
    failure = outcome.failure and Failure(*map(make_storable, outcome.failure))
    bare = outcome._replace(output=None, tags=None, log=None, failure=failure)
    remember_failures(session, [bare], now=now)
    return apply_and_settle(session, [bare], fence=fence, now=now)


def report_inside(
    session: Session, outcome: Outcome, *, max_wait: timedelta | None, now: datetime
) -> Reported:
    """Record an atomic job's success in its open transaction; see ``Store.report_inside``.

    If the database refuses a value, this raises. Unlike ``report``, it does not record a failure
    instead, because the job function's writes would be committed with that failure.
    """
    session.database.lock_lease(session, outcome.lease_id, max_wait=max_wait)
    (row,), _clock = apply_and_settle(session, [outcome], fence=ANY_LEASE, now=now)
    return row


def is_recorded(session: Session, *, job_id: UUID, run: int) -> bool:
    """Return whether a run of a job has succeeded."""
    parameters = {"job": job_id, "run": run, "kind": OutcomeKind.SUCCEEDED.value}
    return bool(session.executor.fetch(_RECORDED, parameters))


def _write_holds(session: Session, outcomes: Sequence[Outcome], answers: Sequence[Applied]) -> None:
    """Store the holds that recorded outcomes request, in key order, which avoids deadlocks."""
    holds = sorted(
        (key, outcome.finished_at + delay, outcome.job_id)
        for outcome, answer in zip(outcomes, answers, strict=True)
        if answer.reported.verdict is Verdict.APPLIED
        for key, delay in outcome.holds
    )
    for key, until, job_id in holds:
        session.executor.execute(_HOLD, {"key": key, "until": until, "job": job_id})
