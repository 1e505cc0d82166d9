"""How often a job has really started.

Its ``run`` counts claims. But a pump gives a claimed job back at once if the job's owner is closed,
or if the pump is shutting down. Such an attempt ends in the instant in which it began.
"""

from collections.abc import Iterable
from typing import Final
from uuid import UUID

from django.db.models import Count, F, OuterRef, Q, Subquery

from backwave_django.conf import get_config
from backwave_django.core.lifecycle.outcomes import OutcomeKind
from backwave_django.core.lifecycle.states import JobState
from backwave_django.models import Job, Outcome

_IS_GIVEN_BACK: Final = Q(
    kind=OutcomeKind.RELEASED.value,
    state=JobState.SCHEDULED.value,
    error_class=None,
    started_at=F("finished_at"),
)


def count_starts(job: Job) -> int:
    """Return how many of a job's claims may have called its function."""
    outcomes = Outcome.objects.using(get_config().database).filter(job_id=job.pk)
    return job.run and job.run - outcomes.filter(_IS_GIVEN_BACK).count()


def find_unstarted_jobs(jobs: Iterable[Job]) -> set[UUID]:
    """Return the jobs that have been claimed, but were given back each time.

    This takes a statement only if a job was claimed without using an attempt or succeeding.
    """
    started_states = {JobState.LEASED, JobState.SUCCEEDED}
    runs = {
        job.pk: job.run
        for job in jobs
        if job.run and not (job.spent or job.fingerprint) and job.state not in started_states
    }
    outcomes = Outcome.objects.using(get_config().database).filter(_IS_GIVEN_BACK, job_id__in=runs)
    counts = outcomes.values_list("job_id").annotate(count=Count("pk"))
    return {job_id for job_id, count in counts if count == runs[job_id]}


def count_given_back_subquery() -> Subquery:
    """Return how often the outer query's job was given back, or NULL if it never was."""
    outcomes = Outcome.objects.filter(_IS_GIVEN_BACK, job_id=OuterRef("pk"))
    return Subquery(outcomes.values("job_id").annotate(count=Count("pk")).values("count"))
