"""Cancels jobs and keeps their lines intact, for a superseding enqueue or for an operator.

An enqueue *supersedes* the unfinished jobs with its unique key if it has
``if_duplicate="supersede"``.
"""

from collections.abc import Iterable, Sequence
from datetime import datetime
from typing import Final
from uuid import UUID

from backwave_django.core.lifecycle.states import CANCELLABLE_STATES, Cause, JobState
from backwave_django.store.endings.finish import Ending
from backwave_django.store.endings.settling import cancel_jobs, end_jobs
from backwave_django.store.hints import announce_cancel_request
from backwave_django.store.job_locks import LockedJob, lock_jobs
from backwave_django.store.lease_locks import (
    LOCK_LEASES,
    TRY_LOCK_LEASES,
    LockedLease,
    request_cancel,
)
from backwave_django.store.line_gaps import PredecessorsBusy
from backwave_django.store.sql.session import Session
from backwave_django.store.sql.statements import Statement

_SELECT_CANCEL_REQUEST: Final = Statement(
    "SELECT l.id FROM {lease} l WHERE l.id = %(lease)s AND l.cancel_requested"
)


class _LockOutOfOrder(Exception):
    """Another transaction has a row that should have been locked earlier: try again."""


def is_cancel_requested(session: Session, lease_id: UUID) -> bool:
    """Return whether the job that runs under this lease was asked to stop."""
    return bool(session.executor.fetch(_SELECT_CANCEL_REQUEST, {"lease": lease_id}))


def lock_leases(session: Session, job_ids: Sequence[UUID]) -> None:
    """Lock the leases of those jobs that are running."""
    if job_ids:
        session.executor.fetch(LOCK_LEASES, {"jobs": list(job_ids)})


def cancel_and_settle(
    session: Session, job_ids: Iterable[UUID], *, cause: Cause = Cause.OPERATOR, now: datetime
) -> tuple[dict[UUID, LockedJob], set[UUID]]:
    """Cancel waiting jobs, update their dependents, and ask running jobs to stop.

    Return the rows that were locked, as they were before, and the IDs of the running jobs.
    """
    ids = list(job_ids)
    ahead = set[UUID]()  # A try that fails adds to this for the next one.
    before, requested = session.run_transaction_with_retries(
        lambda last_try: _try_cancel_jobs(
            session, ids, ahead, cause=cause, now=now, last_try=last_try
        ),
        retry_on=_LockOutOfOrder,
    )
    if requested:
        announce_cancel_request(session)
    return before, requested


def _try_cancel_jobs(
    session: Session,
    job_ids: Sequence[UUID],
    ahead: set[UUID],
    *,
    cause: Cause,
    now: datetime,
    last_try: bool,
) -> tuple[dict[UUID, LockedJob], set[UUID]]:
    """Make one try at ``cancel_and_settle``, and return the same values.

    To avoid deadlocks, all transactions lock leases before jobs, and jobs in the order of their
    IDs. If this one finds that it would have to wait for a row out of that order, it raises
    ``_LockOutOfOrder``, so that it is rolled back and tried again. The last try never does.

    ``ahead`` has the jobs that earlier tries could not lock, and that are ahead of ours in a line.
    """
    requested = _request_cancel_of_running_jobs(session, job_ids, LOCK_LEASES)

    not_running = set(job_ids) - requested
    rows = lock_jobs(session, not_running | ahead)
    locked = {job_id: job for job_id, job in rows.items() if job_id in not_running}

    # A pump may have claimed some of these between the two steps above. We hold jobs by now, so we
    # must not wait for their new leases.
    claimed = {job.id for job in locked.values() if job.state is JobState.LEASED}
    requested |= _request_cancel_of_running_jobs(session, sorted(claimed), TRY_LOCK_LEASES)
    has_missed_a_lease = not claimed.issubset(requested)
    if has_missed_a_lease and not last_try:
        raise _LockOutOfOrder

    waiting = [job.id for job in locked.values() if job.state in CANCELLABLE_STATES]
    may_be_in_line = any(
        job.state is JobState.AWAITING and job.unique_key for job in locked.values()
    )
    if not may_be_in_line:
        end_jobs(session, dict.fromkeys(waiting, Ending.cancellation(cause)), now=now)
        return locked, requested

    # The job behind a cancelled one must go on waiting for the job ahead, which takes a lock on
    # that job too. If somebody else has it, the next try locks it together with ours.
    try:
        cancel_jobs(session, waiting, cause=cause, now=now, may_wait=last_try)
    except PredecessorsBusy as busy:
        ahead.update(busy.job_ids)
        raise _LockOutOfOrder from None
    return locked, requested


def _request_cancel_of_running_jobs(
    session: Session, job_ids: Sequence[UUID], lock_statement: Statement[LockedLease]
) -> set[UUID]:
    """Ask the jobs whose leases ``lock_statement`` can lock to stop, and return their IDs."""
    if not job_ids:
        return set()
    locked = session.executor.fetch(lock_statement, {"jobs": list(job_ids)})
    if locked:
        request_cancel(session, [lease.id for lease in locked])
    return {lease.job_id for lease in locked}
