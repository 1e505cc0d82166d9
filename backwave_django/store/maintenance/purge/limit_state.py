"""Purges the rate buckets, holds and reservations that no longer affect any job."""

from typing import Final

from backwave_django.core.bounds import HOLD_AND_RESERVATION_RETENTION, PURGE_INTERVAL
from backwave_django.store.sql.statements import Statement

# Pairs of a DELETE and a retention, for the rows of rates, holds and reservations. A claim may have
# to wait for these rows, so they are not deleted in the purge's long transaction.
LIMIT_STATE_CLEANUPS: Final = tuple(
    (
        Statement(
            f"DELETE FROM {table} WHERE {end} < %(horizon)s AND key IN ("  # noqa: S608 - constants
            f"SELECT b.key FROM {table} b WHERE b.{end} < %(horizon)s LIMIT %(most)s)",
            stepwise=f"DELETE FROM {table} WHERE {end} < %(horizon)s LIMIT %(most)s",  # noqa: S608
        ),
        kept_for,
    )
    for table, end, kept_for in (
        ("{bucket}", "full_at", PURGE_INTERVAL),
        ("{hold}", "until", HOLD_AND_RESERVATION_RETENTION),
        ("{reservation}", "until", HOLD_AND_RESERVATION_RETENTION),
    )
)
