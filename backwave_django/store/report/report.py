"""Reports: each outcome is applied at most once, and only while its lease exists.

The ``fence`` parameter has the conditions that a lease must meet besides existing. A pump's report
has none (``ANY_LEASE``), while the sweep for expired leases demands that the lease is still
expired.

A batch passes through these functions, each of which calls the next:

1. ``record_outcomes`` notes the kinds of failure, and sets aside the repeated outcomes of a lease.
2. ``_record_or_bisect_batch`` halves the batch if the database refuses a value. The culprit goes on
   through ``_record_without_output_tags_log``.
3. ``record_and_update_dependents`` settles the jobs' children afterwards. An atomic job's report
   begins here.
4. ``_record_outcomes_and_follow_ups`` adds what must commit with the outcomes: holds, observers,
   the next call of a Celery retry, the end of waits that are already over, and the cancellation of
   closed owners' jobs.
5. The database's ``apply_outcomes`` writes the jobs and their history, and deletes the leases.
"""

from collections.abc import Sequence
from datetime import datetime, timedelta
from typing import Final
from uuid import UUID

from backwave_django.core.contract import ReportResult
from backwave_django.core.lifecycle.outcomes import (
    Failure,
    Outcome,
    OutcomeKind,
    ReportedOutcome,
    ReportStatus,
)
from backwave_django.core.lifecycle.states import Cause, JobState
from backwave_django.core.strings import make_storable, to_ascii
from backwave_django.logs import SafeLogger
from backwave_django.store.endings.failure_groups import record_failure_groups
from backwave_django.store.endings.follow_ups import follow_up_outcomes, may_need_follow_ups
from backwave_django.store.endings.sentry import REFUSED_OUTPUT_ERROR_CLASS
from backwave_django.store.endings.settle_queue import delete_settle_queue_rows
from backwave_django.store.endings.settling import settle_dependents
from backwave_django.store.endings.waits import update_snoozed_jobs_from_waits
from backwave_django.store.job_locks import lock_job_ids
from backwave_django.store.lease_locks import LOCK_LEASES
from backwave_django.store.report.batches import save_batch_changes
from backwave_django.store.report.closed_jobs import stop_jobs
from backwave_django.store.report.holds import save_holds
from backwave_django.store.report.next_calls import save_next_calls
from backwave_django.store.report.unroutable import (
    decide_unroutable_outcomes,
    wake_pumps_for_unroutable_jobs,
)
from backwave_django.store.sql.faults import database_errors, is_invalid_value_error
from backwave_django.store.sql.manual_edits import repair_edited_jobs_and_retry
from backwave_django.store.sql.rows import ANY_LEASE, LOCKED_LEASE, AppliedOutcome, LeaseConditions
from backwave_django.store.sql.session import Session
from backwave_django.store.sql.statements import Statement

logger = SafeLogger("backwave.store")

_SELECT_OUTCOME_OF_RUN: Final = Statement(
    "SELECT o.id FROM {outcome} o"
    " WHERE o.job_id = %(job)s AND o.run = %(run)s AND o.kind = %(kind)s"
)


def report(session: Session, outcomes: Sequence[Outcome], *, now: datetime) -> ReportResult:
    """Record each outcome whose lease still exists; see ``Store.report``."""
    rows, clock = record_outcomes(session, outcomes, fence=ANY_LEASE, now=now)
    return ReportResult(rows=tuple(rows), clock=clock)


def record_outcomes(
    session: Session, outcomes: Sequence[Outcome], *, fence: LeaseConditions, now: datetime
) -> tuple[list[ReportedOutcome], datetime]:
    """Record outcomes, and isolate any that the database refuses.

    Return the results and the database's time.
    """
    outcomes = decide_unroutable_outcomes(session, outcomes, now=now)
    # This stores only when each kind of failure was seen, and counts nothing. So it does no harm if
    # an outcome then turns out to be stale, or is reported again.
    record_failure_groups(session, outcomes, now=now)
    # A lease that is reported twice ends once: the second outcome is stale. In reverse order, the
    # first outcome is the one that stays in the dictionary.
    first_by_lease = {outcome.lease_id: outcome for outcome in reversed(outcomes)}
    distinct = [outcome for outcome in outcomes if first_by_lease[outcome.lease_id] is outcome]
    rows, clock = _record_or_bisect_batch(session, distinct, fence=fence, now=now)
    wake_pumps_for_unroutable_jobs(session, distinct, now=now)
    if len(distinct) == len(outcomes):
        return rows, clock
    distinct_rows = iter(rows)
    all_rows = []
    for outcome in outcomes:
        if first_by_lease[outcome.lease_id] is outcome:
            all_rows.append(next(distinct_rows))
        else:
            all_rows.append(ReportedOutcome(outcome.lease_id, ReportStatus.STALE))
    return all_rows, clock


@repair_edited_jobs_and_retry
def _record_or_bisect_batch(
    session: Session, outcomes: Sequence[Outcome], *, fence: LeaseConditions, now: datetime
) -> tuple[list[ReportedOutcome], datetime]:
    if not outcomes:
        return [], session.clock()
    try:
        return record_and_update_dependents(session, outcomes, fence=fence, now=now)
    except Exception as error:
        if not is_invalid_value_error(error):
            raise
        problem = " ".join(str(error).split())
    if len(outcomes) == 1:
        # The database's encoding may lack a character, which must not change how the job ends.
        plain = _with_ascii_evidence(outcomes[0])
        if plain != outcomes[0]:
            return _record_or_bisect_batch(session, [plain], fence=fence, now=now)
        return _record_without_output_tags_log(session, outcomes[0], problem, fence=fence, now=now)
    # The database does not say whose value it has refused. Halving the batch finds that outcome,
    # and records all the others unchanged.
    middle = len(outcomes) // 2
    left, _ = _record_or_bisect_batch(session, outcomes[:middle], fence=fence, now=now)
    right, clock = _record_or_bisect_batch(session, outcomes[middle:], fence=fence, now=now)
    return [*left, *right], clock


def _with_ascii_evidence(outcome: Outcome) -> Outcome:
    """Return the outcome with its error message, traceback and log converted to ASCII."""
    failure = outcome.failure
    if failure is not None:
        failure = failure._replace(
            message=to_ascii(failure.message), traceback=to_ascii(failure.traceback)
        )
    return outcome._replace(failure=failure, log=outcome.log and to_ascii(outcome.log))


def record_and_update_dependents(
    session: Session, outcomes: Sequence[Outcome], *, fence: LeaseConditions, now: datetime
) -> tuple[list[ReportedOutcome], datetime]:
    """Record outcomes and update the jobs' children.

    Return the results and the database's time. If the database refuses one value, the whole batch
    fails.
    """
    results, clock = _record_outcomes_and_follow_ups(session, outcomes, fence=fence, now=now)
    settle_dependents_of_results(session, results, now=now)
    return [result.reported for result in results], clock


def _record_outcomes_and_follow_ups(
    session: Session, outcomes: Sequence[Outcome], *, fence: LeaseConditions, now: datetime
) -> tuple[list[AppliedOutcome], datetime]:
    """Record outcomes with their holds, next calls, observers and waits.

    Return the results and the time.
    """
    snoozed = [item.job_id for item in outcomes if item.kind is OutcomeKind.SNOOZED]
    has_follow_ups = (
        snoozed
        or any(
            item.holds
            or item.next_call
            or item.is_owner_closed
            or item.batch_key
            or item.item_record
            for item in outcomes
        )
        or may_need_follow_ups(session, outcomes)
    )
    if not has_follow_ups:
        return session.database.apply_outcomes(session, outcomes, fence=fence, now=now)
    with session.executor.transaction():
        results, clock = session.database.apply_outcomes(session, outcomes, fence=fence, now=now)
        applied = [
            outcome
            for outcome, result in zip(outcomes, results, strict=True)
            if result.reported.verdict is ReportStatus.APPLIED
        ]
        save_holds(session, applied)
        save_batch_changes(session, applied)
        # This must precede ``save_next_calls``, which replaces the payload. The secrets to mask in
        # an observer's event are those of the old one.
        follow_up_outcomes(session, outcomes, results)
        save_next_calls(session, applied, now=now)
        stop_jobs(session, [item.job_id for item in applied if item.is_owner_closed], now=now)
        if snoozed:
            rescheduled = {
                item.job_id for item in results if item.reported.state is JobState.SCHEDULED
            }
            update_snoozed_jobs_from_waits(session, rescheduled.intersection(snoozed), now=now)
    return results, clock


def settle_dependents_of_results(
    session: Session, results: Sequence[AppliedOutcome], *, now: datetime
) -> None:
    """Schedule or cancel the children of the jobs that ``results`` ended, in a new transaction.

    If this fails, the next sweep does it, because the parents are in ``SettleQueue``.
    """
    # For each ended job that others wait for, this has the ID of its row in ``SettleQueue``.
    ended = {result.job_id: result.queued for result in results if result.queued is not None}
    if not ended:
        return
    try:
        with session.executor.transaction():
            delete_settle_queue_rows(session, list(ended.values()))
            settle_dependents(session, list(ended), now=now)
    except database_errors() as error:
        logger.warning("dependents of %d jobs are left to the sweep: %s", len(ended), error)


def _record_without_output_tags_log(
    session: Session, outcome: Outcome, problem: str, *, fence: LeaseConditions, now: datetime
) -> tuple[list[ReportedOutcome], datetime]:
    """Apply an outcome whose values the database refused, without output, tags and log."""
    # A success cannot be recorded without its output, and a retry without its new arguments would
    # run with the old ones. So both are dead-lettered.
    if outcome.state is JobState.SUCCEEDED or outcome.next_call is not None:
        outcome = outcome._replace(
            kind=OutcomeKind.OUTPUT_REFUSED,
            state=JobState.DEAD_LETTERED,
            cause=Cause.OUTPUT_REFUSED,
            due_at=None,
            next_call=None,
            failure=Failure(REFUSED_OUTPUT_ERROR_CLASS, make_storable(problem)),
        )
    failure = outcome.failure and Failure(*map(make_storable, outcome.failure))
    stripped = outcome._replace(output=None, tags=None, log=None, failure=failure)
    record_failure_groups(session, [stripped], now=now)
    return record_and_update_dependents(session, [stripped], fence=fence, now=now)


def report_in_transaction(
    session: Session, outcome: Outcome, *others: Outcome, max_wait: timedelta | None, now: datetime
) -> ReportedOutcome:
    """Record an atomic job's success in its open transaction; see ``Store.report_in_transaction``.

    If the database refuses the output or the tags, this raises. Unlike ``report``, it does not
    record a failure instead, because the job function's writes would be committed with it.
    """
    _lock_leases_and_jobs(session, [outcome, *others], max_wait=max_wait)
    plain = _with_ascii_evidence(outcome)
    if plain != outcome:
        # The database's encoding may lack a character of the log. The savepoint keeps the job's
        # writes in that case.
        try:
            with session.executor.transaction():
                return _record_locked(session, [outcome, *others], now=now)
        except Exception as error:
            if not is_invalid_value_error(error):
                raise
    return _record_locked(session, [plain, *others], now=now)


def _lock_leases_and_jobs(
    session: Session, outcomes: Sequence[Outcome], *, max_wait: timedelta | None
) -> None:
    """Lock the leases in the order of their IDs, as operators do, and each before its job."""
    # The first lock also limits the waits of the statements that follow.
    session.database.lock_lease(session, min(each.lease_id for each in outcomes), max_wait=max_wait)
    if len(outcomes) > 1:
        job_ids = [each.job_id for each in outcomes]
        session.executor.fetch(LOCK_LEASES, {"jobs": job_ids})
        lock_job_ids(session, job_ids, may_wait=True)


def _record_locked(
    session: Session, outcomes: Sequence[Outcome], *, now: datetime
) -> ReportedOutcome:
    """Record outcomes. Return the result of the first that was refused, or else of the first."""
    rows, _clock = record_and_update_dependents(session, outcomes, fence=LOCKED_LEASE, now=now)
    return next((row for row in rows if row.verdict is not ReportStatus.APPLIED), rows[0])


def has_run_succeeded(session: Session, *, job_id: UUID, run: int) -> bool:
    """Return whether a run of a job has succeeded."""
    parameters = {"job": job_id, "run": run, "kind": OutcomeKind.SUCCEEDED.value}
    return bool(session.executor.fetch(_SELECT_OUTCOME_OF_RUN, parameters))
