"""Purges the rate buckets, holds and reservations that no longer affect any job."""

from datetime import datetime
from typing import Final

from backwave_django.core.bounds import HOLD_AND_RESERVATION_RETENTION, PURGE_BATCH, PURGE_INTERVAL
from backwave_django.store.sql.session import Session
from backwave_django.store.sql.statements import Statement

_DELETE_FULL_BUCKETS: Final = Statement(
    "DELETE FROM {bucket} WHERE full_at < %(horizon)s AND key IN ("
    "SELECT b.key FROM {bucket} b WHERE b.full_at < %(horizon)s LIMIT %(most)s)",
    stepwise="DELETE FROM {bucket} WHERE full_at < %(horizon)s LIMIT %(most)s",
)
_DELETE_ENDED_HOLDS: Final = Statement(
    "DELETE FROM {hold} WHERE until < %(horizon)s AND key IN ("
    "SELECT b.key FROM {hold} b WHERE b.until < %(horizon)s LIMIT %(most)s)",
    stepwise="DELETE FROM {hold} WHERE until < %(horizon)s LIMIT %(most)s",
)
_DELETE_ENDED_RESERVATIONS: Final = Statement(
    "DELETE FROM {reservation} WHERE until < %(horizon)s AND key IN ("
    "SELECT b.key FROM {reservation} b WHERE b.until < %(horizon)s LIMIT %(most)s)",
    stepwise="DELETE FROM {reservation} WHERE until < %(horizon)s LIMIT %(most)s",
)


def purge_limit_state(session: Session, *, now: datetime) -> None:
    """Delete a batch of old rows from each of the three tables.

    A claim may have to wait for these rows, so call this outside the purge's long transaction.
    """
    for statement, kept_for in (
        (_DELETE_FULL_BUCKETS, PURGE_INTERVAL),
        (_DELETE_ENDED_HOLDS, HOLD_AND_RESERVATION_RETENTION),
        (_DELETE_ENDED_RESERVATIONS, HOLD_AND_RESERVATION_RETENTION),
    ):
        session.executor.execute(statement, {"horizon": now - kept_for, "most": PURGE_BATCH})
