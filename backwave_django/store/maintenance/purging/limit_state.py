"""Purges the rate buckets, holds, reservations and limit changes that affect no job any more."""

from datetime import datetime
from typing import Any, Final

from backwave_django.core.bounds import HOLD_AND_RESERVATION_RETENTION, PURGE_BATCH, PURGE_INTERVAL
from backwave_django.store.limit_changes import purge_limit_changes
from backwave_django.store.sql.session import Session
from backwave_django.store.sql.statements import Statement


def _delete_batch(table: str, column: str) -> Statement[Any]:
    """Return a DELETE of at most ``most`` rows whose ``column`` is before ``horizon``."""
    delete = f"DELETE FROM {{{table}}} WHERE {column} < %(horizon)s"  # noqa: S608 - constants
    keys = f"SELECT b.key FROM {{{table}}} b WHERE b.{column} < %(horizon)s LIMIT %(most)s"  # noqa: S608 - constants
    return Statement(
        # With IN, PostgreSQL may run the subquery again for each row.
        f"{delete} AND key = ANY(ARRAY({keys}))",
        without_lateral=f"{delete} AND key IN ({keys})",
        stepwise=f"{delete} LIMIT %(most)s",
    )


_DELETE_FULL_BUCKETS: Final = _delete_batch("bucket", "full_at")
_DELETE_ENDED_HOLDS: Final = _delete_batch("hold", "until")
_DELETE_ENDED_RESERVATIONS: Final = _delete_batch("reservation", "until")


def purge_limit_state(session: Session, *, now: datetime) -> None:
    """Delete a batch of old rows from each of these tables.

    A claim may have to wait for these rows, so call this outside the purge's long transaction.
    """
    for statement, kept_for in (
        (_DELETE_FULL_BUCKETS, PURGE_INTERVAL),
        (_DELETE_ENDED_HOLDS, HOLD_AND_RESERVATION_RETENTION),
        (_DELETE_ENDED_RESERVATIONS, HOLD_AND_RESERVATION_RETENTION),
    ):
        session.executor.execute(statement, {"horizon": now - kept_for, "most": PURGE_BATCH})
    purge_limit_changes(session, now=now)
