"""Commands and outcomes that several tests of the driver expect."""

from datetime import datetime

from backwave_django.core.driver import commands as c
from backwave_django.core.lifecycle.outcomes import Failure, Outcome, OutcomeKind
from backwave_django.core.lifecycle.states import Cause, JobState
from tests.support.core.drivers import (
    SECOND,
    T0,
    at,
    job,
    lease,
)

STOPPING = c.SignalStopping(max_wait=28 * SECOND)
DRAINED = c.Exit(abandoned=0, unrecorded=0)
HURRY = {"shop.pack": at(3) - T0}


def timed_out(number: int, *, now: datetime, last: bool = False) -> Outcome:
    return Outcome(
        lease_id=lease(number),
        job_id=job(number).job_id,
        kind=OutcomeKind.TIMED_OUT,
        state=JobState.DEAD_LETTERED if last else JobState.SCHEDULED,
        cause=Cause.TIMED_OUT if last else None,
        due_at=None if last else now + (at(10) - T0),
        started_at=T0,
        finished_at=now,
        failure=Failure("backwave_django.JobTimedOut", "exceeded its timeout of 3 s"),
    )
