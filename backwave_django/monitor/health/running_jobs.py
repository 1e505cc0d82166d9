"""The running jobs, and which of them are *hung*: they have shown no progress for too long."""

from collections import Counter
from collections.abc import Iterable, Mapping, Sequence
from contextlib import suppress
from datetime import datetime, timedelta
from functools import cached_property
from typing import Final, NamedTuple
from uuid import UUID

from django.db.models import F, Max, OuterRef, Subquery

from backwave_django.conf import get_config
from backwave_django.core.durations import clamp_seconds_to_duration
from backwave_django.core.lifecycle.attempt_counts import ALL_TIME
from backwave_django.core.lifecycle.outcomes import OutcomeKind
from backwave_django.core.lifecycle.trials import TrialStage
from backwave_django.jobs.declare.registry import registry
from backwave_django.models import AttemptCount, Checkpoint, Job, Lease
from backwave_django.monitor.health.stall_thresholds import DEFAULT_STALL_THRESHOLD
from backwave_django.monitor.pumps import ENDED_PUMP_STATES, PumpView

#: A job may take this many times as long as the longest successes of its type.
_HUNG_RUN_TIME_FACTOR: Final = 2
#: A job that still runs this long after its timeout is not going to be ended by it.
_TIMEOUT_MARGIN: Final = timedelta(minutes=5)
#: The maximum number of running jobs that are read.
_MAX_RUNNING_JOBS_READ: Final = 20_000


class RunningJob(NamedTuple):
    """A running job, with the times of its last signs of progress.

    ``active_at`` is when it last reported progress or logged a line. ``saved_at`` is when it last
    saved a checkpoint. Of the jobs that share a batch call, only the first, its leader, is read.
    """

    job_id: UUID
    pump_id: UUID
    queue: str
    limit_key: str | None
    acquired_at: datetime
    active_at: datetime | None
    wire_name: str
    schedule: str | None
    timeout_seconds: float | None
    saved_at: datetime | None
    trial: str | None

    @property
    def has_begun(self) -> bool:
        """False for a suspect of a crash that has a slot, but still waits for its turn to run."""
        return self.trial != TrialStage.WAITING

    @property
    def last_progress_at(self) -> datetime:
        """When the job last showed progress, or when it began if it has shown none."""
        return max(filter(None, (self.acquired_at, self.active_at, self.saved_at)))


def job_names_by_frequency(jobs: Iterable[RunningJob]) -> list[str]:
    """Return the job names of ``jobs``, the most frequent first."""
    return [name for name, _count in Counter(job.wire_name for job in jobs).most_common()]


class RunningJobReader:
    """A reader of the jobs that run on ``pumps`` at the time ``clock``. It reads them only once."""

    def __init__(self, pumps: Mapping[UUID, PumpView], *, clock: datetime) -> None:
        self._pumps = pumps
        self._clock = clock
        self._alias = get_config().database

    @cached_property
    def running_jobs(self) -> Sequence[RunningJob]:
        """The running jobs with an unexpired lease, on pumps that have not ended."""
        live_pump_ids = [
            pump_id
            for pump_id, view in self._pumps.items()
            if view.liveness not in ENDED_PUMP_STATES
        ]
        saves = Checkpoint.objects.filter(job_id=OuterRef("job_id")).order_by("-saved_at")
        leases = Lease.objects.using(self._alias).filter(
            pump_id__in=live_pump_ids, expires_at__gt=self._clock, leader=None
        )
        rows = leases.annotate(
            wire_name=F("job__wire_name"),
            schedule=F("job__schedule"),
            timeout_seconds=F("job__own_timeout_seconds"),
            saved_at=Subquery(saves.values("saved_at")[:1]),
        )
        return [
            *map(RunningJob._make, rows.values_list(*RunningJob._fields)[:_MAX_RUNNING_JOBS_READ])
        ]

    @cached_property
    def hung_jobs(self) -> frozenset[RunningJob]:
        """The running jobs that have shown no progress for too long.

        Jobs that a timeout will still end are left out. So are those whose type has succeeded after
        long runs, until they have been silent for twice as long as those runs took.
        """
        silent_jobs = [
            job for job in self.running_jobs if job.has_begun and self._has_no_recent_progress(job)
        ]
        rows = AttemptCount.objects.using(self._alias).filter(
            period=ALL_TIME,
            wire_name__in={job.wire_name for job in silent_jobs},
            kind=OutcomeKind.SUCCEEDED.value,
            number__gt=0,
        )
        # Each row sums up attempts of similar length, so the highest average is near the longest.
        longest_seconds_by_type = dict(
            rows.values_list("wire_name").annotate(s=Max(F("run_seconds") / F("number")))
        )
        return frozenset(
            job
            for job in silent_jobs
            if (self._clock - job.last_progress_at).total_seconds()
            > _HUNG_RUN_TIME_FACTOR * longest_seconds_by_type.get(job.wire_name, 0)
        )

    def _has_no_recent_progress(self, job: RunningJob) -> bool:
        """Return whether a job has long been silent, and no timeout is going to end it."""
        silent_for = self._clock - job.last_progress_at
        if silent_for <= DEFAULT_STALL_THRESHOLD:
            return False
        timeout = self._get_job_timeout(job)
        return timeout is None or self._clock - job.acquired_at > timeout + _TIMEOUT_MARGIN

    def _get_job_timeout(self, job: RunningJob) -> timedelta | None:
        """Return the timeout of a running job, or ``None`` if it has none.

        The job's own timeout comes first, then that of its type, and then that of its worker group.
        A Celery task may have its limit in its payload, which is read only if the type asks for it.
        """
        if job.timeout_seconds is not None:
            return clamp_seconds_to_duration(job.timeout_seconds)
        with suppress(Exception):  # Finding one of Django's tasks imports the project's code.
            job_type = registry.find(job.wire_name)
            payloads = Job.objects.using(self._alias).filter(pk=job.job_id).values_list("payload")
            if job_type and (limit := job_type._get_job_timeout(lambda: payloads.get()[0])):  # noqa: SLF001
                return limit
        group = get_config().groups.get(self._pumps[job.pump_id].pump.group)
        return None if group is None else group.timeout
