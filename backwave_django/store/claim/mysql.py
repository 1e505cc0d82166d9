"""The fast path on MySQL, where a survey costs several round trips."""

from datetime import datetime

from backwave_django.core.contract import ClaimRequest
from backwave_django.core.lifecycle.job import LeasedJob
from backwave_django.store.claim.fast_path import known_subqueues
from backwave_django.store.claim.paused_types import read_pauses
from backwave_django.store.claim.survey import SERVED
from backwave_django.store.sql.own_environment import own_environment
from backwave_django.store.sql.session import Session


def claim_known(
    session: Session, request: ClaimRequest, *, now: datetime
) -> list[LeasedJob] | None:
    """Lease plain jobs without a survey, or return ``None`` if a survey is needed."""
    subqueues = known_subqueues(session, request, now=now)
    if not subqueues:
        return None
    parameters = {"queues": list(request.queues), "now": now, **own_environment(session)}
    served = SERVED(session.executor, parameters)
    if not served or any(row.limited or row.is_keyed for row in served):
        return None
    read_pauses(session, any_unfinished=served[0].any_type_pause, now=now)
    session.clock_of(served[-1].clock)
    names = {row.name for row in served}
    subqueues = [subqueue for subqueue in subqueues if subqueue.queue in names]
    return session.database.lease_unlimited(
        session, request, subqueues, limit=request.size, now=now
    )
