"""Ending leases, and updating the dependents of jobs that have ended."""

from __future__ import annotations

import json
from collections import deque
from typing import TYPE_CHECKING, NamedTuple

from backwave_django.core.bounds import MAX_SETTLED_IN_REPORT
from backwave_django.core.lifecycle.batches import add_wait_after_parents
from backwave_django.core.lifecycle.crashes import LostAttempt, describe_loss, next_state_after_loss
from backwave_django.core.lifecycle.dependencies import (
    due_at_after_parents_end,
    is_dependency_failed,
)
from backwave_django.core.lifecycle.interruptions import (
    BRIEF_RUN,
    Interruption,
    decide_after_interruption,
    describe_shutdown,
)
from backwave_django.core.lifecycle.outcomes import (
    ATTEMPT_USING_KINDS,
    NOT_STARTED_KINDS,
    PROCESS_SURVIVED_KINDS,
    OutcomeKind,
)
from backwave_django.core.lifecycle.retries import Retry
from backwave_django.core.lifecycle.states import TERMINAL_JOB_STATES, Cause, JobState
from backwave_django.core.lifecycle.trials import TrialStage
from tests.support.memory_store.lines import cancel_and_relink
from tests.support.memory_store.rows import OutcomeRow
from tests.support.memory_store.waits import has_ended_gathered_job, state_after_snooze

if TYPE_CHECKING:
    from collections.abc import Iterable
    from datetime import datetime
    from uuid import UUID

    from backwave_django.core.lifecycle.outcomes import Failure
    from tests.support.memory_store.rows import EdgeRow, JobRow, LeaseRow
    from tests.support.memory_store.tables import Tables


class NextJobState(NamedTuple):
    """A job's next state after its lease ends: scheduled again, or terminal with a cause."""

    state: JobState
    due_at: datetime | None = None
    cause: Cause | None = None


class OutcomeFields(NamedTuple):
    """The fields of the outcome row that is written when a lease ends."""

    kind: OutcomeKind
    started_at: datetime
    finished_at: datetime
    failure: Failure | None = None
    log: str | None = None


def end_lease(
    tables: Tables, lease: LeaseRow, ending: NextJobState, record: OutcomeFields, *, now: datetime
) -> JobState:
    """End a lease and return its job's state.

    A requested cancellation overrides every outcome but success.
    """
    job = tables.jobs[lease.job_id]
    if lease.cancel_requested and ending.state is not JobState.SUCCEEDED:
        ending = NextJobState(JobState.CANCELLED, cause=Cause.OPERATOR)
    tables.append(
        OutcomeRow(
            job_id=job.id,
            run=lease.run,
            attempt=job.spent + 1,
            kind=record.kind,
            state=ending.state,
            cause=ending.cause,
            pump_id=lease.pump_id,
            started_at=record.started_at,
            finished_at=record.finished_at,
            failure=record.failure,
            log=record.log,
            next_due_at=ending.due_at,
        )
    )
    tables.drop_lease(lease)
    state, due_at = ending.state, ending.due_at
    if record.kind is OutcomeKind.SNOOZED and state is JobState.SCHEDULED:
        state, due_at = state_after_snooze(tables, job, due_at=due_at, now=now)
    tables.move(job, state, at=now, cause=ending.cause)
    job.spent += record.kind in ATTEMPT_USING_KINDS
    job.lost += record.kind is OutcomeKind.LAPSED
    job.crashed += record.kind is OutcomeKind.CRASHED
    if record.kind in PROCESS_SURVIVED_KINDS:
        job.lost = job.crashed = job.interrupted = job.blamed = 0
    job.due_at = due_at or job.due_at
    return ending.state


def clear_unroutable_if_started(job: JobRow, kind: OutcomeKind) -> None:
    """Clear ``unroutable_since`` if an outcome of this kind means that the job function ran."""
    if kind not in NOT_STARTED_KINDS:
        job.unroutable_since = None


def end_expired_leases(
    tables: Tables, leases: Iterable[LeaseRow], *, now: datetime
) -> list[tuple[UUID, JobState]]:
    """End leases whose pumps are gone, and return their jobs' new states."""
    running = [each.pump_id for each in tables.leases.values() if each.trial != TrialStage.WAITING]
    ended = []
    for lease in leases:
        was_alone = lease.trial == TrialStage.RUNNING_ALONE and running.count(lease.pump_id) == 1
        state = end_expired_lease(tables, lease, was_alone=was_alone, now=now)
        ended.append((lease.job_id, state))
    return ended


def end_expired_lease(
    tables: Tables, lease: LeaseRow, *, was_alone: bool, now: datetime
) -> JobState:
    """End a lease whose pump is gone. The reason is unknown, so no attempt is used up."""
    job = tables.jobs[lease.job_id]
    if lease.trial == TrialStage.WAITING:
        clear_unroutable_if_started(job, OutcomeKind.RELEASED)
        record = OutcomeFields(OutcomeKind.RELEASED, lease.acquired_at, now)
        unchanged = NextJobState(JobState.SCHEDULED, due_at=job.due_at)
        return end_lease(tables, lease, unchanged, record, now=now)
    if lease.progress:
        job.progress = json.dumps(lease.progress)
    if timeout := lease.pending_timeout:
        clear_unroutable_if_started(job, timeout.kind)
        job.retrying_since = timeout.retrying_since
        ending = NextJobState(timeout.state, timeout.due_at, timeout.cause)
        record = OutcomeFields(
            timeout.kind, timeout.started_at, timeout.finished_at, timeout.failure
        )
        return end_lease(tables, lease, ending, record, now=now)
    if lease.pump_id in tables.pumps and tables.pumps[lease.pump_id].stopping_since:
        return _end_lease_of_stopping_pump(tables, lease, now=now)
    loss = LostAttempt(job.id, job.due_at, job.lost, job.at_most_once, lease.retry, was_alone)
    ending = NextJobState(*next_state_after_loss(loss, now=now))
    clear_unroutable_if_started(job, OutcomeKind.LAPSED)
    record = OutcomeFields(OutcomeKind.LAPSED, lease.acquired_at, now, describe_loss(ending))
    return end_lease(tables, lease, ending, record, now=now)


def _end_lease_of_stopping_pump(tables: Tables, lease: LeaseRow, *, now: datetime) -> JobState:
    job, pump = tables.jobs[lease.job_id], tables.pumps[lease.pump_id]
    is_blamed = job.at_most_once or pump.stopping_since - lease.acquired_at >= BRIEF_RUN
    interruption = Interruption(
        job_id=job.id,
        due_at=job.due_at,
        earlier=job.interrupted,
        earlier_blamed=job.blamed,
        must_not_restart=job.at_most_once,
        retry=Retry.decode(lease.retry),
        failure=describe_shutdown(
            was_killed=not pump.stopped_at or bool(pump.problem), at_most_once=job.at_most_once
        ),
        is_blameless=not is_blamed,
        deadline=job.deadline,
    )
    ending, failure = decide_after_interruption(interruption, now=now)
    clear_unroutable_if_started(job, OutcomeKind.RELEASED)
    finished_at = max(pump.seen_at, lease.acquired_at)
    record = OutcomeFields(OutcomeKind.RELEASED, lease.acquired_at, finished_at, failure)
    state = end_lease(tables, lease, NextJobState(*ending), record, now=now)
    job.interrupted += 1
    job.blamed += is_blamed
    return state


def settle_ended_leases(
    tables: Tables, endings: Iterable[tuple[UUID, JobState]], *, now: datetime
) -> int:
    """Update the dependents of the jobs that are now terminal. Return how many leases ended."""
    ended = tuple(endings)
    settle_dependents(
        tables, (job_id for job_id, state in ended if state in TERMINAL_JOB_STATES), now=now
    )
    return len(ended)


def settle_dependents(tables: Tables, ended: Iterable[UUID], *, now: datetime) -> None:
    """Settle the edges out of ``ended`` jobs, and out of the jobs that are cancelled as a result.

    This handles at most ``MAX_SETTLED_IN_REPORT`` edges. A parent with edges left goes into the
    settle queue.
    """
    parents = deque(ended)
    remaining = MAX_SETTLED_IN_REPORT
    while parents:
        parent = parents.popleft()
        for edge in tables.open_edges(parent):
            if remaining == 0 or tables.is_held(edge.child):
                tables.settle_queue[parent] = None
                tables.skipped_edges += 1
                continue
            remaining -= 1
            if _settle_edge(tables, edge, now=now):
                parents.append(edge.child)


def _settle_edge(tables: Tables, edge: EdgeRow, *, now: datetime) -> bool:
    """Mark one edge as settled. Return whether that ended the child."""
    edge.settled = True
    child = tables.jobs.get(edge.child)
    if child is None:
        return False  # somebody has deleted it
    child.pending_parents -= 1
    if child.state is JobState.SCHEDULED and has_ended_gathered_job(tables, child):
        child.due_at = min(child.due_at, now)
    if child.state is not JobState.AWAITING:
        return False
    if is_dependency_failed(edge.mode, tables.state_of(edge.parent)):
        cancel_and_relink(tables, [child], cause=Cause.PARENT, at=now)
        return True
    if child.pending_parents == 0:
        if holder := _find_succeeded_holder(tables, child):
            child.output = holder.output
            tables.end_unleased_job(
                child, JobState.SUCCEEDED, cause=Cause.SUCCEEDED, at=now, kind=OutcomeKind.SUCCEEDED
            )
            return True
        tables.move(child, JobState.SCHEDULED, at=now)
        earliest = add_wait_after_parents(
            now,
            child.new.batch_key,
            run=child.run,
            if_duplicate=child.new.if_duplicate,
            deadline=child.deadline,
        )
        child.due_at = due_at_after_parents_end(child.due_at, now=earliest)
    return False


def _find_succeeded_holder(tables: Tables, job: JobRow) -> JobRow | None:
    """Return the job ahead in line whose success makes ``job`` a duplicate."""
    if job.run or job.new.if_duplicate != "allow_after_failure":
        return None
    for parent, edge in tables.parents[job.id].items():
        if edge.kind == "line" and tables.state_of(parent) is JobState.SUCCEEDED:
            return tables.jobs[parent]
    return None
