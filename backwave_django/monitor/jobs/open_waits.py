"""The sleeps, events and gathers at which jobs have paused.

A job that pauses saves what it is waiting for in ``Checkpoint`` rows, with the number of its
``run``. Those waits are *open* until the job runs again.
"""

import json
from collections.abc import Sequence
from datetime import datetime
from typing import Final
from uuid import UUID

from django.db.models import OuterRef, Q, QuerySet
from django.utils.translation import gettext_lazy

from backwave_django.conf import get_config
from backwave_django.core.lifecycle.checkpoints import (
    ALL_WAITS_CHECKPOINT,
    CHOICES_CHECKPOINT,
    WAITING_CHECKPOINT,
    Wait,
    WaitKind,
    decode_waits,
    event_key,
)
from backwave_django.core.lifecycle.states import JobState
from backwave_django.jobs import ports
from backwave_django.models import Checkpoint, Job
from backwave_django.monitor.jobs.filters import has_rows_condition
from backwave_django.monitor.jobs.lines import read_line_labels

_WAITING_STATE_LABELS: Final = {
    WaitKind.EVENT: gettext_lazy("waiting for an event"),
    WaitKind.GATHER: gettext_lazy("gathering"),
    WaitKind.SNOOZE: gettext_lazy("sleeping"),
}


def checkpoint_queryset(using: str | None = None) -> QuerySet[Checkpoint]:
    """Return all checkpoints, in the configured database unless ``using`` names another."""
    return Checkpoint.objects.using(using or get_config().database)


def get_open_waits(job: Job) -> Sequence[Wait]:
    """Return the sleeps, events and gathers that a job is waiting for now."""
    if not hasattr(job, "waits"):
        prefetch_open_waits([job])
    waits: Sequence[Wait] = vars(job)["waits"]
    return waits


def read_awaited_events(jobs: Sequence[Job], *, using: str) -> dict[UUID, tuple[str, ...]]:
    """Return, by job ID, the events that jobs have paused for, and that can still be sent."""
    paused = [job for job in jobs if job.run and job.state == JobState.SCHEDULED]
    prefetch_open_waits(paused, using=using)
    waits = {
        (job.pk, event_key(wait.name)): wait
        for job in paused
        for wait in get_open_waits(job)
        if wait.kind is WaitKind.EVENT
    }
    if not waits:
        return {}
    job_ids = {job_id for job_id, _key in waits}
    keys = {key for _job_id, key in waits}
    events = checkpoint_queryset(using).filter(job_id__in=job_ids, name__in=keys)
    sent = set(events.values_list("job_id", "name"))
    now = ports.get_ports().now()
    names: dict[UUID, tuple[str, ...]] = {}
    for (job_id, key), wait in waits.items():
        if (job_id, key) not in sent and wait.until and wait.until > now:
            names[job_id] = (*names.get(job_id, ()), wait.name)
    return names


def read_event_choices(job: Job) -> dict[str, dict[str, str]]:
    """Return the ``choices`` of a job's current waits: encoded values, by event and by label."""
    rows = checkpoint_queryset().filter(job_id=job.pk, name=CHOICES_CHECKPOINT, run=job.run)
    choices: dict[str, dict[str, str]] = json.loads(
        rows.values_list("value", flat=True).first() or "{}"
    )
    return choices


def has_open_wait_condition() -> Q:
    """Match the scheduled jobs that are paused at a sleep or an event, like ``get_open_waits``."""
    waits = Checkpoint.objects.filter(
        job_id=OuterRef("pk"), name=WAITING_CHECKPOINT, run=OuterRef("run")
    )
    # A job with a fingerprint has failed, so it is waiting for a retry instead.
    return Q(run__gt=0, fingerprint__isnull=True) & has_rows_condition(waits)


def prefetch_open_waits(jobs: Sequence[Job], *, using: str | None = None) -> None:
    """Load what each job is waiting for, and cache it on the ``Job`` object.

    This takes one statement.
    """
    values: dict[UUID, dict[str, str]] = {}
    # Only a job that has run, is waiting again and has not failed can be paused at a wait.
    runs = {
        job.pk: job.run
        for job in jobs
        if job.run
        and job.state in {JobState.SCHEDULED, JobState.AWAITING}
        and job.fingerprint is None
        and getattr(job, "has_saved", True)  # read_job() notes if it has no checkpoints.
    }
    if runs:
        rows = checkpoint_queryset(using).filter(
            job_id__in=runs, name__in=[WAITING_CHECKPOINT, ALL_WAITS_CHECKPOINT]
        )
        for job_id, run, name, value in rows.values_list("job_id", "run", "name", "value"):
            if run == runs[job_id]:  # The waits of earlier runs are over.
                values.setdefault(job_id, {})[name] = value
    for job in jobs:
        vars(job)["waits"] = decode_waits(values.get(job.pk, {}))


def read_wait_labels(jobs: Sequence[Job], *, clock: datetime) -> dict[UUID, str]:
    """Return a label for each job that is in a wait, by job ID.

    Examples are "sleeping" and "in line".
    """
    prefetch_open_waits([job for job in jobs if not hasattr(job, "waits")])
    labels = {}
    for job in jobs:
        kinds = {wait.kind for wait in get_open_waits(job)}
        if kinds and (job.state == JobState.AWAITING or job.due_at > clock):
            labels[job.pk] = next(
                str(text) for kind, text in _WAITING_STATE_LABELS.items() if kind in kinds
            )
    maybe_in_line = (job for job in jobs if job.state == JobState.AWAITING and job.unique_key)
    return read_line_labels(maybe_in_line) | labels
