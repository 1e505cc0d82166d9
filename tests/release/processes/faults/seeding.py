"""Sets up test data directly: the leases of a dead pump, and schedules."""

from datetime import timedelta
from uuid import UUID

from backwave_django import operations
from backwave_django.core.actions import Actor
from backwave_django.core.contract import ClaimRequest
from backwave_django.core.lifecycle.retries import Retry, RetryPolicies
from backwave_django.core.schedules.rules import ScheduleRule
from backwave_django.core.schedules.schedule import ScheduleSpec
from backwave_django.jobs.ids import new_id
from backwave_django.models import Job
from backwave_django.monitor import database_clock
from backwave_django.store import default_store
from tests.release.processes.faults import jobs

ACTOR = Actor(name="field", reason="a field case")
IMMEDIATE_RETRY = Retry(max_attempts=5, initial=timedelta(0), maximum=timedelta(0), jitter=0)


def claim_for_dead_pump(
    queue: str = "default", *, limit: int = 1, lease_seconds: float = 0.001
) -> UUID:
    """Claim due jobs for a pump that never registered, and return that pump's id."""
    pump_id = new_id()
    request = ClaimRequest(
        pump_id=pump_id,
        queues=(queue,),
        limit=limit,
        lease_duration=timedelta(seconds=lease_seconds),
        retries=RetryPolicies(default=IMMEDIATE_RETRY),
    )
    answer = default_store().claim(request, now=database_clock())
    assert answer.jobs
    return pump_id


def schedule_every_second(name: str = "ticking") -> None:
    """Create a schedule that runs each second."""
    job = jobs.tick.s().new_job()
    spec = ScheduleSpec(
        name=name,
        rule=ScheduleRule(every_seconds=1),
        wire_name=job.wire_name,
        queue=job.queue,
        payload=job.payload,
    )
    operations.save_schedule(spec, actor=ACTOR, now=database_clock())


def count_scheduled_jobs(name: str = "ticking") -> int:
    """How many jobs the schedule has made."""
    return Job.objects.filter(schedule=name).count()
