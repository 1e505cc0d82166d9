"""Reads a database store's visible state, in the shape of the reference store's snapshot."""

import json
from collections.abc import Iterable, Mapping
from datetime import timedelta
from itertools import groupby
from typing import Any
from uuid import UUID

from django.db import connections
from django.db.models import Model

from backwave_django import models
from backwave_django.core.lifecycle.checkpoints import Checkpoint
from backwave_django.core.lifecycle.job import EdgeMode
from backwave_django.core.lifecycle.leases import PumpInfo
from backwave_django.core.lifecycle.outcomes import Failure
from backwave_django.core.lifecycle.states import TERMINAL_JOB_STATES
from backwave_django.core.limits.keys import LimitSpec, limit_source_for_key
from backwave_django.core.limits.rates import parse_stored_rate
from backwave_django.core.schedules.rules import ScheduleRule
from backwave_django.core.schedules.schedule import ScheduleRow, ScheduleSpec
from tests.support.flushing import non_empty_tables
from tests.support.memory_store import Snapshot
from tests.support.memory_store.rows import ActionRow, CheckpointRow, WorkflowRow

Row = Mapping[str, Any]

_JOB_COLUMNS = (
    *("wire_name", "queue", "payload", "payload_version", "limit_key", "share", "unique_key"),
    *("workflow", "schedule", "scheduled_for", "trace", "created_at", "due_at", "deadline"),
    *(
        "tags",
        "state",
        "run",
        "spent",
        "lost",
        "crashed",
        "at_most_once",
        "max_attempts",
        "output",
        "progress",
        "unroutable_since",
        "cause",
    ),
    *("pending_parents", "terminal_at", "own_retry", "own_attempts", "own_timeout_seconds"),
    "about",
    "owner",
    "exemption",
    "item_record",
)
_LEASE_COLUMNS = (
    *("queue", "limit_key", "pump_id", "run", "acquired_at", "expires_at", "retry"),
    "cancel_requested",
)
_OUTCOME_COLUMNS = (
    *("run", "attempt", "kind", "state", "cause", "pump_id", "started_at", "finished_at"),
    *("log", "next_due_at"),
)
_QUEUE_COLUMNS = ("paused", "paused_at", "paused_until", "paused_by", "pause_reason", "window")
_PUMP_COLUMNS = (
    *("health", "problem", "executing", "abandoned", "succeeded", "failed", "memory_bytes"),
    *("drain_requested", "seen_at", "stopped_at"),
)
_SCHEDULE_SPEC_COLUMNS = (
    *("name", "wire_name", "queue", "priority", "payload", "payload_version", "limit_key"),
    *("share", "about", "job_owner", "even_if_closed", "catch_up", "no_overlap"),
)
_SCHEDULE_COLUMNS = (
    *("owner", "enabled", "retired_at", "cursor", "next_at", "skipped"),
    *("last_skipped_at", "last_skip_reason", "problem", "created_at", "missed_at", "shape"),
)
_PUMP_INFO_COLUMNS = (
    *("id", "group", "node", "hostname", "pid", "boot_id", "pid_namespace", "version"),
    *("pool_size", "started_at"),
)


def _convert_job(row):
    counts = {name: row[name] or 0 for name in ("interrupted", "blamed")}
    # An ended job has its key only until some claim has announced the free slot.
    kept = {"kept_key": None if row["terminal_at"] else row["kept_key"]}
    return _select_columns(row, _JOB_COLUMNS) | {"priority": -row["priority"]} | counts | kept


def observe_database(using: str = "default") -> Snapshot:
    """Read every table."""
    non_empty = non_empty_tables(connections[using])

    def read(model: type[Model], *order: str) -> Iterable[Row]:
        if model._meta.db_table not in non_empty:
            return ()
        rows = model._default_manager.using(using).values()
        return rows.order_by(*order) if order else rows

    jobs = {row["id"]: row for row in read(models.Job)}
    edges = list(read(models.Dependency))
    waiting = {row["parent_id"] for row in read(models.SettleQueue)}
    _check_live_keys(jobs, edges)
    return Snapshot(
        jobs={job_id: _convert_job(row) for job_id, row in jobs.items()},
        leases={row["job_id"]: _convert_lease(row) for row in read(models.Lease)},
        outcomes=_convert_outcomes(read(models.Outcome, "job_id", "id")),
        edges={
            (row["parent_id"], row["child_id"]): (EdgeMode(row["mode"]), row["settled"])
            for row in edges
        },
        unsettled={
            row["parent_id"]
            for row in edges
            if row["parent_id"] in waiting
            and not row["settled"]
            and (
                row["parent_id"] not in jobs
                or jobs[row["parent_id"]]["state"] in TERMINAL_JOB_STATES
            )
        },
        queues={row["name"]: _select_columns(row, _QUEUE_COLUMNS) for row in read(models.Queue)},
        limits={row["key"]: _convert_limit(row) for row in read(models.Limit)},
        buckets={row["key"]: row["full_at"] for row in read(models.Bucket)},
        pumps={row["id"]: _convert_pump(row) for row in read(models.Pump)},
        actions=tuple(_convert_action(row) for row in read(models.OperatorAction, "id")),
        schedules={row["name"]: _convert_schedule(row) for row in read(models.Schedule)},
        workflows={row["id"]: _convert_workflow(row) for row in read(models.Workflow)},
        checkpoints={
            (row["job_id"], row["name"]): CheckpointRow(
                Checkpoint(row["name"], row["value"], row["version"], row["saves"]),
                row["run"],
                row["saved_at"],
            )
            for row in read(models.Checkpoint)
        },
    )


def _select_columns(row: Row, names: Iterable[str]) -> dict[str, object]:
    return {name: row[name] for name in names}


def _check_live_keys(jobs: Mapping[UUID, Row], edges: Iterable[Row]) -> None:
    """Assert that ``unique_live`` is set exactly while its job is unfinished and last in line."""
    unfinished = {job_id for job_id, row in jobs.items() if row["state"] not in TERMINAL_JOB_STATES}
    keys = {job_id: row["unique_key"] for job_id, row in jobs.items()}
    waits = [row for row in edges if row["kind"] != "gather" and not row["settled"]]
    lines = [row for row in waits if keys.get(row["parent_id"]) == keys.get(row["child_id"])]
    followed = {row["parent_id"] for row in lines if row["child_id"] in unfinished}
    for row in jobs.values():
        live = row["unique_key"] if row["id"] in unfinished and row["id"] not in followed else None
        assert row["unique_live"] == live, f"unique_live of {row['id']}: {row['unique_live']!r}"


def _convert_lease(row: Row) -> dict[str, object]:
    progress = None
    if row["progress_done"] is not None:
        progress = (row["progress_done"], row["progress_total"], row["progress_message"] or "")
    return _select_columns(row, _LEASE_COLUMNS) | {"progress": progress}


def _convert_limit(row: Row) -> LimitSpec:
    assert row["source"] == limit_source_for_key(row["key"])
    return LimitSpec(row["limit"], parse_stored_rate(row["rate"]))


def _convert_outcomes(rows: Iterable[Row]) -> dict[UUID, tuple[dict[str, object], ...]]:
    return {
        job_id: tuple(
            _select_columns(row, _OUTCOME_COLUMNS) | {"failure": _convert_failure(row)}
            for row in group
        )
        for job_id, group in groupby(rows, key=lambda row: row["job_id"])
    }


def _convert_failure(row: Row) -> Failure | None:
    if row["error_class"] is None:
        return None
    detail = (row[name] or "" for name in ("message", "traceback", "fingerprint"))
    return Failure(row["error_class"], *detail)


def _convert_pump(row: Row) -> dict[str, object]:
    info = PumpInfo(
        **_select_columns(row, _PUMP_INFO_COLUMNS),  # type: ignore[arg-type]  # columns of one row
        queues=tuple(row["queues"]),
        wire_names=tuple(sorted(row["wire_names"].items())),
        settings=row["settings"],
        lease_duration=timedelta(seconds=row["lease_seconds"]),
    )
    return _select_columns(row, _PUMP_COLUMNS) | {"info": info}


def _convert_schedule(row: Row) -> ScheduleRow:
    rule = ScheduleRule(**{name: row[name] for name in ("cron", "every_seconds", "timezone")})
    spec_fields = {name: row[name] for name in _SCHEDULE_SPEC_COLUMNS}
    spec = ScheduleSpec(rule=rule, tags=json.dumps(row["tags"] or {}), **spec_fields)
    return ScheduleRow(spec=spec, **{name: row[name] for name in _SCHEDULE_COLUMNS})


def _convert_workflow(row: Row) -> WorkflowRow:
    steps = {name: UUID(job_id) for name, job_id in row["steps"].items()}
    return WorkflowRow(
        name=row["name"],
        created_at=row["created_at"],
        size=row["size"],
        steps=steps,
        cancelled_at=row["cancelled_at"],
        restarted_as=row["restarted_as"],
        restart_of=row["restart_of"],
        deleted_state=row["deleted_state"],
    )


def _convert_action(row: Row) -> ActionRow:
    user_id = None if row["actor_id"] is None else str(row["actor_id"])
    names = ("action", "target_kind", "target", "reason", "before", "after", "result")
    return ActionRow(
        row["at"], row["actor_name"], row["source"], user_id, *(row[name] for name in names)
    )
