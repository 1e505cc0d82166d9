"""Reports: outcomes apply under the fence of their lease, each at most once."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from backwave_django.core.contract import ReportAnswer
from backwave_django.core.outcomes import Failure, Outcome, OutcomeKind, Reported, Verdict
from backwave_django.core.states import Cause, JobState
from backwave_django.core.texts import cleaned
from backwave_django.logs import SafeLogger
from backwave_django.store.database.faults import database_errors, is_refused_data
from backwave_django.store.edits import repairing
from backwave_django.store.report.applied import ANY_LEASE, Fence
from backwave_django.store.report.dependents import leave_queue, settle_dependents
from backwave_django.store.report.failing import remember_failures
from backwave_django.store.report.hand_backs import judged, tell_others
from backwave_django.store.report.observers import is_watched, observe_applied

if TYPE_CHECKING:
    from collections.abc import Sequence
    from datetime import datetime

    from backwave_django.store.database.session import Session
    from backwave_django.store.report.applied import Applied

logger = SafeLogger("backwave.store")

_REFUSED: Final = "backwave_django.RefusedByDatabase"


def report(session: Session, outcomes: Sequence[Outcome], *, now: datetime) -> ReportAnswer:
    """Apply each outcome whose lease still exists; see ``Store.report``."""
    rows, clock = apply(session, outcomes, fence=ANY_LEASE, now=now)
    return ReportAnswer(rows=tuple(rows), clock=clock)


def apply(
    session: Session, outcomes: Sequence[Outcome], *, fence: Fence, now: datetime
) -> tuple[list[Reported], datetime]:
    """Apply outcomes in one transaction; rows refused as data are isolated in further ones."""
    outcomes = judged(session, outcomes, now=now)
    remember_failures(session, outcomes, now=now)
    first = {outcome.lease_id: outcome for outcome in reversed(outcomes)}
    # A lease that is reported twice ends once: what comes second is stale.
    kept = [outcome for outcome in outcomes if first[outcome.lease_id] is outcome]
    rows, clock = _apply_or_split(session, kept, fence=fence, now=now)
    tell_others(session, kept, now=now)
    if len(kept) == len(outcomes):
        return rows, clock
    answers = iter(rows)
    return [
        next(answers)
        if first[outcome.lease_id] is outcome
        else Reported(outcome.lease_id, Verdict.STALE)
        for outcome in outcomes
    ], clock


@repairing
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
    """Apply outcomes with all that follows from them; one that is refused as data fails all."""
    answers, clock = _apply_and_observe(session, outcomes, fence=fence, now=now)
    settle_applied(session, answers, now=now)
    return [answer.reported for answer in answers], clock


def _apply_and_observe(
    session: Session, outcomes: Sequence[Outcome], *, fence: Fence, now: datetime
) -> tuple[list[Applied], datetime]:
    """Apply outcomes; the jobs of their observers come at the same commit, or neither does."""
    if not is_watched(session, outcomes):
        return session.database.apply(session, outcomes, fence=fence, now=now)
    with session.executor.transaction():
        answers, clock = session.database.apply(session, outcomes, fence=fence, now=now)
        observe_applied(session, outcomes, answers, now=now)
    return answers, clock


def settle_applied(session: Session, answers: Sequence[Applied], *, now: datetime) -> None:
    """Settle what waits for jobs that ended, in a transaction that follows their own.

    What fails here is left to the sweep: the parents are in the settle queue.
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
    """Apply what is left of an outcome when the database refuses a value in it."""
    if outcome.state is JobState.SUCCEEDED:
        milder = outcome._replace(
            kind=OutcomeKind.OUTPUT_REFUSED,
            state=JobState.DEAD_LETTERED,
            cause=Cause.OUTPUT_REFUSED,
            failure=Failure(_REFUSED, cleaned(problem)),
        )
    else:
        milder = outcome
    bare = milder._replace(output=None, tags=None, log=None, failure=_clean_failure(milder.failure))
    remember_failures(session, [bare], now=now)
    return apply_and_settle(session, [bare], fence=fence, now=now)


def _clean_failure(failure: Failure | None) -> Failure | None:
    return None if failure is None else Failure(*map(cleaned, failure))
