"""Simulated clients, which enqueue the jobs of a plan in batches and send hints on commit."""

from collections import Counter, deque
from copy import replace
from datetime import timedelta
from functools import partial
from typing import TYPE_CHECKING
from uuid import UUID

from backwave_django.core.driver import events as e
from backwave_django.core.lifecycle.job import EdgeMode, IfDuplicate, LeasedJob, NewJob
from backwave_django.core.lifecycle.workflows import NewWorkflow
from backwave_django.core.schedules.rules import ScheduleRule
from backwave_django.core.schedules.schedule import ScheduleSpec
from tests.simulation.oracles.calls import with_batch_key
from tests.simulation.oracles.owners import with_planned_owner
from tests.simulation.oracles.shares import share_for_job
from tests.simulation.plans import JobPlan, SchedulePlan

if TYPE_CHECKING:
    from tests.simulation.cluster.nodes import Node
    from tests.simulation.cluster.world import World

HINT_LATENCY = 0.005


def workflow_id(batch: int) -> UUID:
    """Return the id that a batch of jobs has if it is a workflow."""
    return UUID(int=(1 << 80) + batch)


def build_schedule_spec(plan: SchedulePlan) -> ScheduleSpec:
    return ScheduleSpec(
        name=plan.name,
        rule=ScheduleRule(every_seconds=plan.every),
        wire_name=plan.wire_name,
        queue=plan.queue,
        payload="{}",
        no_overlap=plan.no_overlap,
        catch_up=plan.catch_up,
    )


class Producers:
    """Enqueues the jobs of a plan at their times."""

    def __init__(self, world: World) -> None:
        self._world = world
        self._backlog: deque[list[int]] = deque()
        self._future_batches = 0
        jobs = world.plan.jobs
        self.ids = {number: UUID(int=number + 1) for number in range(len(jobs))}

    @property
    def has_pending_batches(self) -> bool:
        return bool(self._backlog) or self._future_batches > 0

    def begin(self) -> None:
        world = self._world
        specs = [build_schedule_spec(plan) for plan in world.plan.schedules if not plan.is_saved]
        for plan in world.plan.schedules:
            if plan.is_saved:
                world.store.save_runtime_schedule(
                    build_schedule_spec(plan), owner="saved", now=world.database_clock()
                )
        world.store.declare_schedules(
            specs, owner="shop", only_missing=True, now=world.database_clock()
        )
        batches: dict[tuple[float, int], list[int]] = {}
        for number, job in enumerate(self._world.plan.jobs):
            batches.setdefault((job.at, job.batch), []).append(number)
        for (at, _), numbers in batches.items():
            self._future_batches += 1
            self._world.call_later(at, partial(self._submit_batch, numbers))

    def _submit_batch(self, numbers: list[int]) -> None:
        self._future_batches -= 1
        self._backlog.append(numbers)
        self._flush_backlog()

    def _flush_backlog(self) -> None:
        """Enqueue the waiting batches in order. During an outage, retry when it ends."""
        world = self._world
        if world.faults.is_down(world.time):
            until = world.faults.down_until(world.time)
            if until != float("inf"):
                world.call_later(until - world.time + 0.01, self._flush_backlog)
            return
        while self._backlog:
            self._enqueue(self._backlog.popleft())

    def _enqueue(self, numbers: list[int]) -> None:
        world = self._world
        batch = world.plan.jobs[numbers[0]].batch
        jobs = [self._build_job(number) for number in numbers]
        call = partial(world.store.enqueue, jobs)
        if batch in world.plan.workflows:
            workflow = NewWorkflow(id=workflow_id(batch), name="flow")
            jobs = [replace(job, workflow=workflow.id) for job in jobs]
            call = partial(world.store.start_workflow, workflow, jobs)
        answers = world.observer.call_and_check(
            "enqueue", call, now=world.database_clock(), request=jobs
        )
        for number, answer in zip(numbers, answers, strict=True):
            self.ids[number] = answer.id
            if not answer.created:
                world.record_situation("unique key answered with its holder")
        for (queue, priority), count in Counter((job.queue, job.priority) for job in jobs).items():
            self._broadcast_hint(e.JobsDueHinted(queue=queue, priority=priority, jobs=count))
        if {parent for job in jobs for parent, _mode in job.parents} - {job.id for job in jobs}:
            self._broadcast_hint(e.SettleHinted(is_urgent=False))

    def _build_job(self, number: int) -> NewJob:
        plan, clock = self._world.plan.jobs[number], self._world.database_clock()
        delay = -plan.commit_takes or plan.delay
        job = NewJob(
            id=UUID(int=number + 1),
            wire_name=plan.wire_name,
            queue=plan.queue,
            payload="{}",
            priority=plan.priority,
            due_at=None if delay is None else clock + timedelta(seconds=delay),
            deadline=None if plan.deadline is None else clock + timedelta(seconds=plan.deadline),
            limit_key=plan.limit_key,
            share=share_for_job(self._world.plan, number),
            unique_key=plan.unique_key,
            if_duplicate=IfDuplicate(plan.if_duplicate),
            parents=self._resolve_parents(plan),
        )
        job = with_planned_owner(self._world.plan, number, job)
        return with_batch_key(self._world.plan, number, job)

    def _resolve_parents(self, plan: JobPlan) -> tuple[tuple[UUID, EdgeMode], ...]:
        return tuple((self.ids[number], EdgeMode(mode)) for number, mode in plan.parents)

    def plan_for_job(self, job: LeasedJob) -> tuple[JobPlan, float]:
        """Return what a job does, and how many extra seconds a fault adds to this run."""
        jobs, number = self._world.plan.jobs, job.job_id.int - 1
        if number < len(jobs):
            return jobs[number], self._world.faults.extra_seconds(number, job.run)
        if job.job_id in self._world.waiting.waiters:  # It fails, unless its function gets to run.
            return JobPlan(
                at=0.0, wire_name=job.wire_name, bodies=[("raise", 1.0, True)] * job.run
            ), 0.0
        # Any other job is a scheduled run (some overlap with the next one), an observer's job, or a
        # job of a restarted workflow.
        address = ("tick", job.schedule, str(job.scheduled_for))
        if job.schedule is None:
            address = ("other", None, str(job.job_id))
        roll = self._world.plan.roll(*address)
        kind = "raise" if roll < 0.2 else "return"
        behaviours = [(kind, round(0.05 + 8 * roll**3, 3), True)]
        return JobPlan(at=0.0, wire_name=job.wire_name, bodies=behaviours), 0.0

    # Hints

    def _broadcast_hint(self, hint: e.Event) -> None:
        for node in self._world.nodes:
            self.send_hint(node, hint)

    def send_hint(self, node: Node, hint: e.Event) -> None:
        """Send a hint to a node. Correctness must not depend on its arrival."""
        world = self._world
        fault = world.faults.hint_fault(node.number, world.time)
        if fault == "lost" or world.faults.is_cut_off(node.number, world.time):
            world.record_situation("hint lost")
            return
        late = fault == "late"
        world.call_later(3.0 if late else HINT_LATENCY, lambda: node.post_event(hint))
        if fault == "doubled":
            world.call_later(2 * HINT_LATENCY, lambda: node.post_event(hint))
        if fault:
            world.record_situation(f"hint {fault}")
