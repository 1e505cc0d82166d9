"""The jobs that are about one subject, such as an order."""

from __future__ import annotations

from collections.abc import Sequence
from datetime import datetime
from typing import Final, NamedTuple

from backwave_django.conf import get_config
from backwave_django.core.lifecycle.states import JobState
from backwave_django.jobs.runtime.carried import load_tenants
from backwave_django.models import Job
from backwave_django.monitor.jobs.claim_context import ClaimContext
from backwave_django.monitor.jobs.details import SENSITIVE_JOB
from backwave_django.monitor.jobs.explain import headline, iter_reasons
from backwave_django.monitor.jobs.selection import of_tenant
from backwave_django.store import load_database

#: Jobs that are shown. The list of jobs has all of them.
MAX_SHOWN: Final = 10


class JobAbout(NamedTuple):
    """A job with the one reason to read first; there is none for a job that succeeded."""

    job: Job
    reason: str


def jobs_about(text: str, *, clock: datetime, pauses: bool = True) -> Sequence[JobAbout]:
    """Return the jobs about a subject that have not ended, then those that ended last."""
    jobs = of_tenant(Job.objects.using(get_config().database))
    jobs = jobs.filter(about=text).defer(*SENSITIVE_JOB)
    if (tenants := load_tenants()) and not tenants.private_schema() and tenants.has_own_rows(text):
        # In a tenant, the same key names another row than in the public schema.
        jobs = jobs.exclude(tags__has_key=tenants.KEY)
    ordered = jobs.order_by("-terminal_at", "-pk")  # the index has this order, also for NULL
    # Some databases sort if the order names a constant column.
    newest = jobs.order_by("-pk") if load_database(jobs.db).is_stepwise else ordered
    alive = list(newest.filter(terminal_at__isnull=True)[:MAX_SHOWN])
    ended = ordered.filter(terminal_at__isnull=False)
    found = [*alive, *ended[: MAX_SHOWN - len(alive)]]
    around = ClaimContext(alive, clock=clock, pauses=pauses)

    def reason(job: Job) -> str:
        return "" if job.state == JobState.SUCCEEDED else headline(iter_reasons(job, clock, around))

    return [JobAbout(job, reason(job)) for job in found]
