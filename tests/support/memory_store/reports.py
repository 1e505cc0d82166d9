"""Reporting: recording outcomes, fenced by their leases."""

from __future__ import annotations

import dataclasses
import json
from typing import TYPE_CHECKING

from msgspec.structs import replace

from backwave_django.core.bounds import MAX_UNROUTABLE_DELAY
from backwave_django.core.contract import ReportResult
from backwave_django.core.errors import StoreUnavailable
from backwave_django.core.lifecycle.outcomes import (
    OutcomeKind,
    ReportedOutcome,
    ReportStatus,
    UnroutableReason,
)
from backwave_django.core.lifecycle.states import TERMINAL_JOB_STATES, Cause, JobState
from backwave_django.core.limits.holds import extend_outage, find_awaited_outage
from tests.support.memory_store.kept_slots import keep_or_free_slot
from tests.support.memory_store.lease_endings import (
    NextJobState,
    OutcomeFields,
    clear_unroutable_if_started,
    end_lease,
    settle_dependents,
)
from tests.support.memory_store.owners import stop_jobs

if TYPE_CHECKING:
    from collections.abc import Sequence
    from datetime import datetime, timedelta
    from uuid import UUID

    from backwave_django.core.lifecycle.outcomes import NextCall, Outcome
    from tests.support.memory_store.rows import JobRow
    from tests.support.memory_store.tables import Tables


def report(tables: Tables, outcomes: Sequence[Outcome], *, now: datetime) -> ReportResult:
    """Record ``outcomes``, then update their jobs' dependents; see the contract."""
    ended: list[UUID] = []
    rows = tuple(_record_outcome(tables, outcome, ended, now=now) for outcome in outcomes)
    released = [
        outcome.job_id
        for outcome, row in zip(outcomes, rows, strict=True)
        if outcome.is_owner_closed and row.verdict is ReportStatus.APPLIED
    ]
    stop_jobs(tables, released, now=now)
    settle_dependents(tables, ended, now=now)
    return ReportResult(rows=rows, clock=tables.clock())


def report_in_transaction(
    tables: Tables, outcome: Outcome, *others: Outcome, max_wait: timedelta | None, now: datetime
) -> ReportedOutcome:
    """Record the success of an atomic job. A locked row counts as a lock wait that timed out."""
    for each in others:  # The caller would roll the rest back.
        if each.lease_id not in tables.leases:
            return ReportedOutcome(each.lease_id, ReportStatus.STALE)
        if tables.is_held(each.lease_id, each.job_id):
            raise StoreUnavailable(f"job {each.job_id} is held, for longer than {max_wait}")
    (row,) = report(tables, [outcome], now=now).rows
    if row.verdict is ReportStatus.APPLIED:
        report(tables, others, now=now)
    if row.verdict is ReportStatus.BUSY:
        raise StoreUnavailable(f"job {outcome.job_id} is held, for longer than {max_wait}")
    return row


def has_run_succeeded(tables: Tables, *, job_id: UUID, run: int) -> bool:
    """Tell whether a run of a job has succeeded."""
    history = tables.outcomes.get(job_id, ())
    return any(row.run == run and row.kind is OutcomeKind.SUCCEEDED for row in history)


def _record_outcome(
    tables: Tables, outcome: Outcome, ended: list[UUID], *, now: datetime
) -> ReportedOutcome:
    """Record one outcome if its lease exists. Add the job to ``ended`` if it is now terminal."""
    lease = tables.leases.get(outcome.lease_id)
    if lease is None or lease.job_id not in tables.jobs:
        return ReportedOutcome(outcome.lease_id, ReportStatus.STALE)
    if tables.is_held(lease.id, lease.job_id):
        return ReportedOutcome(outcome.lease_id, ReportStatus.BUSY)
    job = tables.jobs[lease.job_id]
    ending = NextJobState(outcome.state, outcome.due_at, outcome.cause)
    if outcome.kind is OutcomeKind.UNROUTABLE:
        ending = _next_state_for_unroutable(tables, job, outcome, lease.pump_id, now=now)
    record = OutcomeFields(
        outcome.kind, outcome.started_at, outcome.finished_at, outcome.failure, outcome.log
    )
    state = end_lease(tables, lease, ending, record, now=now)
    job.interrupted += outcome.is_interruption
    job.blamed += outcome.is_blamed
    job.retrying_since = outcome.retrying_since if outcome.uses_attempt else job.retrying_since
    clear_unroutable_if_started(job, outcome.kind)
    _save_holds(tables, outcome)
    _save_batch_columns(job, outcome)
    if outage_key := find_awaited_outage(outcome.holds):
        tables.outcomes[job.id] = [
            dataclasses.replace(row, outage_key=outage_key) if row.run == job.run else row
            for row in tables.outcomes[job.id]
        ]
    if outcome.next_call is not None:
        _replace_call(tables, job, outcome.next_call)
    if state in TERMINAL_JOB_STATES:
        ended.append(job.id)
    if state is JobState.SUCCEEDED or outcome.output is not None:
        job.output = outcome.output
    job.progress = outcome.progress or job.progress
    if outcome.tags is not None:
        job.tags = json.dumps({**json.loads(job.tags), **json.loads(outcome.tags)})
    return ReportedOutcome(outcome.lease_id, ReportStatus.APPLIED, state)


def _save_batch_columns(job: JobRow, outcome: Outcome) -> None:
    if outcome.batch_key is not None:
        job.new = replace(job.new, batch_key=outcome.batch_key)
    if job.state is JobState.SUCCEEDED:
        job.item_record = None
    elif outcome.item_record is not None:
        job.item_record = outcome.item_record.encode()


def _save_holds(tables: Tables, outcome: Outcome) -> None:
    for key, delay, is_outage in outcome.holds:
        until = outcome.finished_at + delay
        tables.holds[key] = max(until, tables.holds.get(key, until))
        if is_outage:
            last = tables.outages.get(key)
            tables.outages[key] = extend_outage(
                last, started_at=outcome.started_at, finished_at=outcome.finished_at, until=until
            )


def _replace_call(tables: Tables, job: JobRow, call: NextCall) -> None:
    job.deadline = call.deadline
    job.new = replace(
        job.new,
        payload=call.payload,
        queue=call.queue,
        priority=-call.priority,
        own_timeout_seconds=call.own_timeout_seconds,
        limit_key=keep_or_free_slot(tables, job, call.limit_key),
    )


def _next_state_for_unroutable(
    tables: Tables, job: JobRow, outcome: Outcome, pump_id: UUID, *, now: datetime
) -> NextJobState:
    """Reschedule a job that its pump cannot run, or quarantine it after the grace period."""
    job.unroutable_since = job.unroutable_since or now
    grace_is_over = now - job.unroutable_since >= tables.settings.unroutable_grace
    needed = job.new.payload_version
    reporter = tables.pumps.get(pump_id)
    if (
        outcome.unroutable is UnroutableReason.NEWER_VERSION
        and reporter
        and reporter.is_live(now=now)
    ):
        needed = max(needed, dict(reporter.info.wire_names).get(job.new.wire_name, -1) + 1)
    capable_pumps = _find_capable_pumps(tables, job, needed=needed, now=now)
    has_wrong_arguments = outcome.unroutable is UnroutableReason.ARGUMENTS
    if grace_is_over and (has_wrong_arguments or not capable_pumps):
        return NextJobState(JobState.QUARANTINED, cause=Cause.UNROUTABLE)
    if capable_pumps and not has_wrong_arguments and pump_id not in capable_pumps:
        job_type = (pump_id, job.new.wire_name, job.new.payload_version)
        tables.skipped_types_until[job_type] = now + MAX_UNROUTABLE_DELAY
        return NextJobState(outcome.state, job.due_at, outcome.cause)
    return NextJobState(outcome.state, outcome.due_at, outcome.cause)


def _find_capable_pumps(tables: Tables, job: JobRow, *, needed: int, now: datetime) -> set[UUID]:
    """Return the live pumps that serve the job's queue and can run this version of its type."""
    return {
        pump.info.id
        for pump in tables.pumps.values()
        for name, version in pump.info.wire_names
        if pump.is_live(now=now)
        and job.new.queue in pump.info.queues
        and (name, True) == (job.new.wire_name, version >= needed)
    }
