"""A pump's round trip: report outcomes, and claim the next jobs.

On PostgreSQL, both share one commit if the outcomes are simple and the claim can take its fast
path. Otherwise the report comes first. If it makes jobs due, other pumps are told only after this
pump has claimed what it can.
"""

from collections.abc import Sequence
from datetime import datetime

from msgspec.structs import replace

from backwave_django.core.contract import (
    ClaimFailedAfterReport,
    ClaimRequest,
    ClaimResult,
    ReportResult,
)
from backwave_django.core.lifecycle.job import LeasedJob
from backwave_django.core.lifecycle.outcomes import Outcome, OutcomeKind
from backwave_django.store.claim.claim import claim, finish_claim
from backwave_django.store.claim.fast_path import FastPathCache
from backwave_django.store.endings.failure_groups import record_failure_groups
from backwave_django.store.endings.follow_ups import may_need_follow_ups
from backwave_django.store.hints import postpone_due_hints
from backwave_django.store.report.report import report, settle_dependents_of_results
from backwave_django.store.sql.faults import (
    database_errors,
    is_invalid_value_error,
    translate_error,
)
from backwave_django.store.sql.manual_edits import repair_edited_jobs_and_retry
from backwave_django.store.sql.session import Session


def report_and_claim(
    session: Session, outcomes: Sequence[Outcome], request: ClaimRequest, *, now: datetime
) -> tuple[ReportResult, ClaimResult]:
    """Record ``outcomes``, and then claim jobs; see ``Store.report_and_claim``."""
    if request.batch_sizes and any(outcome.batch_key for outcome in outcomes):
        # The jobs of a failed batch may return to their old places in the queue. The fast path
        # reads on from the last job that it has claimed, and would miss them.
        session.get_state(FastPathCache).forget_positions()
    with postpone_due_hints(session) as now_due:
        combined = _try_report_and_claim_together(session, outcomes, request, now=now)
        # ``jobs`` is ``None`` if the two could not be combined, so that the claim is still to come.
        reported, jobs = combined or (report(session, outcomes, now=now), None)
        # The report may have made jobs due, such as the next link of a chain. ``now_due`` counts
        # them by level. If the pump knows of no other new jobs, its claim may skip the survey.
        own_levels = [(queue, priority) for queue, priority in now_due if queue in request.queues]
        expects_only_dependents = bool(own_levels) and not request.announced
        if own_levels:  # Make both the survey and the fast path look there.
            request = replace(request, announced=(*request.announced, *own_levels))
            # The cache has the stored priority, which is negated.
            stored_levels = [(queue, -priority) for queue, priority in own_levels]
            session.get_state(FastPathCache).record_claim_start(stored_levels)
        try:
            if jobs is None:
                claimed = claim(
                    session,
                    request,
                    now=now,
                    has_freed_slots=True,
                    may_postpone_survey=expects_only_dependents,
                )
            else:
                claimed = finish_claim(session, request, jobs, now=now, has_freed_slots=True)
        except database_errors() as error:
            # The outcomes are recorded by now, so the pump must still get that result.
            raise ClaimFailedAfterReport(reported, translate_error(error)) from error
        # Don't wake other pumps for the jobs that we have claimed ourselves. But a claim that is
        # not exhausted may have taken older jobs, and left the new ones.
        if own_levels and claimed.exhausted:
            now_due.subtract((job.queue, -job.priority) for job in claimed.jobs)
        return reported, claimed


@repair_edited_jobs_and_retry
def _try_report_and_claim_together(
    session: Session, outcomes: Sequence[Outcome], request: ClaimRequest, *, now: datetime
) -> tuple[ReportResult, list[LeasedJob]] | None:
    """Record outcomes and claim in one transaction, or return ``None`` if that is impossible."""
    # If a batch has two outcomes for one lease, only ``report`` can tell that the second is stale.
    has_unique_leases = len({outcome.lease_id for outcome in outcomes}) == len(outcomes)
    # Each of the outcomes that are excluded here needs further statements.
    are_simple = all(
        not (candidate.unroutable or candidate.holds or candidate.next_call or candidate.batch_key)
        and not (candidate.is_owner_closed or candidate.item_record)
        and candidate.kind is not OutcomeKind.SNOOZED
        for candidate in outcomes
    )
    if not (outcomes and has_unique_leases and are_simple):
        return None
    if may_need_follow_ups(session, outcomes):
        return None
    # If this function gives up below, ``report`` does this again. That is harmless, because a
    # failure group stores when it was seen, and not how often.
    record_failure_groups(session, outcomes, now=now)
    try:
        combined = session.database.report_and_claim(session, outcomes, request, now=now)
    except Exception as error:
        if not is_invalid_value_error(error):
            raise
        # ``report`` splits the batch to find the refused value, and records its outcome without it.
        return None
    if combined is None:
        return None
    results, jobs = combined
    rows = tuple(result.reported for result in results)
    reported = ReportResult(rows=rows, clock=session.last_clock or now)
    # This only logs database errors, so it cannot keep the leased jobs from reaching the pump.
    settle_dependents_of_results(session, results, now=now)
    return reported, jobs
