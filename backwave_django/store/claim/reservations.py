"""The rows of reservations; see ``core.limits.reservations``.

The table also has a second kind of row, under a hashed key, whose ``used_at`` says when the jobs of
one queue and limit key last started by a reservation.

A claim writes a row only while it has locked the row's key, so it never waits for another claim.
"""

from collections.abc import Collection, Mapping
from datetime import datetime
from hashlib import blake2b
from typing import Final, NamedTuple

from backwave_django.core.limits.capacity import BlockedSubqueue, Reservation
from backwave_django.core.limits.subqueues import QueueAndKey, Subqueue
from backwave_django.store.sql.session import Session
from backwave_django.store.sql.statements import Statement


class _ReservationRow(NamedTuple):
    """A reserved start under a limit key.

    ``first_due`` is ``None`` if no job is due for it.
    """

    key: str
    queue: str
    priority: int
    share: str
    limit_key: str
    since: datetime
    until: datetime
    first_due: datetime | None

    def to_reservation(self) -> Reservation:
        subqueue = Subqueue(self.queue, self.priority, self.share, self.limit_key)
        return Reservation(BlockedSubqueue(subqueue, self.since), self.until)


class _ReservationUseRow(NamedTuple):
    key: str
    used_at: datetime


SELECT_ACTIVE_RESERVATIONS: Final = Statement(
    """
SELECT r.key, r.queue, r.priority, r.share, r.limit_key, r.since, r.until,
  (SELECT j.due_at FROM {job} j{index:backwave_job_claim_shares}
    WHERE j.state = 'scheduled' AND j.limit_key IS NOT NULL AND j.queue = r.queue
      AND j.share = r.share AND j.limit_key = r.limit_key AND j.priority = r.priority
      AND j.due_at <= %(now)s ORDER BY j.due_at LIMIT 1) AS first_due
FROM {reservation} r WHERE r.until > %(now)s AND r.key {any:keys}
""",
    _ReservationRow,
)
_SELECT_LAST_USED_TIMES: Final = Statement(
    "SELECT r.key, r.used_at FROM {reservation} r WHERE r.key {any:keys} AND r.used_at IS NOT NULL",
    _ReservationUseRow,
)
_UPSERT_RESERVATION: Final = Statement(
    """
INSERT INTO {reservation} ({name:key}, priority, since, limit_key, queue, share, until)
VALUES (%(key)s, %(priority)s, %(since)s, %(limit_key)s, %(queue)s, %(share)s, %(until)s)
{or_update:key} priority = {new:priority}, since = {new:since}, limit_key = {new:limit_key},
  queue = {new:queue}, share = {new:share}, until = {new:until}
"""
)
_END_RESERVATION: Final = Statement(
    "UPDATE {reservation} SET until = %(now)s, limit_key = NULL WHERE {name:key} = %(key)s"
)
_MARK_RESERVATION_USED: Final = Statement(
    "INSERT INTO {reservation} ({name:key}, until, used_at) VALUES (%(key)s, %(now)s, %(now)s)"
    " {or_update:key} used_at = {new:used_at}, until = {new:until}"
)


def read_reservations(
    session: Session, keys: Collection[str], *, now: datetime
) -> dict[str, Reservation]:
    """Return, by limit key, the next starts that are reserved for jobs which are still due."""
    if not keys:
        return {}
    rows = session.executor.fetch(SELECT_ACTIVE_RESERVATIONS, {"keys": list(keys), "now": now})
    return {row.key: row.to_reservation() for row in rows if row.first_due}


def save_reservations(
    session: Session, changes: Mapping[str, Reservation | None], *, now: datetime
) -> None:
    """Store the reservations of locked keys. ``None`` ends one."""
    ended = [{"key": key, "now": now} for key, reservation in changes.items() if not reservation]
    upserted = [
        {
            "key": key,
            "queue": new.waiter.subqueue.queue,
            "priority": new.waiter.subqueue.priority,
            "share": new.waiter.subqueue.share,
            "limit_key": new.waiter.subqueue.key,
            "since": new.waiter.since,
            "until": new.until,
        }
        for key, new in changes.items()
        if new
    ]
    session.executor.execute_many(_END_RESERVATION, ended)
    session.executor.execute_many(_UPSERT_RESERVATION, upserted)


def read_reservation_use_times(
    session: Session, keys: Collection[QueueAndKey]
) -> dict[QueueAndKey, datetime]:
    """Return when jobs of these queues and limit keys last started in a reserved slot."""
    by_row_key = {_hash_queue_and_key(*queue_and_key): queue_and_key for queue_and_key in keys}
    rows = session.executor.fetch(_SELECT_LAST_USED_TIMES, {"keys": list(by_row_key)})
    return {by_row_key[row.key]: row.used_at for row in rows}


def record_reservation_use(
    session: Session, keys: Collection[QueueAndKey], *, now: datetime
) -> None:
    """Record that jobs of these queues and locked keys have started in a reserved slot."""
    rows = [
        {"key": _hash_queue_and_key(*queue_and_key), "now": now} for queue_and_key in sorted(keys)
    ]
    session.executor.execute_many(_MARK_RESERVATION_USED, rows)


def _hash_queue_and_key(queue: str, key: str) -> str:
    """Return the row key for a queue and a limit key.

    It is a hash, because the two together could be too long for the column.
    """
    digest = blake2b(f"{queue}\0{key}".encode(), digest_size=16)
    return f"backwave.turn|{digest.hexdigest()}"
