"""Adds to the counts of ended attempts, from which metrics are computed.

The driver does not use these counts, so they are not part of the storage contract. All pumps share
the rows. So each transaction here is short, and locks them in sorted order.
"""

from collections.abc import Iterable
from datetime import datetime
from typing import Final

from backwave_django.core.lifecycle.attempt_counts import ALL_TIME, AttemptCount
from backwave_django.store.sql.session import Session
from backwave_django.store.sql.statements import Statement
from backwave_django.store.sql.steps import delete_where

_UPSERT_ATTEMPT_COUNT: Final = Statement(
    """
INSERT INTO {attempt_count} (period, wire_name, queue, kind, wait_step, run_step, number,
  wait_seconds, run_seconds)
VALUES (%(period)s, %(wire_name)s, %(queue)s, %(kind)s, %(wait_step)s, %(run_step)s, %(number)s,
  %(wait_seconds)s, %(run_seconds)s)
{or_update:period, wire_name, queue, kind, wait_step, run_step}
  number = {attempt_count}.number + {new:number},
  wait_seconds = {attempt_count}.wait_seconds + {new:wait_seconds},
  run_seconds = {attempt_count}.run_seconds + {new:run_seconds}
"""
)
_DELETE_OLD_ATTEMPT_COUNTS: Final = delete_where(
    "attempt_count", "period > %(all_time)s AND period < %(horizon)s"
)


def add_attempt_counts(session: Session, counts: Iterable[AttemptCount]) -> None:
    """Add ``counts`` to the stored counts of their periods, and to the totals for all time."""
    rows = list(counts)
    rows += [count._replace(key=count.key._replace(period=ALL_TIME)) for count in rows]
    if rows:
        with session.executor.transaction():
            session.executor.execute_many(
                _UPSERT_ATTEMPT_COUNT, [_count_to_parameters(row) for row in sorted(rows)]
            )


def delete_old_attempt_counts(session: Session, *, before: datetime) -> None:
    """Delete the counts of periods before ``before``.

    The totals for all time stay.
    """
    session.executor.execute(_DELETE_OLD_ATTEMPT_COUNTS, {"all_time": ALL_TIME, "horizon": before})


def _count_to_parameters(count: AttemptCount) -> dict[str, object]:
    sums = {name: getattr(count, name) for name in ("number", "wait_seconds", "run_seconds")}
    return {**count.key._asdict(), "kind": count.key.kind.value, **sums}
