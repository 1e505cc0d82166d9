"""Locks on the leases of running jobs, and the request that those jobs stop."""

from collections.abc import Sequence
from typing import Final, NamedTuple
from uuid import UUID

from backwave_django.store.sql.session import Session
from backwave_django.store.sql.statements import Statement
from backwave_django.store.sql.steps import chain_statements, lock_by_ids_sql


class LockedLease(NamedTuple):
    """A lease that this transaction has locked."""

    id: UUID
    job_id: UUID


_SELECT_LEASES_SQL: Final = (
    "SELECT l.id, l.job_id FROM {lease} l WHERE l.job_id {any:jobs} ORDER BY l.id"
)


def _build_lease_lock(lock_mode: str) -> Statement[LockedLease]:
    """Return a statement that locks the leases of ``jobs``, with the placeholder ``lock_mode``."""
    return Statement(
        f"{_SELECT_LEASES_SQL} {{{lock_mode}:l}}",
        LockedLease,
        stepwise=chain_statements(
            _SELECT_LEASES_SQL,
            lock_by_ids_sql("lease", lock_mode=lock_mode, columns=", t.job_id"),
            rows=LockedLease,
        ),
    )


LOCK_LEASES: Final = _build_lease_lock("lock")
TRY_LOCK_LEASES: Final = _build_lease_lock("skip_locked")
_SET_CANCEL_REQUESTED: Final = Statement(
    "UPDATE {lease}{index:PRIMARY} SET cancel_requested = {true} WHERE id {any:leases}"
)


def request_cancel(session: Session, lease_ids: Sequence[UUID]) -> None:
    """Ask the jobs that run under these locked leases to stop."""
    session.executor.execute(_SET_CANCEL_REQUESTED, {"leases": list(lease_ids)})
