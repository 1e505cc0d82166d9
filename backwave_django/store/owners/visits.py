"""One step of the visit to a closed owner, in a transaction of its own.

Closing an owner only writes a row. Pumps then visit the owner in their sweeps, to stop its jobs
and, once an erasure is due, delete them. A visit passes through the stages below, and each *step*
handles one page of rows. The owner's row has the position, so any pump can take the next step.
"""

from collections.abc import Mapping
from datetime import datetime
from typing import Final, Protocol

from django.db import IntegrityError, connections
from msgspec.structs import replace

from backwave_django.core.contract import SweepResult
from backwave_django.core.lifecycle import owners
from backwave_django.core.lifecycle.owners import ClosedOwner, VisitStage
from backwave_django.store.closed_owners import try_lock_due_owner, update_owner
from backwave_django.store.maintenance.due import PendingSweepsCache
from backwave_django.store.maintenance.settle import settle
from backwave_django.store.owners import erasing, stopping
from backwave_django.store.sql.faults import database_errors, is_foreign_key_violation
from backwave_django.store.sql.session import Session
from backwave_django.store.sql.write_lock import yield_to_other_writers


class _PageHandler(Protocol):
    def __call__(
        self, session: Session, owner: ClosedOwner, *, now: datetime
    ) -> ClosedOwner | None: ...


_HANDLER_BY_STAGE: Final[Mapping[VisitStage, _PageHandler]] = {
    VisitStage.STOP_JOBS: stopping.stop_page_of_jobs,
    VisitStage.CHECK_JOBS: erasing.check_page_of_jobs,
    VisitStage.DELETE_JOBS: erasing.delete_page_of_jobs,
    VisitStage.DELETE_REST: erasing.delete_page_of_other_rows,
}


def settle_and_visit(session: Session, *, limit: int, now: datetime) -> SweepResult:
    """Settle jobs, and then take a step of a visit if one is due; see ``Store.settle``."""
    settled = settle(session, limit=limit, now=now)
    visit_at = read_next_visit_time(session)
    if visit_at is None or visit_at > now or not visit_due_owner(session, now=now):
        return settled
    yield_to_other_writers(session)
    return replace(settled, count=settled.count + 1, full=True)


def read_next_visit_time(session: Session) -> datetime | None:
    """Return when the next visit is due, as of the session's last sweep. This runs no statement."""
    pending = session.get_state(PendingSweepsCache).pending
    return pending and pending.first_visit


def visit_due_owner(session: Session, *, now: datetime) -> bool:
    """Take the next step for the owner that has waited longest. Return whether there was one."""
    batch = session.get_state(erasing.DeletionBatch)
    batch.tried = []
    try:
        with session.executor.transaction():
            owner = try_lock_due_owner(session, now=now)
            if owner is None:
                return False
            update_owner(session, _take_step(session, owner, now=now))
            # The transaction of a test never commits, so it would never check its foreign keys.
            if session.executor.is_shared_with_caller and batch.tried:
                connections[session.executor.using].check_constraints()
    except database_errors() as error:
        is_refusal = isinstance(error, IntegrityError) or is_foreign_key_violation(error)
        if not (is_refusal and batch.tried):
            raise
        batch.record_refusal()
    return True


def _take_step(session: Session, owner: ClosedOwner, *, now: datetime) -> ClosedOwner:
    """Handle one page of rows, and return the owner's new row.

    Most visits find nothing, so stages without rows are passed in the same step.
    """
    while owner.visit_at <= now:
        if after_page := _HANDLER_BY_STAGE[owner.stage](session, owner, now=now):
            return after_page
        if owner.stage is not VisitStage.CHECK_JOBS and owner.is_erasure_due(now=now):
            owner = stopping.note_unfinished_job(session, owner, now=now)
        owner = owners.finish_stage(owner, now=now)
    return owner
