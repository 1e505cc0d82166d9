"""The jobs that are about one thing, such as an order, for the people who look after that."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final, NamedTuple

from backwave_django.conf import get_config
from backwave_django.core.states import JobState
from backwave_django.models import Job
from backwave_django.monitor.details import SENSITIVE_JOB
from backwave_django.monitor.surroundings import Surroundings
from backwave_django.monitor.why import headline, standing

if TYPE_CHECKING:
    from collections.abc import Sequence
    from datetime import datetime

#: Jobs that are shown. The list of jobs has all of them.
MOST_SHOWN: Final = 10


class JobAbout(NamedTuple):
    """A job with the one reason to read first; there is none for a job that succeeded."""

    job: Job
    reason: str


def jobs_about(text: str, *, clock: datetime) -> Sequence[JobAbout]:
    """Return the jobs about a subject that have not ended, then those that ended last."""
    jobs = Job.objects.using(get_config().database).filter(about=text).defer(*SENSITIVE_JOB)
    ordered = jobs.order_by("-terminal_at", "-pk")  # also where it is NULL: that is the index's
    alive = list(ordered.filter(terminal_at__isnull=True)[:MOST_SHOWN])
    ended = ordered.filter(terminal_at__isnull=False)
    found = [*alive, *ended[: MOST_SHOWN - len(alive)]]
    around = Surroundings(alive, clock=clock)

    def reason(job: Job) -> str:
        return "" if job.state == JobState.SUCCEEDED else headline(standing(job, clock, around))

    return [JobAbout(job, reason(job)) for job in found]
