"""The class that implements the contract. It delegates each operation to a sibling module."""

from __future__ import annotations

from functools import wraps
from typing import TYPE_CHECKING, Concatenate, Unpack

from backwave_django.core.claim.tuning import DEFAULT_TUNING, ClaimTuning
from backwave_django.core.limits.keys import LimitTable
from backwave_django.core.limits.permits import (
    find_late_admissions,
    grant_permits,
    postpone_admissions,
)
from backwave_django.core.limits.refunds import refund_charges
from backwave_django.core.limits.throttling import answer_requests
from backwave_django.core.store_settings import StoreSettings
from tests.support.memory_store import (
    checkpoints,
    claims,
    enqueueing,
    kept_slots,
    owners,
    registry,
    reports,
    retention_rules,
    schedules,
    sweeps,
    trials,
    waits,
)
from tests.support.memory_store.observers import enqueue_observer_jobs
from tests.support.memory_store.operators import OperatorActions
from tests.support.memory_store.schedules import ScheduleActions
from tests.support.memory_store.snapshots import snapshot
from tests.support.memory_store.tables import Tables
from tests.support.memory_store.workflows import WorkflowActions, start_workflow

if TYPE_CHECKING:
    from collections.abc import Callable, Mapping, Sequence
    from datetime import datetime, timedelta
    from uuid import UUID

    from backwave_django.core.actions import (
        ActionAnswer,
        Actor,
        ScheduleActionResult,
        WorkflowAnswer,
    )
    from backwave_django.core.contract import ClaimRequest, ClaimResult, ReportResult, SweepResult
    from backwave_django.core.lifecycle.checkpoints import Checkpoint, FailureCounts
    from backwave_django.core.lifecycle.job import EnqueueResult, NewJob
    from backwave_django.core.lifecycle.leases import (
        HeartbeatRequest,
        HeartbeatResult,
        PumpInfo,
        PumpStatus,
    )
    from backwave_django.core.lifecycle.outcomes import Outcome, ReportedOutcome
    from backwave_django.core.lifecycle.retention import DeclaredPeriods
    from backwave_django.core.lifecycle.type_retention import RuleChange
    from backwave_django.core.lifecycle.workflows import NewWorkflow, RetryScope
    from backwave_django.core.limits.keys import DeclaredLimits, LimitChange
    from backwave_django.core.schedules.schedule import (
        DueSchedulesQuery,
        EnqueueRunsResult,
        ScheduleDecision,
        SchedulePage,
        ScheduleSpec,
        ScheduleSyncResult,
    )
    from tests.support.memory_store.rows import Snapshot


def enqueues_observers[**P, R](
    operation: Callable[Concatenate[MemoryStore, P], R],
) -> Callable[Concatenate[MemoryStore, P], R]:
    """Decorate an operation that may end jobs, so that it also enqueues their observers' jobs."""

    @wraps(operation)
    def call(store: MemoryStore, /, *args: P.args, **kwargs: P.kwargs) -> R:
        result = operation(store, *args, **kwargs)
        enqueue_observer_jobs(store.tables)
        return result

    return call


class MemoryStore:
    """A single-threaded ``Store`` over dictionaries. The contract describes its guarantees.

    ``clock`` stands in for the database's clock, and ``ids`` generates the IDs of leases and of
    scheduled runs. Tests may change ``tables`` to set up a state that no operation produces.
    """

    def __init__(
        self,
        *,
        clock: Callable[[], datetime],
        ids: Callable[[], UUID],
        settings: StoreSettings | None = None,
        tuning: ClaimTuning = DEFAULT_TUNING,
    ) -> None:
        self.tables = Tables(
            clock=clock, ids=ids, settings=settings or StoreSettings(), tuning=tuning
        )

    def snapshot(self) -> Snapshot:
        """Return the whole visible state, comparable with that of another store."""
        return snapshot(self.tables)

    def close(self) -> None:
        """Free the shutdown locks, as the end of a connection does."""
        self.tables.shutdown_locks.clear()

    def hold(self, row_id: UUID) -> None:
        """Behave as if another transaction had locked the row of this job or lease."""
        self.tables.held.add(row_id)

    def release(self, row_id: UUID) -> None:
        """Unlock a row that ``hold`` has locked."""
        self.tables.held.discard(row_id)

    @enqueues_observers
    def enqueue(self, jobs: Sequence[NewJob]) -> tuple[EnqueueResult, ...]:
        """See ``Store.enqueue``."""
        return enqueueing.enqueue(self.tables, jobs)

    @enqueues_observers
    def start_workflow(
        self, workflow: NewWorkflow, jobs: Sequence[NewJob]
    ) -> tuple[EnqueueResult, ...]:
        """See ``Store.start_workflow``."""
        return start_workflow(self.tables, workflow, jobs)

    def claim(self, request: ClaimRequest, *, now: datetime) -> ClaimResult:
        """See ``Store.claim``."""
        return claims.claim(self.tables, request, now=now)

    def start_trials(self, request, *, now):
        """See ``Store.start_trials``."""
        return trials.start_trials(self.tables, request, now=now)

    def grant_permits(self, request, *, now):
        """See ``Store.grant_permits``."""
        buckets = self.tables.buckets
        buckets.update(refund_charges(request.refunds, buckets, now=now))
        self.tables.limit_changes += [charge.limit_key for charge in request.refunds]
        stored = {key: buckets[key] for key in request.bucket_keys if key in buckets}
        result, changed = grant_permits(request, stored, now=now, clock=self.tables.clock())
        late = find_late_admissions(request, result)
        buckets.update(changed | postpone_admissions(late, buckets, now=max(now, result.clock)))
        return result

    def try_spend(self, list_requests):
        """See ``Store.try_spend``."""
        tables = self.tables
        answers, changed = answer_requests(
            list_requests(),
            tables.buckets,
            chosen=LimitTable(tables.limits),
            holds=tables.holds,
            now=tables.clock(),
        )
        tables.buckets.update(changed)
        return answers

    @enqueues_observers
    def report(self, outcomes: Sequence[Outcome], *, now: datetime) -> ReportResult:
        """See ``Store.report``."""
        return reports.report(self.tables, outcomes, now=now)

    @enqueues_observers
    def report_in_transaction(
        self, outcome: Outcome, *others: Outcome, max_wait: timedelta | None, now: datetime
    ) -> ReportedOutcome:
        """See ``Store.report_in_transaction``. Nobody would unlock a row meanwhile."""
        return reports.report_in_transaction(
            self.tables, outcome, *others, max_wait=max_wait, now=now
        )

    def has_run_succeeded(self, *, job_id: UUID, run: int) -> bool:
        """See ``Store.has_run_succeeded``."""
        return reports.has_run_succeeded(self.tables, job_id=job_id, run=run)

    def read_checkpoints(self, *, job_id, names=None):
        """See ``Store.read_checkpoints``."""
        return checkpoints.read_checkpoints(self.tables, job_id=job_id, names=names)

    def save_checkpoints_after_lease(self, job_id, values, *, run, now):
        """See ``Store.save_checkpoints_after_lease``."""
        return checkpoints.save_checkpoints_after_lease(
            self.tables, job_id, values, run=run, now=now
        )

    def save_checkpoint(
        self,
        checkpoint: Checkpoint,
        *,
        lease_id: UUID,
        failure_counts: FailureCounts | None,
        max_wait: timedelta | None,
        now: datetime,
    ) -> bool:
        """See ``Store.save_checkpoint``. Nobody would unlock a row meanwhile."""
        return checkpoints.save_checkpoint(
            self.tables,
            checkpoint,
            lease_id=lease_id,
            failure_counts=failure_counts,
            max_wait=max_wait,
            now=now,
        )

    def keep_slot(self, *, lease_id: UUID, key: str) -> bool:
        """See ``Store.keep_slot``."""
        return kept_slots.keep_slot(self.tables, lease_id=lease_id, key=key)

    def await_jobs(self, job_id: UUID, gathered: Sequence[UUID]) -> None:
        """See ``Store.await_jobs``."""
        waits.await_jobs(self.tables, job_id, gathered)

    def send_event(
        self, job_id: UUID, name: str, value: str, *, actor: Actor | None, now: datetime
    ) -> ActionAnswer:
        """See ``Store.send_event``."""
        return self._operator_actions(actor, now).send_event(job_id, name, value)

    def end_wait(self, job_id, name, *, actor, now):
        """See ``Store.end_wait``."""
        return self._operator_actions(actor, now).end_wait(job_id, name)

    def drop_events(self, job_id, names, *, actor, now):
        """See ``Store.drop_events``."""
        self._operator_actions(actor, now).drop_events(job_id, names)

    @enqueues_observers
    def rerun(self, job_ids, *, from_step=None, new_id, actor, now):
        """See ``Store.rerun``."""
        return self._operator_actions(actor, now).rerun(job_ids, from_step=from_step, new_id=new_id)

    def report_and_claim(
        self, outcomes: Sequence[Outcome], request: ClaimRequest, *, now: datetime
    ) -> tuple[ReportResult, ClaimResult]:
        """See ``Store.report_and_claim``. Nothing can come between the two here."""
        return self.report(outcomes, now=now), self.claim(request, now=now)

    def register(self, pump: PumpInfo, *, now: datetime) -> datetime:
        """See ``Store.register``."""
        return registry.register(self.tables, pump, now=now)

    def retire(
        self, *, pump_id: UUID, problem: str, status: PumpStatus | None = None, now: datetime
    ) -> None:
        """See ``Store.retire``."""
        registry.retire(self.tables, pump_id=pump_id, problem=problem, status=status, now=now)

    def heartbeat(self, beat: HeartbeatRequest, *, now: datetime) -> HeartbeatResult:
        """See ``Store.heartbeat``."""
        return registry.heartbeat(self.tables, beat, now=now)

    @enqueues_observers
    def release_unknown_leases(
        self, *, pump_id: UUID, held: Sequence[UUID], now: datetime
    ) -> SweepResult:
        """See ``Store.release_unknown_leases``."""
        return sweeps.release_unknown_leases(self.tables, pump_id=pump_id, held=held, now=now)

    @enqueues_observers
    def expire_dead_pump_leases(self, *, pumps: Sequence[UUID], now: datetime) -> SweepResult:
        """See ``Store.expire_dead_pump_leases``."""
        return sweeps.expire_dead_pump_leases(self.tables, pumps=pumps, now=now)

    @enqueues_observers
    def release_killed_pump_leases(
        self, *, outage_ended_at: datetime | None, declared: DeclaredLimits, now: datetime
    ) -> SweepResult:
        """See ``Store.release_killed_pump_leases``."""
        return sweeps.release_killed_pump_leases(
            self.tables, outage_ended_at=outage_ended_at, declared=declared, now=now
        )

    @enqueues_observers
    def expire_leases(self, *, limit: int, now: datetime) -> SweepResult:
        """See ``Store.expire_leases``."""
        return sweeps.expire_leases(self.tables, limit=limit, now=now)

    @enqueues_observers
    def settle(self, *, limit: int, now: datetime) -> SweepResult:
        """See ``Store.settle``."""
        return owners.settle_and_visit(self.tables, limit=limit, now=now)

    def purge(self, *, limit: int, now: datetime) -> SweepResult:
        """See ``Store.purge``."""
        return sweeps.purge(self.tables, limit=limit, now=now)

    def declare_retention(
        self, declared: DeclaredPeriods, *, owner: str, may_shorten: bool, now: datetime
    ) -> tuple[RuleChange, ...]:
        """See ``Store.declare_retention``."""
        return retention_rules.declare_retention(
            self.tables, declared, owner=owner, may_shorten=may_shorten, now=now
        )

    @enqueues_observers
    def cancel(
        self, job_ids: Sequence[UUID], *, actor: Actor, now: datetime
    ) -> tuple[ActionAnswer, ...]:
        """See ``Store.cancel``."""
        return self._operator_actions(actor, now).cancel(job_ids)

    def requeue(
        self,
        job_ids: Sequence[UUID],
        *,
        from_beginning: bool = False,
        from_step: str | None = None,
        actor: Actor,
        now: datetime,
    ) -> tuple[ActionAnswer, ...]:
        """See ``Store.requeue``."""
        return self._operator_actions(actor, now).requeue(
            job_ids, from_beginning=from_beginning, from_step=from_step
        )

    def run_now(
        self, job_ids: Sequence[UUID], *, actor: Actor, now: datetime
    ) -> tuple[ActionAnswer, ...]:
        """See ``Store.run_now``."""
        return self._operator_actions(actor, now).run_now(job_ids)

    def move(
        self,
        job_ids: Sequence[UUID],
        *,
        queue: str | None,
        priority: int | None,
        actor: Actor,
        now: datetime,
    ) -> tuple[ActionAnswer, ...]:
        """See ``Store.move``."""
        return self._operator_actions(actor, now).move(job_ids, queue=queue, priority=priority)

    def delete(
        self, job_ids: Sequence[UUID], *, actor: Actor, now: datetime
    ) -> tuple[ActionAnswer, ...]:
        """See ``Store.delete``."""
        return self._operator_actions(actor, now).delete(job_ids)

    @enqueues_observers
    def cancel_workflow(self, workflow_id: UUID, *, actor: Actor, now: datetime) -> WorkflowAnswer:
        """See ``Store.cancel_workflow``."""
        return self._workflow_actions(workflow_id, actor, now).cancel()

    def retry_workflow(
        self, workflow_id: UUID, *, scope: RetryScope, actor: Actor, now: datetime
    ) -> WorkflowAnswer:
        """See ``Store.retry_workflow``."""
        return self._workflow_actions(workflow_id, actor, now).retry(scope)

    @enqueues_observers
    def restart_workflow(
        self, workflow_id: UUID, *, new_id: Callable[[], UUID], actor: Actor, now: datetime
    ) -> WorkflowAnswer:
        """See ``Store.restart_workflow``."""
        return self._workflow_actions(workflow_id, actor, now).restart(new_id)

    def close_owner(self, name, *, erase_at, actor, now):
        """See ``Store.close_owner``."""
        self._operator_actions(actor, now).close_owner(name, erase_at=erase_at)

    def reopen_owner(self, name, *, actor, now):
        """See ``Store.reopen_owner``."""
        self._operator_actions(actor, now).reopen_owner(name)

    def pause(self, queue: str, *, until: datetime | None, actor: Actor, now: datetime) -> None:
        """See ``Store.pause``."""
        self._operator_actions(actor, now).pause(queue, until=until)

    def resume(self, queue: str, *, actor: Actor, now: datetime) -> None:
        """See ``Store.resume``."""
        self._operator_actions(actor, now).resume(queue)

    def pause_job_type(self, name, *, until, actor, now):
        """See ``Store.pause_job_type``."""
        return self._operator_actions(actor, now).pause_job_type(name, until=until)

    def resume_job_type(self, name, *, actor, now):
        """See ``Store.resume_job_type``."""
        return self._operator_actions(actor, now).resume_job_type(name)

    def set_limit(
        self, key: str, *, actor: Actor, now: datetime, **change: Unpack[LimitChange]
    ) -> bool:
        """See ``Store.set_limit``."""
        return self._operator_actions(actor, now).set_limit(key, change)

    def lift_hold(self, key: str, *, actor: Actor, now: datetime) -> bool:
        """See ``Store.lift_hold``."""
        return self._operator_actions(actor, now).lift_hold(key)

    def set_window(self, queue: str, window: str | None, *, actor: Actor, now: datetime) -> None:
        """See ``Store.set_window``."""
        self._operator_actions(actor, now).set_window(queue, window)

    def request_drain(self, pump_id: UUID, *, actor: Actor, now: datetime) -> bool:
        """See ``Store.request_drain``."""
        return self._operator_actions(actor, now).request_drain(pump_id)

    def load_due_schedules(self, query: DueSchedulesQuery, *, now: datetime) -> SchedulePage:
        """See ``Store.load_due_schedules``."""
        return schedules.load_due_schedules(self.tables, query, now=now)

    def save_runtime_schedule(
        self, spec: ScheduleSpec, *, owner: str, is_job_owner_inherited: bool = False, now: datetime
    ) -> ScheduleActionResult:
        """See ``Store.save_runtime_schedule``."""
        return schedules.save_runtime_schedule(
            self.tables, spec, owner=owner, is_job_owner_inherited=is_job_owner_inherited, now=now
        )

    def delete_runtime_schedule(self, name: str, *, owner: str) -> ScheduleActionResult:
        """See ``Store.delete_runtime_schedule``."""
        return schedules.delete_runtime_schedule(self.tables, name, owner=owner)

    def acknowledge_schedule(
        self, name: str, *, actor: Actor, now: datetime
    ) -> ScheduleActionResult:
        """See ``Store.acknowledge_schedule``."""
        return self._schedule_actions(actor, now).acknowledge(name)

    def load_schedules(self, *, after: str, limit: int) -> SchedulePage:
        """See ``Store.load_schedules``."""
        return schedules.load_schedules(self.tables, after=after, limit=limit)

    def enqueue_runs(
        self, decisions: Sequence[ScheduleDecision], *, now: datetime
    ) -> EnqueueRunsResult:
        """See ``Store.enqueue_runs``."""
        return schedules.enqueue_runs(self.tables, decisions, now=now)

    def declare_schedules(
        self,
        specs: Sequence[ScheduleSpec],
        *,
        owner: str,
        only_missing: bool,
        now: datetime,
        aliases: Mapping[str, Sequence[str]] | None = None,
    ) -> tuple[ScheduleSyncResult, ...]:
        """See ``Store.declare_schedules``."""
        return schedules.declare_schedules(
            self.tables, specs, owner=owner, only_missing=only_missing, now=now, aliases=aliases
        )

    def save_schedule(
        self, spec: ScheduleSpec, *, actor: Actor, now: datetime
    ) -> ScheduleActionResult:
        """See ``Store.save_schedule``."""
        return self._schedule_actions(actor, now).save(spec)

    def delete_schedule(self, name: str, *, actor: Actor, now: datetime) -> ScheduleActionResult:
        """See ``Store.delete_schedule``."""
        return self._schedule_actions(actor, now).delete(name)

    def trigger_schedule(self, name: str, *, actor: Actor, now: datetime) -> ScheduleActionResult:
        """See ``Store.trigger_schedule``."""
        return self._schedule_actions(actor, now).trigger(name)

    def pause_schedule(self, name: str, *, actor: Actor, now: datetime) -> ScheduleActionResult:
        """See ``Store.pause_schedule``."""
        return self._schedule_actions(actor, now).pause(name)

    def resume_schedule(self, name: str, *, actor: Actor, now: datetime) -> ScheduleActionResult:
        """See ``Store.resume_schedule``."""
        return self._schedule_actions(actor, now).resume(name)

    def _schedule_actions(self, actor: Actor, now: datetime) -> ScheduleActions:
        return ScheduleActions(self.tables, actor=actor, now=now)

    def _workflow_actions(self, workflow_id: UUID, actor: Actor, now: datetime) -> WorkflowActions:
        return WorkflowActions(self.tables, workflow_id, actor=actor, now=now)

    def _operator_actions(self, actor: Actor, now: datetime) -> OperatorActions:
        return OperatorActions(self.tables, actor=actor, now=now)
