"""Enqueueing the observers' jobs for the jobs that a store operation has ended."""

from __future__ import annotations

from typing import TYPE_CHECKING

from backwave_django.core.lifecycle.checkpoints import Checkpoint, handle_key
from backwave_django.core.lifecycle.interruptions import was_interrupted_too_often
from backwave_django.core.lifecycle.observers import EndedJob
from tests.support.memory_store.enqueueing import enqueue
from tests.support.memory_store.rows import CheckpointRow

if TYPE_CHECKING:
    from tests.support.memory_store.rows import OutcomeRow
    from tests.support.memory_store.tables import Tables


def enqueue_observer_jobs(tables: Tables) -> None:
    """Enqueue a job for each observer of each job that has ended since the last call."""
    rows, tables.unobserved_outcomes = tables.unobserved_outcomes, []
    observers = tables.settings.observers
    pairs = [(job, row) for row in rows for job in observers.jobs(_build_ended_job(tables, row))]
    if pairs:
        enqueue(tables, [job for job, _row in pairs])
    for job, row in pairs:
        handle = Checkpoint(handle_key(row.job_id), row.job_id.hex, 1, 1)
        tables.checkpoints[job.id] = {handle.name: CheckpointRow(handle, 0, row.finished_at)}


def _build_ended_job(tables: Tables, row: OutcomeRow) -> EndedJob:
    job = tables.jobs[row.job_id]
    assert row.cause is not None, "an end has a cause"
    return EndedJob(
        job_id=row.job_id,
        wire_name=job.new.wire_name,
        queue=job.new.queue,
        state=row.state,
        cause=row.cause,
        attempt=row.attempt,
        run=row.run,
        finished_at=row.finished_at,
        error_class=None if row.failure is None else row.failure.error_class,
        message=None if row.failure is None else row.failure.message,
        tags=job.tags,
        about=job.new.about,
        trace=job.new.trace,
        owner=job.new.owner,
        is_marked=job.new.exemption == "marked",
        is_owner_closed=tables.is_owner_closed(job),
        is_interrupted_too_often=was_interrupted_too_often(
            cause=row.cause,
            at_most_once=job.at_most_once,
            interrupted=job.interrupted,
            blamed=job.blamed,
        ),
    )
