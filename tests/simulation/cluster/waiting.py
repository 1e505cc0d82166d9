"""Jobs in line, debounced jobs and functions that wait, using the real code for waits.

A plan only says how many there are. Everything else about them follows from its seed.
"""

from collections import defaultdict
from contextlib import contextmanager
from copy import replace
from datetime import timedelta
from functools import partial
from types import SimpleNamespace
from uuid import UUID

from backwave_django.core.driver import events as e
from backwave_django.core.errors import WaitTimeout
from backwave_django.core.lifecycle.checkpoints import WaitKind
from backwave_django.core.lifecycle.job import Debounce, IfDuplicate, NewJob
from backwave_django.core.lifecycle.outcomes import OutcomeKind
from backwave_django.core.lifecycle.states import TERMINAL_JOB_STATES, JobState
from backwave_django.core.signals import Cancelled, Released, Suspended
from backwave_django.jobs import ports
from backwave_django.jobs.runtime.checkpoints import AttemptCheckpoints
from backwave_django.jobs.runtime.durable.waits import DurableWaits
from backwave_django.jobs.runtime.progress import AttemptProgress
from backwave_django.jobs.runtime.remembered_calls import RememberedCalls
from tests.simulation.cluster.checkpoints import (
    COMMIT_FAILURE_RATE,
    UNCONFIRMED_COMMIT_RATE,
    LostConnectionError,
)
from tests.simulation.cluster.operators import ACTOR
from tests.simulation.oracles.invariants import invariant

SLEEP, TIMEOUT = timedelta(seconds=3), timedelta(seconds=12)
DEBOUNCE = Debounce(timedelta(seconds=2), timedelta(seconds=5))


class WaitingWorkload:
    """The clients that enqueue these jobs, cancel some and send events, and their expectations."""

    def __init__(self, world):
        self.world = world
        #: The jobs of each key, in the order of their enqueues.
        self.lines = defaultdict(list)
        #: The arguments that each debounced job must start with, and when it may.
        self.expected_changes = {}
        self.waiters = []
        #: By job: when it first reached its sleep, its accepted event, its results, its children.
        self.sleep_started_at, self.accepted_events = {}, {}
        self.results, self.children = defaultdict(set), {}
        #: The kind of wait that each run has ended with.
        self.last_wait_kinds = {}
        self.pending_actions = 0

    def begin(self):
        plan = self.world.plan
        self._wire_names = [
            name for name in ("twice", "hasty") if name not in plan.atomic + plan.saving
        ]
        actions = (
            self._enqueue_in_line,
            self._enqueue_debounced,
            self._enqueue_debounced,
            self._enqueue_in_line,
            self._enqueue_waiter,
            self._cancel,
        )
        for number in range(plan.waiting if self._wire_names else 0):
            at = plan.roll("at", number) * plan.ends / 3
            self._schedule_action(at, partial(actions[number % len(actions)], number))

    def _schedule_action(self, seconds, action):
        def act_unless_down():
            self.pending_actions -= 1
            if not self.world.faults.is_down(self.world.time):
                action()

        self.pending_actions += 1
        self.world.call_later(seconds, act_unless_down)

    def _pick(self, choices, *address):
        return choices[int(self.world.plan.roll(*address) * len(choices))]

    def new_job(self, number, **options):
        job_id = self.world.next_id()
        queue, name = (
            self._pick("abc", "queue", number),
            self._pick(self._wire_names, "type", number),
        )
        values = {"wire_name": name, "queue": queue, "payload": f"[{number}]"}
        return NewJob(id=job_id, **values | options)

    def _enqueue(self, job):
        world = self.world
        call = partial(world.store.enqueue, [job])
        (answer,) = world.observer.call_and_check(
            "enqueue", call, now=world.database_clock(), request=[job]
        )
        if answer.created and job.unique_key:
            self.lines[job.unique_key].append(job.id)
        return answer

    def _enqueue_in_line(self, number):
        policy = self._pick([IfDuplicate.WAIT] * 5 + [IfDuplicate.SUPERSEDE], "policy", number)
        self._enqueue(self.new_job(number, unique_key="line", if_duplicate=policy))

    def _enqueue_debounced(self, number):
        options = {"if_duplicate": IfDuplicate.WAIT, "debounce": DEBOUNCE}
        job = self.new_job(number, unique_key="change", wire_name=self._wire_names[0], **options)
        row = self.world.store.tables.jobs[self._enqueue(job).id]
        self.world.observer.require(
            "last-change-runs", row.run == 0, f"job {row.id.int} has started"
        )
        quiet_at = self.world.database_clock() + DEBOUNCE.quiet
        self.expected_changes[row.id] = (
            job.payload,
            min(quiet_at, row.created_at + DEBOUNCE.max_wait),
        )

    def _cancel(self, number):
        if self.lines["line"]:
            world, job_id = self.world, self._pick(self.lines["line"][-3:], "cancel", number)
            call = partial(world.store.cancel, [job_id], actor=ACTOR, now=world.database_clock())
            world.observer.call_and_check("cancel", call, now=world.database_clock())

    def _enqueue_waiter(self, number):
        job_id = self._enqueue(self.new_job(number)).id
        self.waiters.append(job_id)
        for value in (1, 2):
            seconds = 40 * self.world.plan.roll("send", number, value) ** 2
            self._schedule_action(seconds, partial(self.send, job_id, value))

    def send(self, job_id, value):
        world, now = self.world, self.world.database_clock()

        def call():
            answer = world.store.send_event(job_id, "go", str(value), actor=None, now=now)
            if answer.result == "done":
                self.accepted_events[job_id] = value
                self.record_event_result(job_id, value)
            return answer

        world.observer.call_and_check("send", call, now=now)

    def record_event_result(self, job_id, value):
        self.results[job_id].add(value)
        results = self.results[job_id]
        self.world.observer.require(
            "event-one-result", len(results) == 1, f"job {job_id.int}: {results}"
        )

    def run(self, node, execution):
        """Start the waiting function of an execution, if its job is a waiter."""
        if execution.job.job_id in self.waiters and execution.has_started:
            self.world.call_later(0.01, WaitingFunction(self, node, execution).run)


class WaitingFunction:
    """One run of a function that sleeps, waits for an event and gathers.

    It also acts as the store that the code for waits and checkpoints uses.
    """

    def __init__(self, waiting, node, execution):
        self._waiting, self._world, self._node, self._body = waiting, waiting.world, node, execution
        self._job, self._generation = execution.job, node.generation
        self._commits = 0
        self.now = node.now
        self.cancel_reason, self.stopping = None, False

    def run(self):
        node, execution, world = self._node, self._body, self._world
        if (
            node.generation != self._generation
            or node.frozen
            or self._job.lease_id not in node.executions
        ):
            return
        self.cancel_reason = execution.cancel_reason
        previous_ports = ports.swap_ports(SimpleNamespace(enqueue_store=self, ancestors=self))
        try:
            checkpoints = AttemptCheckpoints(self, self, failure_counts=self._job.failure_counts)
            self._run_waits(
                DurableWaits(
                    checkpoints,
                    RememberedCalls(checkpoints),
                    wire_name="w",
                    effects=set(),
                    progress=AttemptProgress(
                        lambda *_: None, wire_name="w", earlier=None, follows_failure=False
                    ),
                )
            )
            execution.kind = "return"
        except Suspended as suspended:
            execution.kind, execution.build_end_event = (
                "snooze",
                partial(_end_with_snooze_delay, execution.build_end_event, suspended.delay),
            )
            self._waiting.last_wait_kinds[self._job.job_id, self._job.run] = self._wait_kind
        except Cancelled, LostConnectionError:
            return  # It fails, as its job plan says.
        finally:
            ports.swap_ports(previous_ports)
        # Meanwhile, events come and children end.
        lag = 2 * world.plan.roll("lag", self._job.lease_id) ** 2
        world.call_later(min(lag, 0.9), partial(self._end, execution.kind))
        if self._wait_kind is WaitKind.EVENT and lag > 0.5:
            self._waiting.send(self._job.job_id, 3)

    def _end(self, kind):
        node = self._node
        if (
            node.generation == self._generation
            and not node.frozen
            and self._job.lease_id in node.executions
        ):
            node.end_execution_now(self._body, kind)

    def _run_waits(self, waits):
        job_id, waiting, require = self._job.job_id, self._waiting, self._world.observer.require
        self._wait_kind = WaitKind.SNOOZE
        waits.wait(waits.begin_snooze("pause", SLEEP))
        early = waiting.sleep_started_at[job_id] + SLEEP - self.now()
        require("sleep-never-short", early <= timedelta(0), f"job {job_id.int}: {early} early")
        self._wait_kind = WaitKind.EVENT
        try:
            pending = waits.begin_wait_for("go", TIMEOUT, choices=None)
            waiting.record_event_result(job_id, waits.wait(pending))
        except WaitTimeout:
            waiting.record_event_result(job_id, None)
        self._wait_kind = WaitKind.GATHER
        calls = (SimpleNamespace(new_step=partial(waiting.new_job, n)) for n in range(3))
        ids = [part.id for part in waits.wait(waits.begin_gather("parts", calls, raises=False))]
        have_all_ended = all(
            self._world.store.tables.state_of(child_id) in TERMINAL_JOB_STATES for child_id in ids
        )
        require(
            "gather-waits-for-all",
            have_all_ended and ids == waiting.children[job_id],
            f"job {job_id.int}",
        )

    # The store. The reference store cannot roll back, so a transaction fails either before or after
    # all of its writes.

    @contextmanager
    def transaction(self):
        world = self._world
        self._commits += 1
        roll = world.plan.roll("wait", self._job.lease_id, self._commits)
        if roll < COMMIT_FAILURE_RATE / 2 or world.faults.is_cut_off(self._node.number, world.time):
            raise LostConnectionError
        if self._job.lease_id not in world.store.tables.leases:
            raise Released
        yield
        if roll < UNCONFIRMED_COMMIT_RATE / 3:
            raise LostConnectionError

    def _perform(self, kind, call, request=None):
        return self._world.observer.call_and_check(kind, call, now=self.now(), request=request)

    def read(self, names=None):
        return self._world.store.read_checkpoints(job_id=self._job.job_id, names=names)

    def raise_if_in_transaction(self):
        pass

    def save(self, checkpoint, *, failure_counts):
        options = {"lease_id": self._job.lease_id, "max_wait": None, "now": self.now()}
        store = self._world.store
        saved = self._perform(
            "Save",
            partial(store.save_checkpoint, checkpoint, failure_counts=failure_counts, **options),
        )
        if saved and checkpoint.name == WaitKind.SNOOZE.key("pause"):
            self._waiting.sleep_started_at.setdefault(self._job.job_id, self.now())
        if saved and failure_counts is not None:
            self._node.post_event(
                e.ProgressSaved(lease_id=self._job.lease_id, failure_counts=failure_counts)
            )
        return saved

    def is_cancel_requested(self):
        lease = self._world.store.tables.leases.get(self._job.lease_id)
        return lease is not None and lease.cancel_requested

    def find_kept_keys(self):
        return {}

    def await_jobs(self, gathered):
        self._perform("Save", partial(self._world.store.await_jobs, self._job.job_id, gathered))

    def start_workflow(self, workflow, jobs):
        job_id, children = self._job.job_id, self._waiting.children
        self._world.observer.require("gathered-once", job_id not in children, f"job {job_id.int}")
        children[job_id] = [job.id for job in jobs]
        return self._perform(
            "enqueue", partial(self._world.store.start_workflow, workflow, jobs), jobs
        )

    def records(self, ids: list[UUID]):
        return [self._world.store.tables.jobs[child_id] for child_id in ids]


def _end_with_snooze_delay(build_end_event, delay, *, now):
    event = build_end_event(now=now)
    return replace(event, delay=delay) if isinstance(event, e.AttemptSnoozed) else event


@invariant("line-in-order")
def jobs_in_line_wait_their_turn(step):
    for job in step.answer.jobs if step.kind == "Claim" else ():
        line = step.observer.waiting.lines.get(step.tables.jobs[job.job_id].new.unique_key, [])
        for before in line[: line.index(job.job_id)] if line else ():
            if step.tables.state_of(before) not in {None, *TERMINAL_JOB_STATES}:
                yield f"job {job.job_id.int} starts before job {before.int} has ended"


@invariant("last-change-runs")
def debounced_jobs_start_with_the_last_change(step):
    for job in step.answer.jobs if step.kind == "Claim" else ():
        payload, due_at = step.observer.waiting.expected_changes.get(
            job.job_id, (job.payload, step.now)
        )
        if job.payload != payload or (job.run == 1 and step.now < due_at):
            yield f"job {job.job_id.int} starts at {step.now} with {job.payload}"


@invariant("wait-ends-in-time")
def events_and_children_wake_their_job(step):
    """Otherwise the job would still end, but only after its timeout, or by polling."""
    waiting = step.observer.waiting
    touched = [step.answer.job_id] if step.kind == "send" and step.answer.result == "done" else []
    touched += [job_id for job_id, _, _ in step.changed if step.rows(job_id)]
    for job_id in touched:
        job, history = step.tables.jobs[job_id], step.history(job_id)
        last = history[-1] if history else None
        if job.state is JobState.SCHEDULED and last and last.kind is OutcomeKind.SNOOZED:
            kind = waiting.last_wait_kinds.get((job_id, job.run))
            if (
                kind is WaitKind.EVENT
                and job_id in waiting.accepted_events
                and job.due_at > step.now
            ):
                yield f"job {job_id.int} has its event, and is due at {job.due_at}"
            children = waiting.children[job_id] if kind is WaitKind.GATHER else ()
            if any(
                step.tables.state_of(child_id) not in TERMINAL_JOB_STATES for child_id in children
            ):
                yield f"job {job_id.int} is scheduled before its children have ended"
