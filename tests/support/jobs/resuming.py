"""The retries and the history of a job that resumes."""

from datetime import timedelta

import backwave_django as backwave
from backwave_django.models import Outcome

SLOW = backwave.Retry(max_attempts=3, initial=timedelta(minutes=1), multiplier=1.0, jitter=0.0)


def kinds(handle):
    return [
        *Outcome.objects.filter(job_id=handle.id).order_by("run").values_list("kind", flat=True)
    ]
