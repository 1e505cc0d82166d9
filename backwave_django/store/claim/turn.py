"""A pump's round trip: report outcomes and claim the next jobs at one commit."""

from collections.abc import Sequence
from datetime import datetime

from backwave_django.core.contract import ClaimAnswer, ClaimRequest, ReportAnswer, TurnFailed
from backwave_django.core.lifecycle.job import LeasedJob
from backwave_django.core.lifecycle.outcomes import Outcome, OutcomeKind
from backwave_django.store.claim.claim import claim, complete
from backwave_django.store.report.failing import remember_failures
from backwave_django.store.report.observers import is_watched
from backwave_django.store.report.report import report, settle_applied
from backwave_django.store.sql.edits import repair_and_retry
from backwave_django.store.sql.faults import database_errors, is_refused_data, translate_error
from backwave_django.store.sql.session import Session


def turn(
    session: Session, outcomes: Sequence[Outcome], request: ClaimRequest, *, now: datetime
) -> tuple[ReportAnswer, ClaimAnswer]:
    """Record ``outcomes``, then claim jobs, and return both results; see ``Store.turn``."""
    combined = _try_report_and_claim_together(session, outcomes, request, now=now)
    reported, jobs = combined or (report(session, outcomes, now=now), None)
    try:
        if jobs is None:
            return reported, claim(session, request, now=now, has_freed_slots=True)
        return reported, complete(session, request, jobs, now=now, has_freed_slots=True)
    except database_errors() as error:
        raise TurnFailed(reported, translate_error(error)) from error


@repair_and_retry
def _try_report_and_claim_together(
    session: Session, outcomes: Sequence[Outcome], request: ClaimRequest, *, now: datetime
) -> tuple[ReportAnswer, list[LeasedJob]] | None:
    """Record outcomes and claim in one transaction, or return ``None`` if that is impossible."""
    has_unique_leases = len({outcome.lease_id for outcome in outcomes}) == len(outcomes)
    # Unroutable and snoozed jobs, and holds, need statements of their own.
    are_simple = all(
        not (candidate.unroutable or candidate.holds or candidate.kind is OutcomeKind.SNOOZED)
        for candidate in outcomes
    )
    if not (outcomes and has_unique_leases and are_simple) or is_watched(session, outcomes):
        return None
    remember_failures(session, outcomes, now=now)
    try:
        combined = session.database.turn(session, outcomes, request, now=now)
    except Exception as error:
        if not is_refused_data(error):
            raise
        return None
    if combined is None:
        return None
    results, jobs = combined
    rows = tuple(result.reported for result in results)
    reported = ReportAnswer(rows=rows, clock=session.last_clock or now)
    settle_applied(session, results, now=now)
    return reported, jobs
