"""Reads and changes the rows of pumps whose processes run, or ran, on this host.

A process can see directly whether another one on its host has died, and so need not wait for its
leases to expire. ``pumps.pump.dead_pumps`` does that with these functions, which use the ORM.
"""

from collections.abc import Collection
from datetime import datetime
from typing import Any, NamedTuple
from uuid import UUID

from django.db.models import Exists, OuterRef, Q, QuerySet, Subquery

from backwave_django.models import Lease, Pump


class HostPump(NamedTuple):
    """A pump of this host, and the process that it ran in."""

    id: UUID
    pid: int


def list_unstopped_pumps_on_host(
    *, using: str, boot_id: str, pid_namespace: str
) -> tuple[HostPump, ...]:
    """Return the pumps registered under one boot of one host that have not stopped.

    This includes pumps that have shut down, but left the leases of exclusive jobs behind.
    Returns nothing if the host cannot be identified.
    """
    if not boot_id or not pid_namespace:
        return ()
    rows = _unstopped_pumps(using).filter(boot_id=boot_id, pid_namespace=pid_namespace)
    return tuple(HostPump(pump_id, pid) for pump_id, pid in rows.values_list("id", "pid"))


def list_unstopped_pumps(pumps: Collection[UUID], *, using: str) -> tuple[UUID, ...]:
    """Return those of ``pumps`` that have not stopped, or have left leases behind."""
    return tuple(_unstopped_pumps(using).filter(id__in=pumps).values_list("id", flat=True))


def _unstopped_pumps(using: str) -> QuerySet[Pump]:
    """Return the pumps that have not stopped, or have stopped cleanly but still have leases."""
    return Pump.objects.using(using).filter(
        Q(stopped_at=None) | Q(Exists(Lease.objects.filter(pump_id=OuterRef("id"))), problem="")
    )


def has_expired_leases(*, using: str, besides: Collection[UUID], now: datetime) -> bool:
    """Return whether any pump other than those in ``besides`` has an expired lease."""
    leases = Lease.objects.using(using).filter(expires_at__lte=now)
    return leases.exclude(pump_id__in=besides).exists()


def list_jobs_leased_by(pumps: Collection[UUID], *, using: str) -> list[tuple[Any, ...]]:
    """Return a row for each job that ``pumps`` have leased.

    It has the job's name, own timeout, start time and stop request, and the pump's group.
    """
    group = Subquery(Pump.objects.filter(id=OuterRef("pump_id")).values("group"))
    leases = Lease.objects.using(using).filter(pump_id__in=pumps)
    columns = ("job__wire_name", "job__own_timeout_seconds", "acquired_at", "cancel_requested")
    return list(leases.values_list(*columns, group))


def renew_leases_of_pumps(
    pumps: Collection[UUID], *, until: datetime, using: str, now: datetime
) -> bool:
    """Renew the pumps' leases, except those asked to stop.

    Return whether any was renewed.
    """
    leases = Lease.objects.using(using).filter(pump_id__in=pumps, cancel_requested=False)
    if not leases.update(expires_at=until):
        return False
    Pump.objects.using(using).filter(id__in=pumps).update(seen_at=now)
    return True


def shorten_leases_of_pumps(pumps: Collection[UUID], *, until: datetime, using: str) -> None:
    """Let the pumps' leases expire by ``until``."""
    leases = Lease.objects.using(using).filter(pump_id__in=pumps, expires_at__gt=until)
    leases.update(expires_at=until)


def record_shutdowns(pumps: Collection[UUID], *, using: str, now: datetime) -> None:
    """Record that the pumps are stopping, unless their own heartbeats have done so."""
    rows = Pump.objects.using(using).filter(id__in=pumps, stopping_since=None, stopped_at=None)
    rows.update(stopping_since=now, seen_at=now)


def forget_shutdowns(pumps: Collection[UUID], *, using: str) -> None:
    """Forget that the pumps were stopping, so that their deaths count as crashes."""
    rows = Pump.objects.using(using).filter(id__in=pumps)
    rows.update(stopping_since=None, shutdown_lock_server=None)
