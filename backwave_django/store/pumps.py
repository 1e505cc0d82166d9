"""The registry of pumps: which are running, and the job types that each can run."""

import json
from collections.abc import Mapping
from datetime import datetime, timedelta
from typing import Final, NamedTuple
from uuid import UUID

from msgspec.structs import asdict

from backwave_django.core.driver.handover import EarlierPump
from backwave_django.core.durations import clamp_seconds_to_duration
from backwave_django.core.lifecycle.leases import (
    PUMP_DIED_MESSAGE,
    PUMP_FINISHING_MESSAGE,
    PumpHealth,
    PumpInfo,
    PumpStatus,
    can_run,
    is_pump_running,
)
from backwave_django.core.limits.keys import is_pattern
from backwave_django.core.strings import dict_or_empty, make_storable, strings_in_list
from backwave_django.store.sql.session import Session
from backwave_django.store.sql.statements import Statement

#: The version number that each pump stores in its row. Processes of release 2.1 refuse to close an
#: owner while any pump has stored one below 4.
_PROTOCOL: Final = 5
FIRST_PROTOCOL_WITH_TYPE_RETENTION: Final = 5
_UPSERT_PUMP: Final = Statement(
    """
INSERT INTO {pump} (id, "group", node, hostname, pid, boot_id, pid_namespace, version, queues,
  wire_names, settings, pool_size, lease_seconds, health, problem, executing, abandoned,
  succeeded, failed, memory_bytes, drain_requested, started_at, seen_at, stopped_at,
  limit_keys, protocol)
VALUES (%(id)s, %(group)s, %(node)s, %(hostname)s, %(pid)s, %(boot_id)s, %(pid_namespace)s,
  %(version)s, {json:queues}, {json:wire_names}, {json:settings}, %(pool_size)s,
  %(lease_seconds)s, %(health)s, '', 0, 0, 0, 0, 0, {false}, %(started_at)s, %(now)s, NULL,
  {json:limit_keys}, %(protocol)s)
{or_update:id} "group" = {new:"group"}, node = {new:node},
  hostname = {new:hostname}, pid = {new:pid}, boot_id = {new:boot_id},
  pid_namespace = {new:pid_namespace}, version = {new:version}, queues = {new:queues},
  wire_names = {new:wire_names}, settings = {new:settings}, pool_size = {new:pool_size},
  lease_seconds = {new:lease_seconds}, health = {new:health}, problem = '',
  executing = 0, abandoned = 0, succeeded = 0, failed = 0, memory_bytes = 0,
  started_at = {new:started_at}, seen_at = {new:seen_at}, stopped_at = NULL
"""
)
# ``has_died`` means that another process has found the pump dead, and records the stop for it. Such
# a pump counts as stopped rather than halted if it was on its way out anyway: it was asked to
# drain, had reported its stop, or was shutting down. A pump that was only finishing its last jobs,
# which can take hours, was not shutting down. The WHERE clause keeps a report of a death from
# overwriting a clean stop. In all conditions, ``health`` and ``problem`` are the old values.
_MARK_PUMP_STOPPED: Final = Statement(
    """
UPDATE {pump} SET
  health = CASE WHEN %(has_died)s AND (drain_requested OR health = 'stopped'
    OR health = 'draining' AND problem <> %(finishing)s) THEN 'stopped' ELSE %(health)s END,
  problem = %(problem)s, stopped_at = %(now)s, executing = COALESCE(%(executing)s, executing),
  succeeded = COALESCE(%(succeeded)s, succeeded), failed = COALESCE(%(failed)s, failed),
  shutdown_lock_server = NULL
WHERE id = %(id)s AND NOT (%(has_died)s AND stopped_at IS NOT NULL AND problem = '')
"""
)


class _PumpHeartbeatRow(NamedTuple):
    id: UUID
    seen_at: datetime
    lease_seconds: float
    queues: str
    wire_names: str
    limit_keys: str | None


_SELECT_UNSTOPPED_PUMPS: Final = Statement(
    """
SELECT p.id, p.seen_at, p.lease_seconds, {text:p.queues} AS queues,
  {text:p.wire_names} AS wire_names, {text:p.limit_keys} AS limit_keys
FROM {pump} p WHERE p.stopped_at IS NULL
""",
    _PumpHeartbeatRow,
)
_SELECT_RECENT_OTHER_PUMPS: Final = Statement(
    "SELECT p.started_at, p.seen_at, p.stopped_at FROM {pump} p"
    " WHERE p.seen_at > %(since)s AND p.id <> %(pump)s",
    EarlierPump,
)


class _TimeSpanRow(NamedTuple):
    first_at: datetime | None
    last_at: datetime | None


_SELECT_HEARTBEATS_AFTER_LAST_LEASE: Final = Statement(
    "SELECT min(p.seen_at) AS first_at, max(p.seen_at) AS last_at FROM {pump} p"
    " WHERE p.seen_at > (SELECT max(l.expires_at) FROM {lease} l) AND p.id <> %(pump)s",
    _TimeSpanRow,
)


class RunningPump(NamedTuple):
    """A pump that was seen within its lease duration and has not stopped."""

    id: UUID
    lease_duration: timedelta
    queues: tuple[str, ...]
    wire_names: Mapping[str, int]
    limit_keys: Mapping[str, object]

    def may_need_key(self, wire_name: str, key: str) -> bool:
        """Return whether the pump declares this limit key for a job type, itself or by pattern."""
        declared = strings_in_list(self.limit_keys.get(wire_name))
        return any(
            key.startswith(each[:-1]) if is_pattern(each) else key == each for each in declared
        )

    def can_run(self, queue: str, wire_name: str, version: int) -> bool:
        """Return whether the pump serves ``queue`` and can run this version of a job type."""
        return queue in self.queues and can_run(self.wire_names, wire_name, version)


def register(session: Session, pump: PumpInfo, *, now: datetime) -> datetime:
    """Create or overwrite the pump's row in the table of pumps.

    Return the database's time.
    """
    row = asdict(pump) | {
        "queues": json.dumps(list(pump.queues)),
        "wire_names": json.dumps(dict(pump.wire_names)),
        "settings": json.dumps(dict(pump.settings)),
        "limit_keys": json.dumps(dict(pump.limit_keys)),
        "lease_seconds": pump.lease_duration.total_seconds(),
        "health": PumpHealth.HEALTHY.value,
        "protocol": _PROTOCOL,
        "now": now,
    }
    session.executor.execute(_UPSERT_PUMP, row)
    return session.clock()


def retire(
    session: Session,
    *,
    pump_id: UUID,
    problem: str,
    status: PumpStatus | None = None,
    now: datetime,
) -> None:
    """Record that a pump has stopped, by an error if there is a ``problem``.

    A pump calls this for itself. Whoever finds a pump dead calls it with ``PUMP_DIED_MESSAGE``.
    Without a ``status``, the pump's counts of jobs stay as they are.
    """
    health = PumpHealth.HALTED if problem else PumpHealth.STOPPED
    row = {"id": pump_id, "health": health.value, "problem": make_storable(problem), "now": now}
    counts = {name: getattr(status, name, None) for name in ("executing", "succeeded", "failed")}
    session.executor.execute(
        _MARK_PUMP_STOPPED,
        {
            **row,
            **counts,
            "has_died": problem == PUMP_DIED_MESSAGE,
            "finishing": PUMP_FINISHING_MESSAGE,
        },
    )


def list_recently_seen_pumps(
    session: Session, *, pump_id: UUID, since: datetime
) -> list[EarlierPump]:
    """Return the times of the other pumps, running or not, that were seen after ``since``."""
    return session.executor.fetch(_SELECT_RECENT_OTHER_PUMPS, {"pump": pump_id, "since": since})


def measure_time_since_leases_expired(session: Session, *, pump_id: UUID) -> timedelta:
    """Return for how long other pumps have been seen since the last of all leases expired.

    A starting pump uses this as proof that the database was reachable for so long, during which the
    leases could have been renewed. It takes the other pumps whose last heartbeat came after that
    expiry, and measures from the earliest of these heartbeats to the latest.
    """
    ((first_at, last_at),) = session.executor.fetch(
        _SELECT_HEARTBEATS_AFTER_LAST_LEASE, {"pump": pump_id}
    )
    return last_at - first_at if first_at and last_at else timedelta(0)


def list_running_pumps(session: Session, *, now: datetime) -> list[RunningPump]:
    """Return the pumps that run at ``now``."""
    pumps = []
    for row in session.executor.fetch(_SELECT_UNSTOPPED_PUMPS, {}):
        duration = clamp_seconds_to_duration(row.lease_seconds)
        if is_pump_running(seen_at=row.seen_at, lease_duration=duration, stopped_at=None, now=now):
            queues = tuple(strings_in_list(json.loads(row.queues)))
            wire_names = dict_or_empty(json.loads(row.wire_names))
            keys = dict_or_empty(json.loads(row.limit_keys or "{}"))
            pumps.append(RunningPump(row.id, duration, queues, wire_names, keys))
    return pumps
