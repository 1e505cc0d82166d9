"""A claim from start to end, in up to three steps.

1. The fast path leases jobs from the queues and priorities that had some a moment ago.
2. If that is not enough, a search surveys which queues have due jobs, and applies the limits.
3. For job types with ``batch``, the leased jobs are merged into calls of their function.
"""

from collections.abc import Sequence
from datetime import datetime

from msgspec.structs import replace

from backwave_django.core.claim.calls import form_calls
from backwave_django.core.claim.memory import ClaimCache
from backwave_django.core.claim.search import ClaimSearch
from backwave_django.core.contract import ClaimRequest, ClaimResult
from backwave_django.core.housekeeping import Housekeeping
from backwave_django.core.lifecycle.job import LeasedJob
from backwave_django.logs import SafeLogger
from backwave_django.store.claim.calls import SqlCallTables, end_batch_waits
from backwave_django.store.claim.fast_path import FastPathCache, try_postpone_survey
from backwave_django.store.claim.partial_survey import PartialSurveys
from backwave_django.store.claim.tables import SqlClaimTables
from backwave_django.store.hints import announce_due_jobs
from backwave_django.store.sql.faults import database_errors
from backwave_django.store.sql.manual_edits import repair_edited_jobs_and_retry
from backwave_django.store.sql.session import Session
from backwave_django.switch_interval import short_switch_interval

logger = SafeLogger("backwave.store")


@repair_edited_jobs_and_retry
def claim(
    session: Session,
    request: ClaimRequest,
    *,
    now: datetime,
    has_freed_slots: bool = False,
    may_postpone_survey: bool = False,
) -> ClaimResult:
    """Lease due jobs of ``request.queues``; see ``Store.claim``."""
    jobs = session.database.claim_by_fast_path(session, request, now=now)
    return finish_claim(
        session,
        request,
        jobs or [],
        now=now,
        has_freed_slots=has_freed_slots,
        may_postpone_survey=may_postpone_survey,
    )


def finish_claim(
    session: Session,
    request: ClaimRequest,
    jobs: Sequence[LeasedJob],
    *,
    now: datetime,
    has_freed_slots: bool,
    may_postpone_survey: bool = False,
) -> ClaimResult:
    """Return the result of a claim that has leased ``jobs``, after doing steps 2 and 3."""
    result = _search_if_needed(
        session,
        request,
        jobs,
        now=now,
        has_freed_slots=has_freed_slots,
        may_postpone_survey=may_postpone_survey,
    )
    if not request.batch_sizes:
        return result
    # A new job of a batch is due a little later, so that others can join it. If the claim has found
    # nothing else, a pump that ``ends_batch_waits`` makes such jobs due now, and claims again.
    has_only_later_jobs = result.exhausted and result.next_due and not result.jobs
    may_end_waits = request.ends_batch_waits and has_only_later_jobs
    if may_end_waits and end_batch_waits(session, request.queues, now=now):
        return replace(result, exhausted=False, next_due=now)
    return form_calls(SqlCallTables(session, request, now=now), request, result, now=now)


@repair_edited_jobs_and_retry
def _search_if_needed(
    session: Session,
    request: ClaimRequest,
    jobs: Sequence[LeasedJob],
    *,
    now: datetime,
    has_freed_slots: bool,
    may_postpone_survey: bool,
) -> ClaimResult:
    """Return the result of a claim that has leased ``jobs``, after searching for more if needed.

    A full batch is returned immediately, and so are any jobs that were found after a hint, which is
    a wake-up notification. If the pump ``has_freed_slots`` that are reserved for other pumps' jobs,
    it wakes those pumps. A pump ``may_postpone_survey`` if it knows of no new jobs but the
    dependents that its report has made due, and ``jobs`` were leased after that report.
    """
    # A partial survey reads only where the pump expects jobs, so it must hear of each queue and
    # priority that has new ones. ``hinted`` has only the hints that the pump is acting on.
    # ``announced`` also has those that it has left to other pumps, and those of its own retries.
    if request.announced:
        session.get_state(PartialSurveys).note_announcements(session, request, now=now)
    # The result is not ``exhausted``, so the pump knows that more jobs may be due.
    if jobs and (len(jobs) >= request.size or request.hinted):
        return ClaimResult(
            jobs=tuple(jobs), exhausted=False, next_due=now, clock=session.last_clock or now
        )
    if jobs and may_postpone_survey:
        survey_at = try_postpone_survey(session.get_state(FastPathCache), request, now=now)
        if survey_at is not None:
            return ClaimResult(
                jobs=tuple(jobs),
                exhausted=True,
                may_have_overlooked=True,
                next_due=survey_at,
                next_opening=survey_at,
                clock=session.last_clock or now,
            )
    tables = SqlClaimTables(session, request, now=now)
    memory = session.get_state(ClaimCache)
    search = ClaimSearch(tables, memory, request, tuning=session.tuning, now=now)
    try:
        # A search runs many statements. Beside a job that computes, it would wait for the GIL after
        # each of them, while slots are idle and its keys are locked.
        with short_switch_interval:
            result = search.run(jobs)
    except database_errors() as error:
        memory.queues.clear()  # The cache may count starts that were rolled back.
        if not (jobs or tables.committed):
            raise
        # These jobs are leased, so their pump must receive them. Otherwise they idle until it
        # recovers them.
        logger.warning("a claim was cut short: %s", error)
        clock = session.last_clock or now
        return search.build_partial_result([*jobs, *tables.committed], clock=clock)
    if has_freed_slots:
        # A subqueue has the stored priority, which is negated.
        levels = [
            (subqueue.queue, -subqueue.priority) for subqueue in search.subqueues_with_freed_slots()
        ]
        announce_due_jobs(session, levels)
    if tables.is_moving_paused_jobs:
        # More jobs of paused types have to be postponed, or those of resumed types brought back, so
        # another claim must follow; see ``parking``.
        result = replace(result, next_due=now, needs_housekeeping=True, awaits_operator=False)
        if request.housekeeping is Housekeeping.FULL:
            # This pump is not busy starting jobs, so it may go on at once. A busy pump rests
            # between batches instead; see ``core.housekeeping``.
            result = replace(result, exhausted=False)
    return replace(result, housekeeping_took=tables.housekeeping.took)
