"""A claim on MySQL from remembered lanes, because a survey costs a round trip for each lane."""

from datetime import datetime

from backwave_django.core.contract import ClaimRequest
from backwave_django.core.lifecycle.job import LeasedJob
from backwave_django.store.claim.lanes import known_lanes
from backwave_django.store.claim.limited import take_within_limits
from backwave_django.store.claim.survey import SERVED
from backwave_django.store.sql.session import Session


def claim_known(
    session: Session, request: ClaimRequest, *, now: datetime
) -> list[LeasedJob] | None:
    """Lease due jobs where the last search found some. Return ``None`` if a new one is needed."""
    lanes = known_lanes(session, request, now=now)
    if not lanes:
        return None
    served = SERVED(session.executor, {"queues": list(request.queues), "now": now})
    free = {row.name for row in served if not row.limited}
    if not free:
        return None
    session.clock_of(served[-1].clock)
    lanes = [lane for lane in lanes if lane.queue in free]
    return take_within_limits(session, request, lanes, request.size, now=now)
