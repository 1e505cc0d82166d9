"""Heartbeats: renew leases, store status and progress, and read stop requests.

A heartbeat never waits for a lock. A lease that another transaction has locked is reported as
busy. If an operator has locked the pump's own row, the next heartbeat writes it.

A pump's *peers* are the other healthy pumps with the same queues. A stopping pump also holds its
shutdown lock; see ``shutdown_locks``.
"""

from collections.abc import Callable, Collection, Iterator, Mapping
from datetime import datetime
from typing import Any, Final, NamedTuple
from uuid import UUID

from msgspec.structs import asdict

from backwave_django.core.bounds import MAX_PROGRESS_MESSAGE_CHARS
from backwave_django.core.lifecycle.leases import (
    PUMP_FINISHING_MESSAGE,
    HeartbeatRequest,
    HeartbeatResult,
    LeaseRenewal,
    Progress,
    RenewalStatus,
)
from backwave_django.core.strings import make_storable, to_ascii
from backwave_django.store.claim.lease_census import LeaseQuery
from backwave_django.store.maintenance.pending_timeouts import encode_timeout
from backwave_django.store.maintenance.shutdown_locks import ShutdownLock
from backwave_django.store.sql.faults import is_invalid_value_error
from backwave_django.store.sql.own_environment import IS_FOREIGN, environment_sql_parameters
from backwave_django.store.sql.session import Session
from backwave_django.store.sql.statements import IdRow, Statement, fill_sql
from backwave_django.store.sql.steps import chain_statements

type _Rows = list[dict[str, object]]


class _OwnedLeaseRow(NamedTuple):
    id: UUID
    cancel_requested: bool


class _PumpSignalsRow(NamedTuple):
    """What a heartbeat reads about its pump.

    ``drain_requested`` is ``None`` without a row.
    """

    drain_requested: bool | None
    peers: int
    clock: datetime


# A checkpoint's FOR KEY SHARE lock on a lease does not block this statement. The server may plan it
# once, on an empty table. So IS TRUE hides the index on pump_id, and forces a lookup by ID.
_LOCK_RENEWABLE_LEASES_SQL: Final = """
  SELECT l.id FROM {lease} l{index:PRIMARY} WHERE l.id {any:leases} \
AND (l.pump_id = %(pump)s) IS TRUE
  ORDER BY l.id {skip_locked_no_key:l}"""


def _build_update_skipping_locked(
    update: str, condition: str, *, lock: str, suffix: str = ""
) -> Statement[IdRow]:
    """Return an UPDATE of the rows that meet ``condition``.

    It skips the rows that the SELECT ``lock`` finds locked.
    """
    return Statement(
        # IS TRUE keeps PostgreSQL from making this a join, which may repeat ``lock`` for each row.
        f"{update} {condition} AND (id IN ({lock})) IS TRUE{suffix}",
        IdRow,
        stepwise=chain_statements(lock, update + " id {any:found}", rows=IdRow),
    )


RENEW_LEASES: Final = _build_update_skipping_locked(
    "UPDATE {lease}{index:PRIMARY} SET expires_at = %(expires)s WHERE",
    "id {any:leases}",
    lock=_LOCK_RENEWABLE_LEASES_SQL,
    suffix="\nRETURNING id",
)
UPDATE_PUMP_STATUS: Final = _build_update_skipping_locked(
    """
UPDATE {pump}{index:PRIMARY} SET seen_at = %(now)s, health = %(health)s, problem = %(problem)s,
  executing = %(executing)s, abandoned = %(abandoned)s, succeeded = %(succeeded)s,
  failed = %(failed)s, memory_bytes = %(memory)s, call_rate = %(call_rate)s,
  call_share = %(call_share)s, hint_rate = %(hint_rate)s{note_server}
WHERE""",
    "id = %(pump)s",
    lock="\n  SELECT p.id FROM {pump} p WHERE p.id = %(pump)s {skip_locked:p}",
    suffix="\nRETURNING id",
)
# A pump that was only finishing its last jobs has said so in ``problem``. A shutdown clears that.
_MARK_PUMP_STOPPING: Final = _build_update_skipping_locked(
    """
UPDATE {pump}{index:PRIMARY} SET seen_at = %(now)s, health = 'draining',
  problem = CASE WHEN problem = %(finishing)s THEN '' ELSE problem END,
  stopping_since = COALESCE(stopping_since, %(now)s), shutdown_lock_server = %(server)s
WHERE""",
    "id = %(pump)s",
    lock="""
  SELECT p.id FROM {pump} p WHERE p.id = %(pump)s AND p.stopped_at IS NULL {skip_locked:p}""",
)
SELECT_OWNED_LEASES: Final = LeaseQuery(
    "SELECT l.id, l.cancel_requested FROM {leases} l WHERE l.pump_id = %(pump)s",
    _OwnedLeaseRow,
)
# A pump also shuts down if the database now belongs to another environment, because it could claim
# no more jobs.
SELECT_DRAIN_REQUEST_AND_PEERS: Final = Statement(
    fill_sql(
        """
SELECT (SELECT p.drain_requested OR {is_foreign}
    FROM {pump} p WHERE p.id = %(pump)s) AS drain_requested,
  (SELECT count(*) FROM {pump} o JOIN {pump} p ON p.id = %(pump)s AND o.id <> p.id
    WHERE o.seen_at > %(since)s AND o.health = 'healthy' AND o.queues = p.queues) AS peers,
  {clock} AS clock
""",
        is_foreign=IS_FOREIGN,
    ),
    _PumpSignalsRow,
)
_UPDATE_LEASE_PROGRESS: Final = _build_update_skipping_locked(
    """
UPDATE {lease}{index:PRIMARY} SET progress_done = %(done)s, progress_total = %(total)s,
  progress_message = %(message)s, progress_data = %(data)s, active_at = %(now)s
WHERE""",
    "id = %(lease)s",
    lock="""
  SELECT l.id FROM {lease} l WHERE l.id = %(lease)s AND (l.pump_id = %(pump)s) IS TRUE
  {skip_locked_no_key:l}""",
)
_UPDATE_LEASE_LOG: Final = _build_update_skipping_locked(
    "UPDATE {lease}{index:PRIMARY} SET log = %(log)s, active_at = %(now)s WHERE",
    "id = %(lease)s",
    lock=" SELECT l.id FROM {lease} l WHERE l.id = %(lease)s {skip_locked_no_key:l}",
)
# Unlike progress and log lines, a sampled stack leaves ``active_at`` alone, because it does not
# show that the job is getting anywhere.
_UPDATE_LEASE_STACKS: Final = _build_update_skipping_locked(
    "UPDATE {lease}{index:PRIMARY} SET stack = %(stack)s, sampled_at = %(sampled_at)s WHERE",
    "id {any:leases}",
    lock=_LOCK_RENEWABLE_LEASES_SQL,
)
_UPDATE_LEASE_TIMEOUT: Final = _build_update_skipping_locked(
    "UPDATE {lease}{index:PRIMARY} SET pending_timeout = %(timeout)s WHERE",
    "id = %(lease)s",
    lock=" SELECT l.id FROM {lease} l WHERE l.id = %(lease)s {skip_locked_no_key:l}",
)


def heartbeat(session: Session, beat: HeartbeatRequest, *, now: datetime) -> HeartbeatResult:
    """Renew the listed leases and exchange status; see ``Store.heartbeat``."""
    if beat.is_stopping:
        _record_shutdown(session, beat.pump_id, now=now)
    if not beat.renews:
        return _heartbeat_without_renewal(session, beat, now=now)
    parameters = _heartbeat_to_parameters(beat, now=now) | environment_sql_parameters(session)
    renewed, _updated, owned, (signals,) = session.executor.fetch_all(
        (RENEW_LEASES, parameters),
        (UPDATE_PUMP_STATUS, parameters),
        SELECT_OWNED_LEASES.bind(session, parameters),
        (SELECT_DRAIN_REQUEST_AND_PEERS, parameters),
    )
    renewed_ids = {lease.id for lease in renewed}
    for statement, rows in _iter_lease_updates(beat, lease_ids=renewed_ids, now=now):
        _store_texts(session.executor.execute_many, statement, rows)
    cancel_requests = {lease.id: lease.cancel_requested for lease in owned}
    listed = set(beat.leases)
    return HeartbeatResult(
        renewals=tuple(
            _build_lease_renewal(lease, cancel_requests, renewed=renewed_ids)
            for lease in beat.leases
        ),
        unlisted=tuple(lease for lease in cancel_requests if lease not in listed),
        drain_requested=bool(signals.drain_requested),
        registered=signals.drain_requested is not None,
        clock=session.record_database_time(signals.clock),
        peers=signals.peers,
    )


def _record_shutdown(session: Session, pump_id: UUID, *, now: datetime) -> None:
    """Record that the pump is stopping, and whether it holds its shutdown lock."""
    lock = session.get_state(ShutdownLock)
    server = lock.verify(session, pump_id)
    row = {"pump": pump_id, "server": server, "finishing": PUMP_FINISHING_MESSAGE, "now": now}
    # Write the row first. Taking the lock opens a connection, which can take long, and meanwhile
    # the row must not name a lock that was lost.
    session.executor.try_execute_many(_MARK_PUMP_STOPPING, [row])
    if server is None and (server := lock.take(session, pump_id)):
        session.executor.execute(_MARK_PUMP_STOPPING, row | {"server": server})


def _heartbeat_without_renewal(
    session: Session, beat: HeartbeatRequest, *, now: datetime
) -> HeartbeatResult:
    """Handle a heartbeat that renews no leases.

    It only reads stop requests, and stores progress, logs and stacks.
    """
    executor = session.executor
    pump = {"pump": beat.pump_id}
    cancel_requests = dict(executor.fetch(*SELECT_OWNED_LEASES.bind(session, pump)))
    (signals,) = executor.fetch(
        SELECT_DRAIN_REQUEST_AND_PEERS,
        {**pump, "since": now, **environment_sql_parameters(session)},
    )
    updates = _iter_lease_updates(beat, lease_ids=cancel_requests.keys() & beat.leases, now=now)
    # ``BUSY`` says that a lease is neither renewed nor known to be lost, so nothing changes for it.
    return HeartbeatResult(
        renewals=tuple(
            LeaseRenewal(lease, RenewalStatus.BUSY, cancel_requests.get(lease, False))
            for lease in beat.leases
        ),
        unlisted=(),
        drain_requested=bool(signals.drain_requested),
        registered=signals.drain_requested is not None,
        clock=session.record_database_time(signals.clock),
        stored=all(
            _store_texts(executor.try_execute_many, statement, rows)
            for statement, rows in updates
            if rows
        ),
    )


def _store_texts[T](
    execute_many: Callable[[Statement[Any], _Rows], T], statement: Statement[Any], rows: _Rows
) -> T:
    """Store what jobs have reported, in ASCII if the database's encoding lacks a character.

    Each character outside ASCII then becomes an escape sequence. Raising the error instead would
    halt the pump, although these texts are only for display.
    """
    try:
        return execute_many(statement, rows)
    except Exception as error:
        if not is_invalid_value_error(error):
            raise
    return execute_many(statement, [_escape_texts(row) for row in rows])


def _escape_texts(row: Mapping[str, object]) -> dict[str, object]:
    escaped = dict(row)
    for name, value in row.items():
        if isinstance(value, str):
            max_chars = MAX_PROGRESS_MESSAGE_CHARS if name == "message" else None
            escaped[name] = to_ascii(value)[:max_chars]
    return escaped


def _iter_lease_updates(
    beat: HeartbeatRequest, *, lease_ids: Collection[UUID], now: datetime
) -> Iterator[tuple[Statement[Any], _Rows]]:
    """Yield the statements that store progress, logs, timeouts and stacks, with their rows."""
    yield (
        _UPDATE_LEASE_PROGRESS,
        [
            _progress_to_parameters(progress, beat, now)
            for progress in beat.progress
            if progress.lease_id in lease_ids
        ],
    )
    logs = ((lease, make_storable(log)) for lease, log in beat.logs if lease in lease_ids)
    yield _UPDATE_LEASE_LOG, [{"lease": lease, "log": log, "now": now} for lease, log in logs]
    timeouts = [
        {
            "lease": outcome.lease_id,
            "timeout": encode_timeout(
                outcome, in_transaction=outcome.lease_id in beat.in_transaction
            ),
        }
        for outcome in beat.timeouts
        if outcome.lease_id in lease_ids
    ]
    yield _UPDATE_LEASE_TIMEOUT, timeouts
    stacks: _Rows = [
        {
            "pump": beat.pump_id,
            "leases": list(leases),
            "stack": sample.frames,
            "sampled_at": sample.taken_at,
        }
        for sample, leases in beat.stacks
    ]
    yield _UPDATE_LEASE_STACKS, stacks


def _build_lease_renewal(
    lease: UUID, owned: Mapping[UUID, bool], *, renewed: Collection[UUID]
) -> LeaseRenewal:
    """Return what became of a lease. ``owned`` says for each lease whether it must stop."""
    if lease not in owned:
        return LeaseRenewal(lease, RenewalStatus.LOST)
    health = RenewalStatus.RENEWED if lease in renewed else RenewalStatus.BUSY
    return LeaseRenewal(lease, health, owned[lease])


def _progress_to_parameters(
    progress: Progress, beat: HeartbeatRequest, now: datetime
) -> dict[str, object]:
    return {
        "now": now,
        "lease": progress.lease_id,
        "pump": beat.pump_id,
        "done": progress.done,
        "total": progress.total,
        "message": make_storable(progress.message)[:MAX_PROGRESS_MESSAGE_CHARS],
        "data": progress.data,
    }


def _heartbeat_to_parameters(beat: HeartbeatRequest, *, now: datetime) -> dict[str, Any]:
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
