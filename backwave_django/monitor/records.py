"""One job as its handle shows it, and with all that happened to it."""

from __future__ import annotations

import json
from typing import TYPE_CHECKING

from backwave_django.core.outcomes import Failure, OutcomeKind
from backwave_django.core.states import Cause, JobState
from backwave_django.jobs.ports import JobHistory, JobProgress, JobRecord, PastAttempt
from backwave_django.models import Job, Lease, Outcome

if TYPE_CHECKING:
    from uuid import UUID


def read_record(job_id: UUID, *, using: str) -> JobRecord | None:
    """Return the job as it stands on the connection ``using``, or ``None``."""
    job = Job.objects.using(using).defer("payload").filter(pk=job_id).first()
    return None if job is None else record_of(job, lease=_lease_of(job, using=using))


def read_history(job_id: UUID, *, using: str) -> JobHistory | None:
    """Return the job with its attempts on the connection ``using``, or ``None``."""
    job = Job.objects.using(using).filter(pk=job_id).first()
    if job is None:
        return None
    running = job.state == JobState.LEASED
    # An attempt that has ended since the job was read is still running as far as this answer goes.
    # Ends without an attempt have no run.
    outcomes = Outcome.objects.using(using).filter(job_id=job_id, run__lte=job.run - running)
    lease = _lease_of(job, using=using)
    return JobHistory(
        record=record_of(job, lease=lease),
        payload=job.payload,
        attempts=tuple(map(_attempt, outcomes.order_by("run").defer("log"))),
        pump_id=None if lease is None else lease.pump_id,
        leased_at=None if lease is None else lease.acquired_at,
    )


def _lease_of(job: Job, *, using: str) -> Lease | None:
    if job.state != JobState.LEASED:
        return None
    return Lease.objects.using(using).filter(job_id=job.pk).first()


def _attempt(row: Outcome) -> PastAttempt:
    failure = None
    if row.error_class is not None:
        failure = Failure(row.error_class, row.message or "", row.traceback or "")
    return PastAttempt(
        kind=OutcomeKind(row.kind),
        pump_id=row.pump_id,
        started_at=row.started_at or row.finished_at,
        finished_at=row.finished_at,
        failure=failure,
    )


def progress_of(job: Job, *, lease: Lease | None) -> JobProgress | None:
    """Return the progress of the running attempt, or else the final progress of the last one."""
    if lease is not None:
        if lease.progress_done is None:
            return None
        return JobProgress(lease.progress_done, lease.progress_total, lease.progress_message or "")
    try:
        return JobProgress(*json.loads(job.progress)) if job.progress else None
    except (ValueError, TypeError):  # somebody has edited the row
        return None


def record_of(job: Job, *, lease: Lease | None = None) -> JobRecord:
    """Return a row as a record. The ``lease`` knows the progress of a running job."""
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
        progress=progress_of(job, lease=lease),
    )
