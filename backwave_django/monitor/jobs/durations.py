"""How long finished jobs ran."""

from collections.abc import Iterable
from datetime import datetime, timedelta
from uuid import UUID

from backwave_django.conf import get_config
from backwave_django.models import Job, Outcome


def measure_attempt(started_at: datetime, finished_at: datetime) -> timedelta:
    """Return how long an attempt ran. Its times may come from two clocks, which can disagree."""
    return max(finished_at - started_at, timedelta(0))


def read_last_attempt_durations(jobs: Iterable[Job]) -> dict[UUID, timedelta]:
    """Return how long the last attempt of each finished job took, in at most one statement.

    Jobs that never started are left out.
    """
    last_runs = {job.pk: job.run for job in jobs if job.terminal_at and job.run}
    rows = (
        Outcome.objects.using(get_config().database)
        .filter(job_id__in=list(last_runs), run__in=set(last_runs.values()))
        .values_list("job_id", "run", "started_at", "finished_at")
    )
    return {
        job_id: measure_attempt(started_at, finished_at)
        for job_id, run, started_at, finished_at in rows
        if started_at and run == last_runs[job_id]
    }
