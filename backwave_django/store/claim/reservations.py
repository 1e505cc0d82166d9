"""The rows of reservations; see ``core.limits.reservations``.

A claim writes a row only while it has locked the row's key, so it never waits for another claim.
"""

from collections.abc import Collection, Mapping, Sequence
from datetime import datetime
from typing import Final, NamedTuple

from backwave_django.core.contract import ClaimRequest
from backwave_django.core.limits.reservations import (
    Reservation,
    Room,
    Waiter,
    may_reserve,
    plan_reservations,
)
from backwave_django.store.sql.rows import Lane
from backwave_django.store.sql.session import Session
from backwave_django.store.sql.statements import Statement


class _Row(NamedTuple):
    """A reserved start under a limit key. ``first_due`` is ``None`` if no job is due for it."""

    key: str
    priority: int
    since: datetime
    limit_key: str
    queue: str
    share: str
    until: datetime
    first_due: datetime | None


class _Used(NamedTuple):
    key: str
    used_at: datetime


_LIVE: Final = """
SELECT r.key, r.priority, r.since, r.limit_key, r.queue, r.share, r.until,
  (SELECT j.due_at FROM {job} j{index:backwave_job_claim_shares}
    WHERE j.state = 'scheduled' AND j.limit_key IS NOT NULL AND j.queue = r.queue
      AND j.share = r.share AND j.limit_key = r.limit_key AND j.priority = r.priority
      AND j.due_at <= %(now)s ORDER BY j.due_at LIMIT 1) AS first_due
FROM {reservation} r WHERE r.until > %(now)s AND """
OF_KEYS: Final = Statement(_LIVE + "r.key {any:keys}", _Row)
OF_QUEUES: Final = Statement(_LIVE + "r.queue {any:queues}", _Row)
_LAST_USED: Final = Statement(
    "SELECT r.key, r.used_at FROM {reservation} r WHERE r.key {any:keys} AND r.used_at IS NOT NULL",
    _Used,
)
_RESERVE: Final = Statement(
    """
INSERT INTO {reservation} ({name:key}, priority, since, limit_key, queue, share, until)
VALUES (%(key)s, %(priority)s, %(since)s, %(limit_key)s, %(queue)s, %(share)s, %(until)s)
{or_update:key} priority = {new:priority}, since = {new:since}, limit_key = {new:limit_key},
  queue = {new:queue}, share = {new:share}, until = {new:until}
"""
)
_END: Final = Statement(
    "UPDATE {reservation} SET until = %(now)s, limit_key = NULL WHERE {name:key} = %(key)s"
)
_USE: Final = Statement(
    "INSERT INTO {reservation} ({name:key}, until, used_at) VALUES (%(key)s, %(now)s, %(now)s)"
    " {or_update:key} used_at = {new:used_at},"
    " until = CASE WHEN {reservation}.limit_key IS NULL THEN {new:until}"
    " ELSE {reservation}.until END"
)


def read_reservations(
    session: Session, keys: Collection[str], *, now: datetime
) -> dict[str, Reservation]:
    """Return, by limit key, the next starts that are reserved for jobs which are still due."""
    rows = session.executor.fetch(OF_KEYS, {"keys": list(keys), "now": now}) if keys else []
    return {row.key: Reservation(Waiter(*row[1:6]), row.until) for row in rows if row.first_due}


def reserving_lanes(session: Session, queues: Sequence[str], *, now: datetime) -> list[Lane]:
    """Return the subqueues of ``queues`` whose jobs have reserved a start under a limit."""
    rows = session.executor.fetch(OF_QUEUES, {"queues": list(queues), "now": now})
    return sorted(
        {Lane(r.queue, r.priority, r.limit_key, r.first_due, r.share) for r in rows if r.first_due}
    )


def use_reservations(
    session: Session, locked: Mapping[str, Room], started: Collection[Lane], *, now: datetime
) -> None:
    """End the reservations under limits of the jobs that have ``started``, and record when."""
    owners = {lane.key for lane in started}
    used = {
        key: room.reservation.waiter.limit_key
        for key, room in locked.items()
        if room.reservation and room.reservation.waiter.limit_key in owners
    }
    if used:
        session.executor.execute_many(_END, [{"key": key, "now": now} for key in used])
        session.executor.execute_many(_USE, [{"key": k, "now": now} for k in {*used.values()}])
        for key in used:
            locked[key].reservation = None


def reserve(
    session: Session,
    request: ClaimRequest,
    rooms: Mapping[str, Room],
    stopped: Sequence[Lane],
    *,
    now: datetime,
) -> bool:
    """Reserve next starts under limits for ``stopped`` jobs. Return whether anything changed."""
    lanes = [(lane.key, lane) for lane in stopped if lane.key and may_reserve(lane.key, rooms)]
    if not lanes:
        return False
    used = dict(session.executor.fetch(_LAST_USED, {"keys": [key for key, _lane in lanes]}))
    waiters = [
        Waiter(priority, max(filter(None, (due_at, used.get(key)))), key, queue, share)
        for key, (queue, priority, _key, due_at, share) in lanes
    ]
    changes = plan_reservations(waiters, rooms, lasts=request.lease_duration, now=now)
    if not changes:
        return False
    with session.executor.transaction():
        locked = session.database.try_locks(session.executor, sorted(changes))
        stored = read_reservations(session, locked, now=now)
        # Another claim may have changed a reservation since this one read it.
        new = {key: changes[key] for key in locked if stored.get(key) == rooms[key].reservation}
        ended = [{"key": key, "now": now} for key, each in new.items() if each is None]
        made = [{"key": k, "until": r.until, **r.waiter._asdict()} for k, r in new.items() if r]
        session.executor.execute_many(_END, ended)
        session.executor.execute_many(_RESERVE, made)
    return bool(new)
