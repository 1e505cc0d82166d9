"""The claim's fast path on MySQL: lease jobs from the queues and priorities that just had some.

This saves the survey, which costs several round trips here. It works only while all jobs are plain,
because a keyed job needs a search.
"""

from datetime import datetime

from backwave_django.core.contract import ClaimRequest
from backwave_django.core.lifecycle.job import LeasedJob
from backwave_django.store.claim.fast_path import FastPathCache, begin_fast_claim
from backwave_django.store.claim.paused_types import load_job_type_pauses
from backwave_django.store.claim.survey import SELECT_SERVED_QUEUES
from backwave_django.store.sql.own_environment import environment_sql_parameters
from backwave_django.store.sql.session import Session


def claim_by_fast_path(
    session: Session, request: ClaimRequest, *, now: datetime
) -> list[LeasedJob] | None:
    """Lease plain jobs without a survey, or return ``None`` if a survey is needed."""
    subqueues = begin_fast_claim(session.get_state(FastPathCache), request, now=now)
    if not subqueues:
        return None
    parameters = {"queues": list(request.queues), "now": now, **environment_sql_parameters(session)}
    served = SELECT_SERVED_QUEUES(session.executor, parameters)
    # A survey is needed if all queues are paused, or if one has a limit, a window or keyed jobs.
    if not served or any(row.limited or row.is_keyed for row in served):
        return None
    load_job_type_pauses(session, any_unfinished=served[0].any_type_pause, now=now)
    session.record_database_time(served[-1].clock)
    names = {row.name for row in served}
    subqueues = [subqueue for subqueue in subqueues if subqueue.queue in names]
    return session.database.lease_unlimited(
        session, request, subqueues, limit=request.size, now=now
    )
