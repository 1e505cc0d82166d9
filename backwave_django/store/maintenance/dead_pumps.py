"""The sweep for pumps that are known to be dead, whose leases need not run out first."""

from collections.abc import Sequence
from datetime import datetime
from uuid import UUID

from backwave_django.core.contract import SweepResult
from backwave_django.store.maintenance.leases import SELECT_LEASES_OF_PUMPS
from backwave_django.store.maintenance.lost_attempts import end_leases_as_expired
from backwave_django.store.sql.rows import ANY_LEASE
from backwave_django.store.sql.session import Session


def expire_dead_pump_leases(
    session: Session, *, pumps: Sequence[UUID], now: datetime
) -> SweepResult:
    """End the leases of dead pumps as expired; see ``Store.expire_dead_pump_leases``."""
    leases = session.executor.fetch(SELECT_LEASES_OF_PUMPS, {"pumps": list(pumps)})
    count, clock = end_leases_as_expired(session, leases, fence=ANY_LEASE, now=now)
    return SweepResult(count=count, full=False, clock=clock)
