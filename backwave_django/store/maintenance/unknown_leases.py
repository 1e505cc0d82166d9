"""The sweep for leases that their own pump does not know of.

A claim may commit although its response is lost. Its jobs have not started, so they are released.
"""

from collections.abc import Sequence
from datetime import datetime
from uuid import UUID

from backwave_django.core.contract import SweepResult
from backwave_django.core.lifecycle.crashes import (
    NextState,
)
from backwave_django.core.lifecycle.outcomes import (
    OutcomeKind,
)
from backwave_django.core.lifecycle.states import JobState
from backwave_django.store.maintenance.leases import (
    SELECT_LEASES_OF_PUMPS,
    build_outcome,
    end_leases_with_outcomes,
)
from backwave_django.store.sql.rows import LeaseConditions
from backwave_django.store.sql.session import Session


def release_unknown_leases(
    session: Session, *, pump_id: UUID, held: Sequence[UUID], now: datetime
) -> SweepResult:
    """Release this pump's leases, except ``held``; see ``Store.release_unknown_leases``."""
    held_ids = set(held)
    leases = session.executor.fetch(SELECT_LEASES_OF_PUMPS, {"pumps": [pump_id]})
    outcomes = [
        build_outcome(lease, OutcomeKind.RELEASED, NextState(JobState.SCHEDULED, now), now=now)
        for lease in leases
        if lease.id not in held_ids and lease.acquired_at <= now
    ]
    # No job function ran here, so ``unroutable_since`` stays unchanged.
    ended, clock = end_leases_with_outcomes(
        session, outcomes, fence=LeaseConditions(keeps_unroutable_since=True), now=now
    )
    return SweepResult(count=len(ended), full=False, clock=clock)
