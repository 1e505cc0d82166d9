"""Heartbeats: renew leases, store status and progress, and read stop requests.

A heartbeat never waits for a lock. Leases that another transaction holds are busy, and the registry
row, which an operator may hold, is written by the next beat.
"""

from collections.abc import Collection, Iterator, Mapping
from datetime import datetime
from typing import Any, Final, NamedTuple
from uuid import UUID

from msgspec.structs import asdict

from backwave_django.core.lifecycle.leases import Beat, BeatAnswer, LeaseHealth, Progress, Renewal
from backwave_django.core.texts import make_storable
from backwave_django.store.sql.own_environment import IS_FOREIGN, own_environment
from backwave_django.store.sql.session import Session
from backwave_django.store.sql.statements import Id, Statement
from backwave_django.store.sql.steps import in_turn


class _Owned(NamedTuple):
    id: UUID
    cancel_requested: bool


class _News(NamedTuple):
    """What a heartbeat reads about its pump. ``drain_requested`` is ``None`` without a row."""

    drain_requested: bool | None
    peers: int
    clock: datetime


# A checkpoint's FOR KEY SHARE lock on a lease does not block this statement. The server may plan it
# once, on an empty table. So IS TRUE hides the index on pump_id, and forces a lookup by ID.
_RENEWABLE: Final = """
  SELECT l.id FROM {lease} l{index:PRIMARY} WHERE l.id {any:leases} \
AND (l.pump_id = %(pump)s) IS TRUE
  ORDER BY l.id {skip_locked_no_key:l}"""


def _unless_locked(update: str, rows: str, *, lock: str, then: str = "") -> Statement[Id]:
    """Return an UPDATE of ``rows`` that skips the rows which the SELECT ``lock`` finds locked."""
    return Statement(
        f"{update} {rows} AND id IN ({lock}){then}",
        Id,
        stepwise=in_turn(lock, update + " id {any:found}", rows=Id),
    )


RENEW: Final = _unless_locked(
    "UPDATE {lease} SET expires_at = %(expires)s WHERE",
    "id {any:leases}",
    lock=_RENEWABLE,
    then="\nRETURNING id",
)
SEEN: Final = _unless_locked(
    """
UPDATE {pump} SET seen_at = %(now)s, health = %(health)s, problem = %(problem)s,
  executing = %(executing)s, abandoned = %(abandoned)s, succeeded = %(succeeded)s,
  failed = %(failed)s, memory_bytes = %(memory)s, call_rate = %(call_rate)s,
  call_share = %(call_share)s, hint_rate = %(hint_rate)s{note_server}
WHERE""",
    "id = %(pump)s",
    lock="\n  SELECT p.id FROM {pump} p WHERE p.id = %(pump)s {skip_locked:p}",
    then="\nRETURNING id",
)
OWNED: Final = Statement(
    "SELECT l.id, l.cancel_requested FROM {lease} l WHERE l.pump_id = %(pump)s", _Owned
)
# A pump shuts down when the database gets another name, because it could claim no more jobs.
NEWS: Final = Statement(
    """
SELECT (SELECT p.drain_requested OR IS_FOREIGN
    FROM {pump} p WHERE p.id = %(pump)s) AS drain_requested,
  (SELECT count(*) FROM {pump} o JOIN {pump} p ON p.id = %(pump)s AND o.id <> p.id
    WHERE o.seen_at > %(since)s AND o.health = 'healthy' AND o.queues = p.queues) AS peers,
  {clock} AS clock
""".replace("IS_FOREIGN", IS_FOREIGN),
    _News,
)
_PROGRESS: Final = _unless_locked(
    """
UPDATE {lease} SET progress_done = %(done)s, progress_total = %(total)s,
  progress_message = %(message)s, active_at = %(now)s
WHERE""",
    "id = %(lease)s",
    lock="""
  SELECT l.id FROM {lease} l WHERE l.id = %(lease)s AND (l.pump_id = %(pump)s) IS TRUE
  {skip_locked_no_key:l}""",
)
_LOG: Final = _unless_locked(
    "UPDATE {lease} SET log = %(log)s, active_at = %(now)s WHERE",
    "id = %(lease)s",
    lock=" SELECT l.id FROM {lease} l WHERE l.id = %(lease)s {skip_locked_no_key:l}",
)
_MESSAGE_CHARS: Final = 200


def heartbeat(session: Session, beat: Beat, *, now: datetime) -> BeatAnswer:
    """Renew the listed leases and exchange status; see ``Store.heartbeat``."""
    if not beat.renews:
        return _exchange_news(session, beat, now=now)
    parameters = _parameters(beat, now=now) | own_environment(session)
    renewed, _seen, owned, (news,) = session.executor.fetch_all(
        (RENEW, parameters), (SEEN, parameters), (OWNED, parameters), (NEWS, parameters)
    )
    kept = {lease.id for lease in renewed}
    for statement, rows in _reports(beat, among=kept, now=now):
        session.executor.execute_many(statement, rows)
    requests = {lease.id: lease.cancel_requested for lease in owned}
    return BeatAnswer(
        renewals=tuple(_renewal(lease, requests, renewed=kept) for lease in beat.leases),
        unlisted=tuple(lease for lease in requests if lease not in beat.leases),
        drain_requested=bool(news.drain_requested),
        registered=news.drain_requested is not None,
        clock=session.clock_of(news.clock),
        peers=news.peers,
    )


def _exchange_news(session: Session, beat: Beat, *, now: datetime) -> BeatAnswer:
    """Answer a heartbeat that renews nothing: read stop requests, and store progress and logs."""
    executor, pump = session.executor, {"pump": beat.pump_id}
    requests = dict(executor.fetch(OWNED, pump))
    (news,) = executor.fetch(NEWS, {**pump, "since": now, **own_environment(session)})
    reports = _reports(beat, among=requests.keys() & beat.leases, now=now)
    return BeatAnswer(
        renewals=tuple(
            Renewal(lease, LeaseHealth.BUSY, requests.get(lease, False)) for lease in beat.leases
        ),
        unlisted=(),
        drain_requested=bool(news.drain_requested),
        registered=news.drain_requested is not None,
        clock=session.clock_of(news.clock),
        stored=all(executor.try_many(statement, rows) for statement, rows in reports if rows),
    )


def _reports(
    beat: Beat, *, among: Collection[UUID], now: datetime
) -> Iterator[tuple[Statement[Any], list[dict[str, object]]]]:
    """Yield the statements that store progress and log lines, each with its rows."""
    yield _PROGRESS, [_line(each, beat, now) for each in beat.progress if each.lease_id in among]
    logs = ((lease, make_storable(log)) for lease, log in beat.logs if lease in among)
    yield _LOG, [{"lease": lease, "log": log, "now": now} for lease, log in logs]


def _renewal(lease: UUID, owned: Mapping[UUID, bool], *, renewed: Collection[UUID]) -> Renewal:
    if lease not in owned:
        return Renewal(lease, LeaseHealth.LOST)
    health = LeaseHealth.RENEWED if lease in renewed else LeaseHealth.BUSY
    return Renewal(lease, health, owned[lease])


def _line(progress: Progress, beat: Beat, now: datetime) -> dict[str, object]:
    return {
        "now": now,
        "lease": progress.lease_id,
        "pump": beat.pump_id,
        "done": progress.done,
        "total": progress.total,
        "message": make_storable(progress.message)[:_MESSAGE_CHARS],
    }


def _parameters(beat: Beat, *, now: datetime) -> dict[str, Any]:
    status = beat.status
    return asdict(status) | {
        "pump": beat.pump_id,
        "leases": list(beat.leases),
        "expires": now + beat.lease_duration,
        "since": now - beat.lease_duration,
        "now": now,
        "health": status.health.value,
        "problem": make_storable(status.problem),
        "memory": status.memory_bytes,
    }
