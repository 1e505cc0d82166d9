"""The registry of pumps, and the heartbeat that updates it and renews leases."""

from __future__ import annotations

from typing import TYPE_CHECKING

from msgspec.structs import replace

from backwave_django.core.lifecycle.leases import (
    PUMP_DIED_MESSAGE,
    PUMP_FINISHING_MESSAGE,
    HeartbeatResult,
    LeaseRenewal,
    PumpHealth,
    PumpStatus,
    RenewalStatus,
)
from tests.support.memory_store.rows import PumpRow

if TYPE_CHECKING:
    from datetime import datetime
    from uuid import UUID

    from backwave_django.core.lifecycle.leases import HeartbeatRequest, PumpInfo
    from tests.support.memory_store.tables import Tables


def register(tables: Tables, pump: PumpInfo, *, now: datetime) -> datetime:
    """Write a new registry row for the pump; see the contract."""
    previous = tables.pumps.get(pump.id)
    tables.pumps[pump.id] = PumpRow(
        info=pump,
        status=PumpStatus(),
        health=PumpHealth.HEALTHY,
        problem="",
        seen_at=now,
        drain_requested=previous is not None and previous.drain_requested,
        stopping_since=previous and previous.stopping_since,
    )
    return tables.clock()


def retire(
    tables: Tables, *, pump_id: UUID, problem: str, status: PumpStatus | None = None, now: datetime
) -> None:
    """Record that the pump has stopped; see the contract."""
    pump = tables.pumps.get(pump_id)
    if pump is not None:
        if problem == PUMP_DIED_MESSAGE and pump.stopped_at and not pump.problem:
            return
        was_draining = pump.health is PumpHealth.DRAINING and pump.problem != PUMP_FINISHING_MESSAGE
        was_asked_to_stop = (
            pump.drain_requested or was_draining or pump.health is PumpHealth.STOPPED
        )
        has_stopped = not problem or (problem == PUMP_DIED_MESSAGE and was_asked_to_stop)
        pump.health = PumpHealth.STOPPED if has_stopped else PumpHealth.HALTED
        pump.problem = problem
        pump.stopped_at = now
        pump.has_recorded_lock = False
        if status is not None:
            pump.status = replace(
                pump.status,
                executing=status.executing,
                succeeded=status.succeeded,
                failed=status.failed,
            )


def heartbeat(tables: Tables, beat: HeartbeatRequest, *, now: datetime) -> HeartbeatResult:
    """Renew leases, store progress and return pending requests; see the contract."""
    if beat.is_stopping:
        _record_shutdown(tables, beat.pump_id, now=now)
    if not beat.renews:
        return _heartbeat_without_renewal(tables, beat)
    renewals = tuple(_renew_lease(tables, lease_id, beat, now=now) for lease_id in beat.leases)
    _store_progress(tables, beat, {row.lease_id for row in renewals if _is_renewed(row)})
    owned = [lease.id for lease in tables.leases.values() if lease.pump_id == beat.pump_id]
    pump = tables.pumps.get(beat.pump_id)
    if pump is not None:
        pump.seen_at = now
        pump.status = beat.status
        pump.health = beat.status.health
        pump.problem = beat.status.problem
    return HeartbeatResult(
        renewals=renewals,
        unlisted=tuple(lease_id for lease_id in owned if lease_id not in beat.leases),
        drain_requested=pump is not None and pump.drain_requested,
        registered=pump is not None,
        clock=tables.clock(),
        peers=sum(
            other is not pump
            and tuple(other.info.queues) == tuple(pump.info.queues)
            and other.health is PumpHealth.HEALTHY
            and other.seen_at > now - beat.lease_duration
            for other in (tables.pumps.values() if pump else ())
        ),
    )


def _record_shutdown(tables: Tables, pump_id: UUID, *, now: datetime) -> None:
    pump = tables.pumps.get(pump_id)
    if pump is not None and pump.stopped_at is None:
        tables.shutdown_locks.add(pump_id)
        pump.seen_at, pump.health, pump.has_recorded_lock = now, PumpHealth.DRAINING, True
        pump.stopping_since = pump.stopping_since or now
        if pump.problem == PUMP_FINISHING_MESSAGE:
            pump.problem = ""


def _heartbeat_without_renewal(tables: Tables, beat: HeartbeatRequest) -> HeartbeatResult:
    owned = {key: lease for key, lease in tables.leases.items() if lease.pump_id == beat.pump_id}
    _store_progress(tables, beat, {k for k in beat.leases if k in owned and not tables.is_held(k)})
    pump = tables.pumps.get(beat.pump_id)
    return HeartbeatResult(
        renewals=tuple(
            LeaseRenewal(key, RenewalStatus.BUSY, key in owned and owned[key].cancel_requested)
            for key in beat.leases
        ),
        unlisted=(),
        drain_requested=pump is not None and pump.drain_requested,
        registered=pump is not None,
        clock=tables.clock(),
    )


def _renew_lease(
    tables: Tables, lease_id: UUID, beat: HeartbeatRequest, *, now: datetime
) -> LeaseRenewal:
    lease = tables.leases.get(lease_id)
    if lease is None or lease.pump_id != beat.pump_id:
        return LeaseRenewal(lease_id, RenewalStatus.LOST)
    if tables.is_held(lease_id):
        return LeaseRenewal(lease_id, RenewalStatus.BUSY, lease.cancel_requested)
    lease.expires_at = now + beat.lease_duration
    return LeaseRenewal(lease_id, RenewalStatus.RENEWED, lease.cancel_requested)


def _is_renewed(row: LeaseRenewal) -> bool:
    return row.health is RenewalStatus.RENEWED


def _store_progress(tables: Tables, beat: HeartbeatRequest, renewed: set[UUID]) -> None:
    """Store the progress of the attempts whose leases this pump still owns."""
    for progress in beat.progress:
        if progress.lease_id in renewed:
            lease = tables.leases[progress.lease_id]
            lease.progress = (progress.done, progress.total, progress.message)
    for outcome in beat.timeouts:
        if outcome.lease_id in renewed:
            tables.leases[outcome.lease_id].pending_timeout = outcome
