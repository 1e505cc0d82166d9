"""Operator actions. Each is a compare-and-set, and each writes to the audit log."""

from __future__ import annotations

from copy import replace
from functools import partial
from typing import TYPE_CHECKING

from backwave_django.core.actions import ActionAnswer, ActionResult
from backwave_django.core.lifecycle.checkpoints import event_key, requeue_start_audit_fields
from backwave_django.core.lifecycle.dependencies import (
    has_parent_ended,
    initial_state_from_parents,
    is_dependency_failed,
    sort_parents_first,
)
from backwave_django.core.lifecycle.job import EdgeMode
from backwave_django.core.lifecycle.states import (
    CANCELLABLE_STATES,
    REQUEUEABLE_STATES,
    TERMINAL_JOB_STATES,
    Cause,
    JobState,
    describe_state,
)
from backwave_django.core.lifecycle.workflows import (
    REQUEUE_REST_JOB_TYPE,
    Edge,
    failed_parents_message,
    find_requeued_parent,
)
from backwave_django.core.limits.keys import (
    UNLIMITED,
    apply_limit_change,
    limit_to_audit_values,
    parse_queue_key,
)
from backwave_django.core.limits.windows import Window
from tests.support.memory_store import owners
from tests.support.memory_store.lease_endings import settle_dependents
from tests.support.memory_store.lines import (
    has_wait_policy,
    move_to_end_of_line,
    open_line_edges,
    relink_lines,
)
from tests.support.memory_store.reruns import rerun
from tests.support.memory_store.rows import ActionRow
from tests.support.memory_store.sweeps import delete_jobs, has_unfinished_child
from tests.support.memory_store.waits import (
    delete_checkpoints,
    end_wait,
    find_requeue_from_step_error,
    non_gather_edges_into,
    send_event,
    settle_gather_edges,
)

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Mapping, Sequence
    from datetime import datetime
    from uuid import UUID

    from backwave_django.core.actions import Actor
    from backwave_django.core.limits.keys import LimitChange
    from tests.support.memory_store.rows import JobRow, QueueRow
    from tests.support.memory_store.tables import Tables


class OperatorActions:
    """The operator actions on jobs, queues, limits and pumps, for one actor at one instant."""

    def __init__(self, tables: Tables, *, actor: Actor, now: datetime) -> None:
        self._tables = tables
        self._actor = actor
        self._now = now

    def cancel(self, job_ids: Sequence[UUID]) -> tuple[ActionAnswer, ...]:
        """Cancel waiting jobs and ask running ones to stop. Then update their dependents."""
        line_edges = open_line_edges(self._tables, job_ids)
        answers = self._apply_to_each_job("cancel", job_ids, self._cancel)
        relink_lines(self._tables, line_edges)
        done = [a.job_id for a in answers.values() if a.result is ActionResult.DONE]
        settle_dependents(self._tables, done, now=self._now)
        return tuple(answers[job_id] for job_id in job_ids)

    def requeue(
        self, job_ids: Sequence[UUID], *, from_beginning: bool, from_step: str | None
    ) -> tuple[ActionAnswer, ...]:
        """Requeue jobs and the dependents that they cancelled, parents before their children."""
        tables = self._tables
        ids = sorted(self._with_dependents(job_ids), key=self._requeue_position)
        parents = {
            job_id: tuple(e.parent for e in non_gather_edges_into(tables, job_id)) for job_id in ids
        }
        audit_fields = requeue_start_audit_fields(
            from_beginning=from_beginning, from_step=from_step
        )
        answers: dict[UUID, ActionAnswer] = {}
        roots: dict[UUID, UUID] = {}
        for job_id in sort_parents_first(ids, parents=parents):
            edges = [Edge(e.parent, job_id, e.mode) for e in non_gather_edges_into(tables, job_id)]
            states = {edge.parent: tables.state_of(edge.parent) for edge in edges}
            if job_id in job_ids:
                answers |= self._apply_to_each_job(
                    "requeue", [job_id], partial(self._requeue, step=from_step), audit_fields
                )
                if answers[job_id].result is ActionResult.DONE:
                    roots[job_id] = job_id
                    if audit_fields:
                        delete_checkpoints(tables, job_id, from_step)
            elif parent := find_requeued_parent(edges, states, requeued=roots):
                root = answers[roots[parent]]
                answer = self._requeue_dependent(tables.jobs[job_id], root=root.job_id)
                answers[root.job_id] = replace(root, dependents=(*root.dependents, answer))
                if answer.result is ActionResult.DONE:
                    roots[job_id] = root.job_id
        return tuple(answers[job_id] for job_id in job_ids)

    def _with_dependents(self, job_ids: Sequence[UUID]) -> list[UUID]:
        tables = self._tables
        found = [job_id for job_id in job_ids if tables.state_of(job_id) in REQUEUEABLE_STATES]
        for parent in found:
            for child, edge in tables.children.get(parent, {}).items():
                job = tables.jobs.get(child)
                cascaded = (
                    job and job.cause is Cause.PARENT and job.new.wire_name != REQUEUE_REST_JOB_TYPE
                )
                if cascaded and edge.mode is EdgeMode.ON_SUCCESS and child not in found:
                    found.append(child)
        return list(dict.fromkeys([*job_ids, *sorted(found)]))

    def _requeue_position(self, job_id: UUID) -> tuple[str, int]:
        job = self._tables.jobs.get(job_id)
        return (job and job.new.unique_key) or "", job_id.int if job and has_wait_policy(job) else 0

    def _requeue_dependent(self, job: JobRow, *, root: UUID) -> ActionAnswer:
        before, due_at = _job_audit_values("requeue", job), job.due_at
        result, detail = self._requeue(job)
        job.due_at = max(job.due_at, due_at)
        after = _job_audit_values("requeue", job) | {"with": str(root)}
        self._audit("requeue", ("job", str(job.id)), before, after, result)
        return ActionAnswer(job_id=job.id, result=result, state=job.state, detail=detail)

    def send_event(self, job_id: UUID, name: str, value: str) -> ActionAnswer:
        """Save an event for a job. Only that of an operator is audited."""
        job, result, detail = self._tables.jobs.get(job_id), ActionResult.GONE, ""
        if job is not None:
            result, detail = send_event(self._tables, job, name, value, now=self._now)
        if self._actor is not None:
            self._audit("send_event", ("job", str(job_id)), {}, {"event": name}, result)
        return ActionAnswer(job_id=job_id, result=result, state=job and job.state, detail=detail)

    def end_wait(self, job_id, name):
        """End a sleep or a wait for an event."""
        job, answer = self._tables.jobs.get(job_id), (ActionResult.GONE, "", {})
        result, detail, after = end_wait(self._tables, job, name, now=self._now) if job else answer
        self._audit("end_wait", ("job", str(job_id)), {}, after, result)
        return ActionAnswer(job_id=job_id, result=result, state=job and job.state, detail=detail)

    def drop_events(self, job_id, names):
        """Delete events of a job."""
        for name in names:
            self._tables.checkpoints.get(job_id, {}).pop(event_key(name), None)
        self._audit("drop_events", ("job", str(job_id)), {"events": list(names)}, {})

    def rerun(self, job_ids, *, from_step, new_id):
        """Enqueue a copy of each succeeded job."""
        options = {"new_id": new_id, "is_bulk": bool(self._actor.part_of), "now": self._now}
        answers = {}
        for job_id in sorted(dict.fromkeys(job_ids), key=self._requeue_position):
            result, detail, copy = ActionResult.GONE, "", None
            if job := self._tables.jobs.get(job_id):
                result, detail, copy = rerun(self._tables, job, from_step=from_step, **options)
            values = {"rerun_as": copy, "from_step": from_step}
            after = {name: str(value) for name, value in values.items() if value}
            self._audit("rerun", ("job", str(job_id)), {}, after, result)
            answers[job_id] = ActionAnswer(
                job_id=job_id, result=result, state=job and job.state, detail=detail, rerun_as=copy
            )
        return tuple(answers[job_id] for job_id in job_ids)

    def run_now(self, job_ids: Sequence[UUID]) -> tuple[ActionAnswer, ...]:
        """Make scheduled jobs due."""
        answers = self._apply_to_each_job("run_now", job_ids, self._run_now)
        return tuple(answers[job_id] for job_id in job_ids)

    def move(
        self, job_ids: Sequence[UUID], *, queue: str | None, priority: int | None
    ) -> tuple[ActionAnswer, ...]:
        """Give waiting jobs another queue or priority."""
        answers = self._apply_to_each_job(
            "move", job_ids, lambda job: self._move(job, queue, priority)
        )
        return tuple(answers[job_id] for job_id in job_ids)

    def delete(self, job_ids: Sequence[UUID]) -> tuple[ActionAnswer, ...]:
        """Delete ended jobs that nothing needs."""
        answers = self._apply_to_each_job("delete", job_ids, self._check_deletable)
        done = [a.job_id for a in answers.values() if a.result is ActionResult.DONE]
        delete_jobs(self._tables, done)
        return tuple(
            replace(answers[job_id], state=None) if job_id in done else answers[job_id]
            for job_id in job_ids
        )

    def close_owner(self, name: str, *, erase_at: datetime | None) -> None:
        """Close an owner, and perhaps plan its erasure."""
        was_closed = owners.close_owner(self._tables, name, erase_at=erase_at, now=self._now)
        before, after = {"closed": was_closed}, {"closed": True}
        if erase_at is None:
            result = ActionResult.REFUSED if was_closed else ActionResult.DONE
            self._audit("close", ("owner", name), before, after, result)
        else:
            self._audit(
                "erase", ("owner", name), before, after | {"erase_at": erase_at.isoformat()}
            )

    def reopen_owner(self, name: str) -> None:
        """Let an owner's jobs run again."""
        was_closed = self._tables.closed_owners.pop(name, None) is not None
        result = ActionResult.DONE if was_closed else ActionResult.REFUSED
        self._audit("reopen", ("owner", name), {"closed": was_closed}, {"closed": False}, result)

    def pause(self, queue: str, *, until: datetime | None) -> None:
        """Stop claims from a queue."""
        row = self._tables.queue(queue)
        before = _pause_audit_values(row)
        if row.paused and until and (row.paused_until is None or row.paused_until > until):
            self._audit("pause", ("queue", queue), before, before, ActionResult.REFUSED)
            return
        row.paused, row.paused_at, row.paused_until = True, self._now, until
        row.paused_by, row.pause_reason = self._actor.name, self._actor.reason
        self._audit("pause", ("queue", queue), before, _pause_audit_values(row))

    def resume(self, queue: str) -> None:
        """Let a queue be claimed again."""
        row = self._tables.queue(queue)
        before = _pause_audit_values(row)
        row.paused, row.paused_at, row.paused_until = False, None, None
        row.paused_by, row.pause_reason = None, None
        self._audit("resume", ("queue", queue), before, _pause_audit_values(row))

    def pause_job_type(self, name: str, *, until: datetime | None) -> bool:
        """Stop claims of a job type, unless it is already paused for longer."""
        is_allowed = until is None or name not in self._tables.paused_types(now=until)
        return self._set_type_pause("pause", name, until, is_allowed=is_allowed)

    def resume_job_type(self, name: str) -> bool:
        """End the pause of a job type, if it has one."""
        is_paused = name in self._tables.paused_types(now=self._now)
        return self._set_type_pause("resume", name, self._now, is_allowed=is_paused)

    def _set_type_pause(self, action, name, until, *, is_allowed):
        def audit_values():
            is_paused = name in self._tables.paused_types(now=self._now)
            end = self._tables.type_pauses[name] if is_paused else None
            return {"paused": is_paused, "until": end and end.isoformat()}

        before = audit_values()
        if is_allowed:
            self._tables.type_pauses[name] = until
        result = ActionResult.DONE if is_allowed else ActionResult.REFUSED
        self._audit(action, ("job_type", name), before, audit_values(), result)
        return is_allowed

    def set_window(self, queue: str, window: str | None) -> None:
        """Set the time window in which a queue is served."""
        after = None if window is None else str(Window.parse(window))
        row = self._tables.queue(queue)
        before, row.window = row.window, after
        if after != before:
            self._audit("set_window", ("queue", queue), {"window": before}, {"window": after})

    def set_limit(self, key: str, change: LimitChange) -> bool:
        """Limit a queue, a limit key or a pattern. An entry with no limit left is deleted."""
        before = self._tables.limits.get(key, UNLIMITED)
        after = apply_limit_change(before, change)
        if after == before:
            return False
        self._tables.limits.pop(key, None)
        self._tables.limit_changes.append(key)
        if after != UNLIMITED:
            self._tables.limits[key] = after
        queue = parse_queue_key(key)
        target = ("limit_key", key) if queue is None else ("queue", queue)
        self._audit(
            "set_limit", target, limit_to_audit_values(before), limit_to_audit_values(after)
        )
        return True

    def lift_hold(self, key: str) -> bool:
        """End the hold of a key, if it has one."""
        is_held = self._tables.holds.get(key, self._now) > self._now
        outage = self._tables.current_outage(key, now=self._now)
        if not (is_held or outage):
            return False
        self._tables.outages.pop(key, None)
        before = {"held_until": self._tables.holds.pop(key).isoformat()}
        if outage:
            self._tables.outages[key] = lifted = outage.lift(now=self._now)
            self._tables.holds[key] = lifted.held_until
            self._wake_jobs_of_outage(key)
        self._tables.limit_changes.append(key)
        self._audit("lift_hold", ("limit_key", key), before, {"held_until": None})
        return True

    def _wake_jobs_of_outage(self, key: str) -> None:
        for job in list(self._tables.jobs.values()):
            outcomes = self._tables.outcomes.get(job.id, ())
            waits = {(row.outage_key, row.run, row.next_due_at) for row in outcomes}
            if (key, job.run, job.due_at) in waits and job.due_at > self._now:
                self._run_now(job)

    def request_drain(self, pump_id: UUID) -> bool:
        """Ask a live pump to drain."""
        pump = self._tables.pumps.get(pump_id)
        target = ("pump", str(pump_id))
        if pump is None or not pump.is_live(now=self._now):
            self._audit("drain", target, {}, {}, ActionResult.GONE)
            return False
        before = {"drain_requested": pump.drain_requested}
        pump.drain_requested = True
        self._audit("drain", target, before, {"drain_requested": True})
        return True

    def _apply_to_each_job(
        self,
        action: str,
        job_ids: Iterable[UUID],
        act: Callable[[JobRow], tuple[ActionResult, str]],
        audit_fields: Mapping[str, object] | None = None,
    ) -> dict[UUID, ActionAnswer]:
        """Apply an action once to each job, and write every result to the audit log."""
        answers: dict[UUID, ActionAnswer] = {}
        for job_id in dict.fromkeys(job_ids):
            job = self._tables.jobs.get(job_id)
            before = _job_audit_values(action, job)
            result, detail = (ActionResult.GONE, "") if job is None else act(job)
            state = self._tables.state_of(job_id)
            answers[job_id] = ActionAnswer(job_id=job_id, result=result, state=state, detail=detail)
            if action == "delete" and result is ActionResult.DONE:
                self._audit(action, ("job", ""), {}, {}, result)
                continue
            after = {} if action == "delete" else _job_audit_values(action, job)
            if audit_fields and result is ActionResult.DONE:
                after |= audit_fields
            self._audit(action, ("job", str(job_id)), before, after, result)
        return answers

    def _cancel(self, job: JobRow) -> tuple[ActionResult, str]:
        if job.state in CANCELLABLE_STATES:
            tables, now = self._tables, self._now
            tables.end_unleased_job(job, JobState.CANCELLED, cause=Cause.OPERATOR, at=now)
            return ActionResult.DONE, ""
        lease = self._tables.lease_of.get(job.id)
        if lease is None:
            return _refusal_for_state(job, "cancelled")
        lease.cancel_requested = True
        return ActionResult.REQUESTED, "it is running, and was asked to stop"

    def _requeue(self, job: JobRow, step: str | None = None) -> tuple[ActionResult, str]:
        if step is not None and (
            problem := find_requeue_from_step_error(self._tables, job.id, step)
        ):
            return ActionResult.REFUSED, problem
        if job.state not in REQUEUEABLE_STATES:
            return _refusal_for_state(job, "requeued")
        if seal := self._tables.seal_of(job.new.workflow):
            return ActionResult.REFUSED, seal.requeue_refusal
        edges = non_gather_edges_into(self._tables, job.id)
        states = {edge.parent: self._tables.state_of(edge.parent) for edge in edges}
        failed = {
            e.parent: states[e.parent]
            for e in edges
            if is_dependency_failed(e.mode, states[e.parent])
        }
        if failed:
            return ActionResult.REFUSED, failed_parents_message(failed)
        key = job.new.unique_key
        holder = None if key is None else self._tables.live_keys.get(key)
        if holder is not None:
            if not move_to_end_of_line(self._tables, job, holder):
                return ActionResult.CONFLICT, f"job {holder} holds its unique key"
            edges = non_gather_edges_into(self._tables, job.id)
            states = {holder: self._tables.state_of(holder)}
        settle_gather_edges(self._tables, job.id)
        for edge in edges:
            edge.settled = has_parent_ended(states[edge.parent])
        initial = initial_state_from_parents((edge.mode, states[edge.parent]) for edge in edges)
        has_never_run = job.state is JobState.CANCELLED and job.run == 0
        due_at = max(job.due_at, self._now) if has_never_run else self._now
        self._tables.move(job, initial.state, at=self._now)
        job.pending_parents = initial.pending
        job.lost = job.crashed = job.interrupted = job.blamed = 0
        job.spent, job.due_at, job.deadline, job.unroutable_since = 0, due_at, None, None
        job.output = job.progress = None
        job.revive_items()
        return ActionResult.DONE, ""

    def _run_now(self, job: JobRow) -> tuple[ActionResult, str]:
        if job.state is not JobState.SCHEDULED:
            return _refusal_for_state(job, "made due")
        job.due_at = min(job.due_at, self._now)
        return ActionResult.DONE, ""

    def _move(
        self, job: JobRow, queue: str | None, priority: int | None
    ) -> tuple[ActionResult, str]:
        if job.state not in CANCELLABLE_STATES:
            return _refusal_for_state(job, "moved")
        new, job.shelf = job.new, None
        job.new = replace(
            new,
            queue=new.queue if queue is None else queue,
            priority=new.priority if priority is None else priority,
        )
        return ActionResult.DONE, ""

    def _check_deletable(self, job: JobRow) -> tuple[ActionResult, str]:
        if job.state not in TERMINAL_JOB_STATES:
            return _refusal_for_state(job, "deleted")
        workflow, jobs = job.new.workflow, self._tables.jobs.values()
        unfinished_workflows = {
            other.new.workflow for other in jobs if other.state not in TERMINAL_JOB_STATES
        } - {None}
        if workflow in unfinished_workflows or has_unfinished_child(self._tables, job):
            reason = "unfinished jobs depend on it, or belong to its workflow"
            return ActionResult.REFUSED, reason
        return ActionResult.DONE, ""

    def _audit(
        self,
        action: str,
        target: tuple[str, str],
        before: Mapping[str, object],
        after: Mapping[str, object],
        result: ActionResult = ActionResult.DONE,
    ) -> None:
        actor = self._actor
        self._tables.actions.append(
            ActionRow(
                self._now,
                actor.name,
                actor.source,
                actor.user_id,
                action,
                *target,
                actor.reason,
                before,
                after,
                result.value,
            )
        )


def _refusal_for_state(job: JobRow, participle: str) -> tuple[ActionResult, str]:
    return ActionResult.REFUSED, f"a job that is {describe_state(job.state)} cannot be {participle}"


def _job_audit_values(action: str, job: JobRow | None) -> dict[str, object]:
    if job is None:
        return {}
    if action == "move":
        return {"queue": job.new.queue, "priority": job.new.priority}
    view: dict[str, object] = {"state": str(job.state)}
    if action == "run_now":
        view["due_at"] = job.due_at.isoformat()
    return view


def _pause_audit_values(row: QueueRow) -> dict[str, object]:
    until = None if row.paused_until is None else row.paused_until.isoformat()
    return {"paused": row.paused, "until": until}
