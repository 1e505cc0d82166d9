"""The end of an atomic job: its outcome, in the transaction that holds its writes."""

from __future__ import annotations

from datetime import datetime, timedelta
from typing import Final
from uuid import UUID

from backwave_django.core.lifecycle.outcomes import Outcome, OutcomeKind, Reported
from backwave_django.store.report.report import apply_and_settle
from backwave_django.store.sql.rows import ANY_LEASE
from backwave_django.store.sql.session import Session
from backwave_django.store.sql.statements import Statement

_RECORDED: Final = Statement(
    "SELECT o.id FROM {outcome} o"
    " WHERE o.job_id = %(job)s AND o.run = %(run)s AND o.kind = %(kind)s"
)


def report_inside(
    session: Session, outcome: Outcome, *, max_wait: timedelta | None, now: datetime
) -> Reported:
    """Apply a success in the open transaction; see ``Store.report_inside``.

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
