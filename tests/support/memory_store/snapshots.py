"""The whole visible state of the reference store as one value."""

from __future__ import annotations

import json
from typing import TYPE_CHECKING

from backwave_django.core.lifecycle.dependencies import has_parent_ended
from tests.support.memory_store.rows import Snapshot

if TYPE_CHECKING:
    from collections.abc import Mapping

    from tests.support.memory_store.rows import JobRow, LeaseRow, OutcomeRow, PumpRow, QueueRow
    from tests.support.memory_store.tables import Tables


def snapshot(tables: Tables) -> Snapshot:
    """Return a copy of the visible state, which later changes do not affect."""
    edges = [edge for by_child in tables.children.values() for edge in by_child.values()]
    return Snapshot(
        jobs={job.id: _job_columns(job) for job in tables.jobs.values()},
        leases={lease.job_id: _lease_columns(lease) for lease in tables.leases.values()},
        outcomes={
            job_id: tuple(map(_outcome_columns, rows))
            for job_id, rows in tables.outcomes.items()
            if rows
        },
        edges={(edge.parent, edge.child): (edge.mode, edge.settled) for edge in edges},
        unsettled={
            parent
            for parent in tables.settle_queue
            if has_parent_ended(tables.state_of(parent)) and tables.open_edges(parent)
        },
        queues={name: _queue_columns(row) for name, row in tables.queues.items()},
        limits=dict(tables.limits),
        buckets={key: bucket.full_at for key, bucket in tables.buckets.items()},
        pumps={pump_id: _pump_columns(row) for pump_id, row in tables.pumps.items()},
        actions=tuple(tables.actions),
        schedules=dict(tables.schedules),
        workflows=dict(tables.workflows),
        checkpoints={
            (job_id, name): row
            for job_id, saved in tables.checkpoints.items()
            for name, row in saved.items()
        },
    )


def _job_columns(job: JobRow) -> Mapping[str, object]:
    new = job.new
    return {
        "wire_name": new.wire_name,
        "queue": new.queue,
        "priority": new.priority,
        "payload": new.payload,
        "payload_version": new.payload_version,
        "limit_key": new.limit_key,
        "kept_key": None if job.terminal_at else job.kept_key,
        "share": new.share,
        "unique_key": new.unique_key,
        "workflow": new.workflow,
        "schedule": new.schedule,
        "scheduled_for": new.scheduled_for,
        "trace": new.trace,
        "own_retry": new.own_retry,
        "own_attempts": new.own_attempts,
        "own_timeout_seconds": new.own_timeout_seconds,
        "about": new.about,
        "owner": new.owner,
        "exemption": new.exemption,
        "created_at": job.created_at,
        "due_at": job.due_at,
        "deadline": job.deadline,
        "tags": json.loads(job.tags),
        "state": job.state,
        "run": job.run,
        "spent": job.spent,
        "lost": job.lost,
        "crashed": job.crashed,
        "interrupted": job.interrupted,
        "blamed": job.blamed,
        "at_most_once": job.at_most_once,
        "max_attempts": job.max_attempts,
        "output": job.output,
        "progress": job.progress,
        "item_record": job.item_record,
        "unroutable_since": job.unroutable_since,
        "cause": job.cause,
        "pending_parents": job.pending_parents,
        "terminal_at": job.terminal_at,
    }


def _lease_columns(lease: LeaseRow) -> Mapping[str, object]:
    return {
        "queue": lease.queue,
        "limit_key": lease.limit_key,
        "pump_id": lease.pump_id,
        "run": lease.run,
        "acquired_at": lease.acquired_at,
        "expires_at": lease.expires_at,
        "retry": lease.retry,
        "cancel_requested": lease.cancel_requested,
        "progress": lease.progress,
    }


def _outcome_columns(row: OutcomeRow) -> Mapping[str, object]:
    return {
        "run": row.run,
        "attempt": row.attempt,
        "kind": row.kind,
        "state": row.state,
        "cause": row.cause,
        "pump_id": row.pump_id,
        "started_at": row.started_at,
        "finished_at": row.finished_at,
        "failure": row.failure,
        "log": row.log,
        "next_due_at": row.next_due_at,
    }


def _queue_columns(row: QueueRow) -> Mapping[str, object]:
    return {
        "paused": row.paused,
        "paused_at": row.paused_at,
        "paused_until": row.paused_until,
        "paused_by": row.paused_by,
        "pause_reason": row.pause_reason,
        "window": row.window,
    }


def _pump_columns(row: PumpRow) -> Mapping[str, object]:
    return {
        "info": row.info,
        "health": row.health,
        "problem": row.problem,
        "executing": row.status.executing,
        "abandoned": row.status.abandoned,
        "succeeded": row.status.succeeded,
        "failed": row.status.failed,
        "memory_bytes": row.status.memory_bytes,
        "drain_requested": row.drain_requested,
        "seen_at": row.seen_at,
        "stopped_at": row.stopped_at,
    }
