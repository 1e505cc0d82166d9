"""A simulated node: the real driver, and the pump's rules for executing its commands."""

from collections import Counter, deque
from copy import replace
from dataclasses import dataclass
from datetime import datetime, timedelta
from functools import partial
from typing import TYPE_CHECKING
from uuid import UUID

from backwave_django.core.driver import commands as c
from backwave_django.core.driver import events as e
from backwave_django.core.driver.config import DriverConfig
from backwave_django.core.driver.driver import Driver
from backwave_django.core.groups import PumpStopConditions
from backwave_django.core.lifecycle.job import LeasedJob
from backwave_django.core.lifecycle.leases import PumpInfo, RenewalStatus
from backwave_django.core.lifecycle.retries import Retry, RetryPolicies
from backwave_django.core.limits.keys import DeclaredLimits, LimitSpec, LimitTable
from tests.simulation.cluster import checkpoints
from tests.simulation.cluster.executions import Execution, behaviour_for_run
from tests.simulation.cluster.item_reports import list_items
from tests.simulation.cluster.permits import UncalledAttempts
from tests.simulation.cluster.round_trips import RoundTrip, StoreRequest
from tests.simulation.cluster.throttling import (
    ThrottlingFunction,
    declare_vendor,
    is_throttling,
)
from tests.simulation.cluster.transactions import begin_if_atomic
from tests.simulation.oracles import calls
from tests.simulation.oracles.crashes import crash_node_if_fatal
from tests.simulation.oracles.kept_slots import KEPT_PATTERN, try_take_slot
from tests.simulation.oracles.node_checks import NodeObservations
from tests.simulation.plans import Behaviour, Group, NodePlan

if TYPE_CHECKING:
    from tests.simulation.cluster.world import World

#: How far the clock of a response may be off before a node measures its offset again.
CLOCK_TOLERANCE_SECONDS = 1.0
#: This many loop iterations at one instant count as a busy loop.
MAX_ITERATIONS_PER_INSTANT = 400
#: How long a held-back job waits for a thread. Each fourth seed has such jobs.
HOLD_BACK_SECONDS = 0.04

RETRIES = RetryPolicies(
    default=Retry(max_attempts=3, initial=timedelta(seconds=1), multiplier=2.0),
    own={
        "once": Retry(max_attempts=1),
        "twice": Retry(max_attempts=2, initial=timedelta(seconds=1)),
        "hasty": Retry(max_attempts=4, initial=timedelta(0), multiplier=1.0),
    },
)
TIMEOUTS = {"hasty": timedelta(seconds=3), "rare": timedelta(seconds=8)}


@dataclass(frozen=True)
class PumpExit:
    """When a pump of this node ended, and by which command."""

    time: float
    command: c.Exit | c.Halt


class Node:
    """One process with one pump.

    Each start begins a new generation. Timers of an earlier generation are ignored.
    """

    def __init__(self, world: World, *, number: int, plan: NodePlan, group: Group) -> None:
        self.world = world
        self.number = number
        self.plan = plan
        self.group = group
        self.lease = timedelta(seconds=world.plan.lease)
        self.timeouts = TIMEOUTS
        self.generation = 0
        self.alive = False
        self.frozen = False
        #: The error of this node's estimate of the database's clock, against true time.
        self.clock_offset = 0.0
        self.round_trip_counts: Counter[str] = Counter()
        #: When this node last had a fault of its own, a clock fault and a slow round trip.
        self.last_fault_at = -1e9
        self.last_clock_fault_at = -1e9
        self.last_slow_trip_at = -1e9
        self.started_at = 0.0
        self.drain_requested_at: float | None = None
        self.exits: list[PumpExit] = []
        self.executions: dict[UUID, Execution] = {}
        self._reset_state()

    # Starting and stopping

    def _reset_state(self) -> None:
        self.pump_id = UUID(int=(1 << 64) + self.number * 1000 + self.generation)
        self.driver: Driver | None = None
        self.executions = {}
        self.uncalled = UncalledAttempts(self)
        self.drain_requested_at = None
        self.info: PumpInfo | None = None
        self.observations = NodeObservations()
        self._inbox: deque[e.Event] = deque()
        self._batch: deque[e.Event] = deque()
        self._pending: deque[c.Command] = deque()
        self._responses_while_frozen: deque[tuple[e.Event, ...]] = deque()
        self._is_awaiting_response = False
        self._timer_version = 0
        self._iterations = (0.0, 0)

    def start(self) -> None:
        """Start the process: register the pump, then run the loop."""
        if self.alive or self.world.is_shutting_down:
            return
        world, previous_pump_id = self.world, self.pump_id
        if world.faults.is_cut_off(self.number, world.time):
            world.call_later(0.5, self.start)
            return
        self.generation += 1
        crashed = self.driver is not None and not self.driver.has_stopped
        self._reset_state()
        self.alive, self.frozen, self.started_at = True, False, world.time
        self.clock_offset = world.database_offset
        self.info = self._build_pump_info()
        world.store.register(self.info, now=self.now())
        self.driver = Driver(self._build_config(), now=self.now())
        if world.plan.seed % 4 == 3:
            threads = {name: 1 + (name == "twice") for name in self.group.knows}
            self._inbox.append(e.JobTypesMeasured(threads))
        if crashed and self.plan.tells_of_the_dead:
            self._inbox.append(e.DeadPumpsFound(pumps=(previous_pump_id,)))
        leases = world.store.tables.leases.values()
        if self._runs_until_idle() and any(lease.expires_at <= self.now() for lease in leases):
            self._inbox.appendleft(e.LostJobsFound())
        self.run_loop()

    def crash(self) -> None:
        """Lose everything in memory. Requests that are on their way to the store still arrive."""
        if self.alive:
            self._end_process()
            self.last_fault_at = self.world.time

    def _end_process(self) -> None:
        """End this generation, and all of its executions."""
        self.generation += 1
        self.alive = False
        executions, self.executions = self.executions, {}
        for execution in executions.values():
            if execution.transaction is not None:
                execution.transaction.on_process_killed()

    def freeze(self) -> None:
        """Suspend the process and its job functions, as a suspended machine does."""
        if self.alive and not self.frozen:
            self.frozen = True
            self.last_fault_at = self.world.time
            for execution in self.executions.values():
                execution.remaining_seconds = max(execution.ends_at - self.world.time, 0.0)
                execution.end_version += 1

    def thaw(self, *, generation: int, clock_stopped_seconds: float) -> None:
        """Resume a frozen process. Its clock may have stood still in the meantime."""
        if generation != self.generation or not self.frozen:
            return
        self.frozen = False
        self.last_fault_at = self.last_clock_fault_at = self.world.time
        self.clock_offset -= clock_stopped_seconds
        for execution in tuple(self.executions.values()):
            self._schedule_end(execution, execution.remaining_seconds)
            if execution.transaction is not None:
                execution.transaction.thaw()
        while self._responses_while_frozen:
            self.receive_responses(*self._responses_while_frozen.popleft())
        self.run_loop()

    def post_event(self, event: e.Event) -> None:
        """Put an event into the inbox."""
        if self.alive:
            if isinstance(event, e.DrainRequested):
                self._note_drain_request()
            self._inbox.append(event)
            self.run_loop()

    def _note_drain_request(self) -> None:
        if self.drain_requested_at is None:
            self.drain_requested_at = self.world.time

    def _build_pump_info(self) -> PumpInfo:
        return PumpInfo(
            id=self.pump_id,
            group=self.group.name,
            node=f"node-{self.number}",
            hostname="host",
            pid=self.number,
            boot_id="boot",
            pid_namespace="pid",
            version="0",
            queues=tuple(self.group.queues),
            pool_size=self.group.pool_size,
            lease_duration=self.lease,
            wire_names=tuple((name, 1) for name in self.group.knows),
            started_at=self.now(),
        )

    @property
    def declared(self) -> DeclaredLimits:
        """The limits that this node's code declares."""
        limits = {key: LimitSpec(maximum) for key, maximum in self.plan.declares.items()}
        plan = self.world.plan
        kept = {KEPT_PATTERN: LimitSpec(plan.kept_slots)} if plan.kept_slots else {}
        return DeclaredLimits(LimitTable(limits | declare_vendor(plan) | kept, frozenset(kept)))

    def _build_config(self) -> DriverConfig:
        group, maximum = self.group, self.group.most_poll
        return DriverConfig(
            pump_id=self.pump_id,
            queues=group.weights or tuple(group.queues),
            pool_size=group.pool_size,
            max_claim_batch=group.batch,
            max_outcome_batch=group.outcome_batch,
            poll_interval=timedelta(seconds=group.poll),
            max_poll_interval=None if maximum is None else timedelta(seconds=maximum),
            maintenance_interval=timedelta(seconds=group.maintenance),
            lease_duration=self.lease,
            heartbeat_interval=timedelta(seconds=self.world.plan.heartbeat),
            shutdown_timeout=timedelta(seconds=group.shutdown),
            retries=replace(RETRIES, at_most_once=frozenset(self.world.plan.at_most_once)),
            declared=self.declared,
            timeouts=self.timeouts,
            on_loop=frozenset(self.world.plan.on_loop),
            batch_sizes={
                name: calls.BATCH_SIZE for name in self.world.plan.batching if name in group.knows
            },
            job_versions=dict.fromkeys(group.knows, 1),
            progress_interval=timedelta(seconds=self.world.plan.heartbeat / 2),
            exit_ends_process=self._runs_until_idle() or self.plan.stops == "once",
            stop=PumpStopConditions(
                when_idle=self._runs_until_idle(),
                once=self.plan.stops == "once",
                max_jobs=2 if self.plan.stops == "after 2 jobs" else None,
            ),
        )

    def _runs_until_idle(self) -> bool:
        """Tell whether this node is ``runpumps --drain``, which is started again and again."""
        plan = self.world.plan
        return plan.seed % 7 == 6 and self.number == 0 and plan.level != "permanent"

    # The clock

    def now(self) -> datetime:
        return self.world.to_datetime(self.world.time + self.clock_offset)

    def sync_clock(self, clock: datetime | None, *, sent_at: float) -> None:
        """Follow the database's clock: adjust slightly each time, and reset when far off."""
        if clock is None:
            return
        stamp = self.world.to_seconds(clock)
        minimum, maximum = stamp - self.world.time, stamp - sent_at
        if (
            minimum - CLOCK_TOLERANCE_SECONDS
            <= self.clock_offset
            <= maximum + CLOCK_TOLERANCE_SECONDS
        ):
            self.clock_offset = min(max(self.clock_offset, minimum), maximum)
        else:
            self.world.record_situation("clock measured again")
            self.clock_offset = self.world.database_offset

    # The loop

    def receive_responses(self, *responses: e.Event) -> None:
        """Receive the responses to the pending round trip."""
        if self.frozen:
            self._responses_while_frozen.append(responses)
            return
        self._is_awaiting_response = False
        first, *rest = responses
        if isinstance(first, e.StoreFaulted):
            first = self._add_skipped_commands(first)
        self._step_driver(first)
        for event in rest:
            # The local commands that follow from the first response run before the second.
            self._run_local_commands()
            if self.alive:
                self._step_driver(
                    self._add_skipped_commands(event)
                    if isinstance(event, e.StoreFaulted)
                    else event
                )
        self.run_loop()

    def _add_skipped_commands(self, fault: e.StoreFaulted) -> e.StoreFaulted:
        """Add the remaining store commands to a fault. After a fault they are not sent."""
        skipped = tuple(command for command in self._pending if isinstance(command, c.StoreCommand))
        self._pending = deque(command for command in self._pending if command not in skipped)
        return e.StoreFaulted(
            commands=(*fault.commands, *skipped), problem=fault.problem, fatal=fault.fatal
        )

    def run_loop(self) -> None:
        """Run the loop until it has to wait for a response, an event or a timer."""
        while (
            self.alive
            and not self._is_awaiting_response
            and not self.frozen
            and self.driver is not None
        ):
            self._count_iteration()
            if self._pending:
                self._run_command(self._pending.popleft())
            elif self._batch:
                self._step_driver(self._batch.popleft())
            elif self._inbox:
                self._batch, self._inbox = deque(e.merge_events(self._inbox)), deque()
            else:
                self._step_driver(e.InboxEmpty())
                if not self._pending and self.alive:
                    self._sleep()
                    return

    def _count_iteration(self) -> None:
        time, iterations = self._iterations
        iterations = iterations + 1 if time == self.world.time else 0
        self._iterations = (self.world.time, iterations)
        self.world.observer.require(
            "no-hot-loop", iterations < MAX_ITERATIONS_PER_INSTANT, f"{self} at {time}"
        )

    def _sleep(self) -> None:
        assert self.driver is not None
        self.world.observer.node_checker.check_idle_node(self)
        wake_at = self.driver.wake_at
        assert wake_at is not None, "a driver that is not over has a deadline"
        self._timer_version += 1
        timer, generation = self._timer_version, self.generation
        seconds = self.world.to_seconds(wake_at) - self.world.time - self.clock_offset
        self.world.call_later(max(seconds, 0.0), lambda: self._on_timer(timer, generation))

    def _on_timer(self, timer: int, generation: int) -> None:
        if (timer, generation) == (self._timer_version, self.generation):
            self._inbox.append(e.Ticked())
            self.run_loop()

    def _step_driver(self, event: e.Event) -> None:
        assert self.driver is not None
        self._timer_version += 1
        if isinstance(event, e.HeartbeatReturned):
            event = replace(event, may_have_committed=self._find_possible_commits(event))
            if event.answer.drain_requested:
                self._note_drain_request()
        for single_event in event.ends if isinstance(event, e.AttemptsEnded) else (event,):
            self.world.observer.on_event_received(self, single_event)
        for next_event in (*self._check_overdue_attempts(), event):
            if not self.driver.has_stopped:
                commands = self.driver.step(next_event, now=self.now())
                self.world.observer.node_checker.on_commands_issued(self, commands)
                self._pending.extendleft(reversed(commands))

    def _find_possible_commits(self, event: e.HeartbeatReturned) -> tuple[UUID, ...]:
        return tuple(
            renewal.lease_id
            for renewal in event.answer.renewals
            if renewal.health is RenewalStatus.LOST
            and (execution := self.executions.get(renewal.lease_id))
            and execution.is_finalizing
        )

    def _check_overdue_attempts(self) -> tuple[e.OverdueAttemptsChecked, ...]:
        """Put off the timeouts of attempts that have not started, or whose end is in the inbox."""
        assert self.driver is not None
        delayed = tuple(
            e.AttemptBegan(lease_id=lease_id, at=self.now())
            for lease_id in self.driver.find_overdue_leases(now=self.now())
            if lease_id not in self.executions or not self.executions[lease_id].has_started
        )
        return (e.OverdueAttemptsChecked(delayed=delayed),) if delayed else ()

    def _run_local_commands(self) -> None:
        while self._pending and not isinstance(self._pending[0], c.StoreCommand) and self.alive:
            self._run_command(self._pending.popleft())

    def _run_command(self, command: c.Command) -> None:
        match command:
            case c.Execute(jobs=jobs):
                for job in jobs:
                    self._begin_attempt(job, command)
            case c.AnswerPermit():
                self.uncalled.answer(command)
            case c.SignalStopping():
                for execution in self.executions.values():
                    self._request_stop(execution, None)
            case c.SignalCancel() | c.AbandonAttempt() | c.ReplaceSlot():
                self._signal_attempt(command)
            case c.WarnOfOverlap():
                pass  # A real pump only logs it.
            case c.Exit() | c.Halt():
                self._exit(command)
            case _:
                self._send(command)

    def _signal_attempt(self, command: c.SignalCancel | c.AbandonAttempt | c.ReplaceSlot) -> None:
        self.uncalled.release(command.lease_id)
        execution = self.executions.get(command.lease_id)
        if execution is None:  # It has just ended, and its end event is in the inbox.
            return
        match command:
            case c.SignalCancel(reason=reason):
                self.world.observer.node_checker.on_cancel_signalled(self, execution, reason)
                self._request_stop(execution, reason)
            case c.AbandonAttempt():
                self.world.record_situation("attempt abandoned")
                execution.discarded = True
            case c.ReplaceSlot():
                self.world.record_situation("slot replaced")
                execution.replaced = True

    def _send(self, command: c.StoreCommand) -> None:
        commands: tuple[c.StoreCommand, ...] = (command,)
        if isinstance(command, c.Report) and self._pending:
            following = self._pending[0]
            if isinstance(following, c.Claim):
                self._pending.popleft()
                commands = (command, following)
        for sent_command in commands:
            self.world.observer.node_checker.on_command_sent(self, sent_command)
        self._is_awaiting_response = True
        RoundTrip(self.world, self, StoreRequest(commands)).send()

    def _exit(self, command: c.Exit | c.Halt) -> None:
        self._pending.clear()
        self.exits.append(PumpExit(self.world.time, command))
        self.world.observer.node_checker.on_pump_exit(self, command)
        self._end_process()
        world = self.world
        if not world.faults.is_cut_off(self.number, world.time):
            problem = command.reason if isinstance(command, c.Halt) else ""
            world.store.retire(pump_id=self.pump_id, problem=problem, now=self.now())
        if not world.is_shutting_down and world.plan.level != "permanent":
            world.call_later(1.0, self.start)

    # Job functions

    def _begin_attempt(self, job: LeasedJob, command: c.Execute) -> None:
        if job.lease_id in command.need_permits:
            self.uncalled.add(job.lease_id, partial(self._execute, job, command))
        else:
            self._execute(job, command)

    def _execute(self, job: LeasedJob, command: c.Execute) -> None:
        world, has_own_process = self.world, job.lease_id in command.own_process
        behaviours = [self._find_behaviour(each) for each in job.jobs]
        kind, seconds, honors_stop = calls.behaviour_of_call(behaviours)
        culprit = job.jobs[[each[0] for each in behaviours].index(kind)]
        if kind != "unknown" and not try_take_slot(self, job):
            kind, seconds = "no slot", 0.05
        execution = Execution(
            job,
            kind,
            honors_stop,
            self.now(),
            world.time + seconds,
            has_own_process=has_own_process,
            culprit=culprit,
            items=list_items(world.plan, job),
        )
        if has_own_process:
            self._inbox.append(e.AttemptBegan(lease_id=job.lease_id))
        if job.lease_id in command.held_back:
            seconds += self._hold_back(execution, is_timed=job.lease_id in command.timed)
        self.executions[job.lease_id] = execution
        seconds = begin_if_atomic(world, self, execution, seconds)
        checkpoints.start_durable_function(world, self, execution, seconds)
        world.observer.on_execution_started(self, execution)
        if execution.has_started and is_throttling(job):
            ThrottlingFunction(self, execution).begin(self.uncalled.used_windows.get(job.lease_id))
        self._schedule_end(execution, seconds)

    def _find_behaviour(self, job: LeasedJob) -> Behaviour:
        job_plan, extra_seconds = self.world.producers.plan_for_job(job)
        return behaviour_for_run(
            job_plan, job.run, known_wire_names=self.group.knows, extra_seconds=extra_seconds
        )

    def _hold_back(self, execution: Execution, *, is_timed: bool) -> float:
        """Delay the start of an execution, and return the delay.

        The driver learns of the start only when something else wakes it.
        """
        job, generation = execution.job, self.generation
        self.world.record_situation("job held back")
        self.world.observer.node_checker.on_job_held_back(self, job)
        execution.held_until = self.world.time + HOLD_BACK_SECONDS

        def began() -> None:
            if generation == self.generation:
                self._inbox.append(e.AttemptBegan(lease_id=job.lease_id, at=self.now()))

        if is_timed:
            self.world.call_later(HOLD_BACK_SECONDS, began)
        return HOLD_BACK_SECONDS

    def end_execution_now(self, execution: Execution, kind: str) -> None:
        """End an execution now with this kind of behaviour."""
        execution.kind = kind
        self._schedule_end(execution, 0.0)

    def _schedule_end(self, execution: Execution, seconds: float) -> None:
        if execution.is_finalizing:
            return
        execution.ends_at = self.world.time + seconds
        execution.end_version += 1
        version, generation = execution.end_version, self.generation
        self.world.call_later(
            seconds, lambda: self._finish_execution(execution, version, generation)
        )

    def _finish_execution(self, execution: Execution, version: int, generation: int) -> None:
        if (
            (version, generation) != (execution.end_version, self.generation)
            or self.frozen
            or crash_node_if_fatal(self, execution)
        ):
            return
        if execution.transaction is not None:
            execution.transaction.finalize()
            return
        del self.executions[execution.job.lease_id]
        event = execution.build_end_event(now=self.now())
        self.world.observer.on_execution_ended(execution, event)
        self.world.observer.node_checker.on_execution_ended(self, execution)
        self.post_event(event)

    def _request_stop(self, execution: Execution, reason: c.CancelReason | None) -> None:
        execution.cancel_reason = reason or execution.cancel_reason
        execution.stopping = True
        if execution.honors_stop and execution.has_started:
            self._schedule_end(execution, min(0.2, max(execution.ends_at - self.world.time, 0.0)))

    def __str__(self) -> str:
        return f"node {self.number} (life {self.generation})"
