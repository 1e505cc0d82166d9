"""Queries for job handles and job functions: the record, history and ancestors of a job."""

import json
from collections import defaultdict
from collections.abc import Callable, Sequence
from datetime import datetime
from itertools import batched
from typing import Any, Final, NamedTuple
from uuid import UUID

from django.db.models import QuerySet

from backwave_django.conf import get_config
from backwave_django.core.lifecycle.interruptions import was_interrupted_too_often
from backwave_django.core.lifecycle.outcomes import Failure, OutcomeKind
from backwave_django.core.lifecycle.states import Cause, JobState
from backwave_django.jobs.masking.quotes import JobSecrets
from backwave_django.jobs.records import (
    JobHistory,
    JobProgress,
    JobRecord,
    PastAttempt,
    build_history,
    build_progress,
)
from backwave_django.jobs.runtime.context import current_context
from backwave_django.models import Dependency, Job, Lease, Outcome, Workflow
from backwave_django.monitor.jobs.open_waits import read_awaited_events
from backwave_django.monitor.migrations import RECENT_JOB_COLUMNS
from backwave_django.store.reads.querysets import ancestor_ids
from backwave_django.store.tenant_jobs import other_tenants_job_ids

#: SQLite allows 32,766 parameters in a statement.
_MAX_IDS_PER_QUERY: Final = 10_000


class _RecordRow(NamedTuple):
    """The columns of a job that its record needs."""

    pk: UUID
    wire_name: str
    queue: str
    state: str
    cause: str | None
    priority: int
    run: int
    spent: int
    due_at: datetime
    deadline: datetime | None
    created_at: datetime
    terminal_at: datetime | None
    tags: dict[str, Any]
    output: str | None
    progress: str | None


def read_record(job_id: UUID, *, using: str | None = None) -> JobRecord | None:
    """Return the job in its current state, or ``None`` if it does not exist.

    ``using`` is the alias of another database connection to read from.
    """
    using = using or get_config().database
    job = jobs_with_leases(using).defer("payload", *RECENT_JOB_COLUMNS).filter(pk=job_id).first()
    if job is None or other_tenants_job_ids(pk=job_id):
        return None
    return to_job_record(
        job,
        lease=getattr(job, "lease", None),
        waiting_for=read_awaited_events([job], using=using).get(job.pk, ()),
    )


def read_history(
    job_id: UUID, *, using: str | None = None, masked: bool = False
) -> JobHistory | None:
    """Return the job with its attempts, or ``None`` if it does not exist.

    ``using`` is the alias of another database connection to read from. With ``masked``, the job's
    secrets are masked in its errors. That always happens if the caller is another job: it may quote
    these errors in its own, which are masked only for its own secrets.
    """
    return next(iter(read_histories([job_id], using=using, masked=masked)), None)


def read_histories(
    job_ids: Sequence[UUID], *, using: str | None = None, masked: bool = False
) -> list[JobHistory]:
    """Return the histories of the jobs that still exist, in order; see ``read_history``."""
    using = using or get_config().database
    rows = jobs_with_leases(using).defer(*RECENT_JOB_COLUMNS)
    histories = []
    for start in range(0, len(job_ids), _MAX_IDS_PER_QUERY):
        batch = job_ids[start : start + _MAX_IDS_PER_QUERY]
        visible = set(batch) - other_tenants_job_ids(pk__in=batch)
        by_id = {job.pk: job for job in rows.filter(pk__in=visible)}
        jobs = [by_id[job_id] for job_id in batch if job_id in by_id]
        outcomes = defaultdict(list)
        for row in (
            Outcome.objects.using(using)
            .filter(job_id__in=by_id)
            .order_by("job_id", "run")
            .defer("log", "leader", "followers", "outage_key")
        ):
            outcomes[row.job_id].append(row)
        events = read_awaited_events(jobs, using=using)
        histories += [
            _build_history(job, outcomes[job.pk], masked=masked, waiting_for=events.get(job.pk, ()))
            for job in jobs
        ]
    return histories


def _build_history(
    job: Job, outcomes: Sequence[Outcome], *, masked: bool, waiting_for: tuple[str, ...]
) -> JobHistory:
    lease: Lease | None = getattr(job, "lease", None)
    # An attempt that has ended since the job was read is still running as far as this result goes.
    # An outcome without a run, which is left out too, ended the job outside any attempt.
    last_run = job.run - 1 if job.state == JobState.LEASED else job.run
    reader = current_context.get()
    is_other_job = reader is not None and reader.job_id != job.pk
    mask = JobSecrets(job.wire_name, job.payload).mask_quotes if masked or is_other_job else str
    return build_history(
        record=to_job_record(job, lease=lease, waiting_for=waiting_for),
        payload=job.payload,
        payload_version=job.payload_version,
        attempts=tuple(
            _outcome_to_past_attempt(row, mask)
            for row in outcomes
            if row.run is not None and row.run <= last_run
        ),
        pump_id=None if lease is None else lease.pump_id,
        leased_at=None if lease is None else lease.acquired_at,
        is_interrupted_too_often=was_interrupted_too_often(
            cause=job.cause,
            at_most_once=job.at_most_once,
            interrupted=job.interrupted,
            blamed=job.blamed,
        ),
    )


def jobs_with_leases(using: str, *, with_logs: bool = False) -> QuerySet[Job]:
    """Return jobs that are read together with their leases.

    An attempt's end moves its progress from the lease to the job, so two reads could miss it.
    """
    jobs = Job.objects.using(using).select_related("lease")
    if with_logs:
        return jobs
    # A project's data migration may read jobs before the last three columns exist.
    return jobs.defer("lease__log", "lease__stack", "lease__sampled_at", "lease__leader")


def _outcome_to_past_attempt(row: Outcome, mask: Callable[[str], str]) -> PastAttempt:
    failure = None
    if row.error_class is not None:
        failure = Failure(row.error_class, mask(row.message or ""), mask(row.traceback or ""))
    return PastAttempt(
        kind=OutcomeKind(row.kind),
        pump_id=row.pump_id,
        started_at=row.started_at or row.finished_at,
        finished_at=row.finished_at,
        failure=failure,
    )


def get_job_progress(job: Job | _RecordRow, *, lease: Lease | None) -> JobProgress | None:
    """Return the running attempt's progress, or else the last that an earlier one reported."""
    if lease is not None and lease.progress_done is not None:
        return build_progress(
            lease.progress_done,
            lease.progress_total,
            lease.progress_message or "",
            lease.progress_data,
            wire_name=job.wire_name,
        )
    if not job.progress:
        return None
    try:
        return build_progress(*json.loads(job.progress), wire_name=job.wire_name)
    except ValueError, TypeError:  # the row was edited outside Backwave
        return None


def to_job_record(
    job: Job | _RecordRow, *, lease: Lease | None = None, waiting_for: tuple[str, ...] = ()
) -> JobRecord:
    """Convert a job's row to a ``JobRecord``.

    The progress of a running job comes from ``lease``.
    """
    return JobRecord(
        id=job.pk,
        wire_name=job.wire_name,
        queue=job.queue,
        state=JobState(job.state),
        cause=None if job.cause is None else Cause(job.cause),
        priority=-job.priority,
        run=job.run,
        spent=job.spent,
        due_at=job.due_at,
        deadline=job.deadline,
        created_at=job.created_at,
        terminal_at=job.terminal_at,
        tags=job.tags,
        output=job.output,
        progress=get_job_progress(job, lease=lease),
        waiting_for=waiting_for,
    )


#: A lookup of the only ancestor of a type needs two rows to detect that there is another.
_MAX_ANCESTORS_READ: Final = 2


class DatabaseAncestors:
    """A reader of a job's parents and ancestors, on the calling thread's Django connection."""

    def parents(self, job_id: UUID) -> tuple[JobRecord, ...]:
        """Return the parents of a job, in the order in which its ``after=`` named them."""
        # The dependencies of ``after=`` have no kind, unlike those of lines and of ``ctx.gather``.
        edges = Dependency.objects.using(get_config().database).filter(child_id=job_id, kind=None)
        return self.records(list(edges.order_by("id").values_list("parent_id", flat=True)))

    def records(self, job_ids: Sequence[UUID]) -> tuple[JobRecord, ...]:
        """Return the records of the jobs that still exist, in the order of ``job_ids``."""
        # A gather has thousands of jobs, and a model instance costs more than all the rest.
        rows = Job.objects.using(get_config().database).values_list(*_RecordRow._fields)
        records = {
            row.pk: to_job_record(row)
            for batch in batched(job_ids, _MAX_IDS_PER_QUERY, strict=False)
            for row in map(_RecordRow._make, rows.filter(pk__in=batch))
        }
        return tuple(records[job_id] for job_id in job_ids if job_id in records)

    def ancestor(self, job_id: UUID, wanted: UUID) -> JobRecord | None:
        """Return the job ``wanted`` if it is an ancestor of ``job_id``; otherwise ``None``."""
        job = _ancestor_queryset(job_id).filter(pk=wanted).first()
        return None if job is None else to_job_record(job)

    def find_ancestors_by_type(
        self, job_id: UUID, wire_names: Sequence[str]
    ) -> tuple[JobRecord, ...]:
        """Return up to two ancestors of a job type.

        Two are enough to tell whether there is exactly one.
        """
        ancestors = _ancestor_queryset(job_id).filter(wire_name__in=wire_names)[
            :_MAX_ANCESTORS_READ
        ]
        return tuple(map(to_job_record, ancestors))

    def find_step_job_id(self, workflow_id: UUID, name: str) -> UUID | None:
        """Return the ID of the job that is the step ``name`` of a workflow, or ``None``."""
        workflows = Workflow.objects.using(get_config().database).filter(pk=workflow_id)
        steps = workflows.values_list("steps", flat=True).first()
        job_id = (steps or {}).get(name)
        return None if job_id is None else UUID(job_id)


def _ancestor_queryset(job_id: UUID) -> QuerySet[Job]:
    jobs = Job.objects.using(get_config().database).defer("payload", *RECENT_JOB_COLUMNS)
    return jobs.filter(pk__in=ancestor_ids(job_id))
