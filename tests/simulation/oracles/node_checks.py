"""Checks of the nodes' behaviour: what each must do in time, and what it must never do."""

from collections import Counter
from dataclasses import dataclass, field
from datetime import datetime, timedelta
from typing import TYPE_CHECKING, Any
from uuid import UUID

from backwave_django.core.bounds import EXIT_GRACE, TIMEOUT_GRACE_PERIOD
from backwave_django.core.driver import commands as c
from backwave_django.core.driver import events as e
from backwave_django.core.driver.short_jobs import MAX_OUTCOME_DELAY
from backwave_django.core.lifecycle.leases import RenewalStatus
from backwave_django.core.lifecycle.outcomes import ReportStatus
from backwave_django.core.lifecycle.states import JobState
from backwave_django.core.limits.keys import UNLIMITED, queue_and_limit_keys

if TYPE_CHECKING:
    from tests.simulation.cluster.executions import Execution
    from tests.simulation.cluster.nodes import Node
    from tests.simulation.cluster.world import World
    from tests.simulation.oracles.observer import RunObserver

#: The most consecutive empty polls that may come unprompted within half a poll interval.
MAX_EARLY_POLLS = 25
#: The most commands that may come between the end of an attempt and its report, unless they are so
#: quick that they take less than a second together.
MAX_COMMANDS_BEFORE_REPORT = 12


@dataclass
class NodeObservations:
    """What was observed of one generation of a node."""

    #: Leases whose outcome the store has acknowledged.
    reported_leases: set[UUID] = field(default_factory=set)
    offered_slots: Counter[str] = field(default_factory=Counter)
    #: Leases that a heartbeat has reported as lost, and as to be cancelled.
    lost: set[UUID] = field(default_factory=set)
    cancelled: set[UUID] = field(default_factory=set)
    #: Leases of atomic jobs that are known to be committed.
    committed: set[UUID] = field(default_factory=set)
    #: For each finished attempt that has not been reported: its end, and the commands since then.
    unreported: dict[UUID, tuple[float, int]] = field(default_factory=dict)
    #: Leases of the jobs for whose timed-out functions the node has stopped waiting.
    let_go: set[UUID] = field(default_factory=set)
    polled_at: float = -1e9
    early_polls: int = 0
    #: When a limit lets another job start, as the last claim said. That prompts one poll.
    next_opening: datetime | None = None
    has_claimed: bool = False
    #: Whether a claim was exhausted, and none has found jobs since.
    is_exhausted: bool = False
    #: The jobs that could have started when a claim was last exhausted.
    left_by_last_poll: set[int] = field(default_factory=set)


class NodeChecker:
    """Checks the liveness and safety of nodes.

    The time bounds are generous. They are meant to catch work that is never done.
    """

    def __init__(self, observer: RunObserver, world: World) -> None:
        self._observer = observer
        self._world = world

    # Commands and events

    def on_command_sent(self, node: Node, command: Any) -> None:
        """Check a command that a node sends to the store."""
        self._check_reports_are_prompt(node, command)
        match command:
            case c.Report(outcomes=outcomes) | c.Release(outcomes=outcomes):
                # A pump that stops when idle exits after its last report, which ends the function.
                driver, stop = node.driver, node.driver._config.stop
                is_exiting = (stop.when_idle or stop.once) and (driver.finishing or driver.draining)
                is_last = isinstance(command, c.Release) or is_exiting
                self._check_leases_are_kept(node, outcomes, is_last=is_last)
                reported_again = [
                    o.job_id.int
                    for o in outcomes
                    if o.lease_id in node.observations.reported_leases
                ]
                self._require(
                    "outcome-reported-once", not reported_again, f"{node}: jobs {reported_again}"
                )
            case c.Claim(request=request):
                self._check_claim(node, request)
            case _:
                return

    def on_commands_issued(self, node: Node, commands: tuple[c.Command, ...]) -> None:
        """Record what the driver has decided. Later commands may be carried out before these."""
        node.observations.let_go.update(
            command.lease_id for command in commands if isinstance(command, c.WarnOfOverlap)
        )

    def on_execution_ended(self, node: Node, execution: Execution) -> None:
        """Record that a job function has ended, so its outcome must soon be reported."""
        if execution.cancel_reason is None:
            node.observations.unreported[execution.job.lease_id] = (self._world.time, 0)

    def _check_reports_are_prompt(self, node: Node, command: Any) -> None:
        unreported = node.observations.unreported
        if node.driver._contact.retry_at is not None:  # The store has failed to answer.
            unreported.clear()
        reported = {outcome.lease_id for outcome in getattr(command, "outcomes", ())}
        for lease_id, (ended_at, count) in tuple(unreported.items()):
            if lease_id in reported or lease_id not in self._world.store.tables.leases:
                del unreported[lease_id]
                continue
            # An outcome may have to wait for the batches before it.
            unreported[lease_id] = (ended_at, 0 if reported else count + 1)
            is_prompt = count < MAX_COMMANDS_BEFORE_REPORT or self._world.time < ended_at + 1
            self._require("finished-work-reported", is_prompt, f"{node}: after {count} commands")

    def _check_leases_are_kept(self, node: Node, outcomes: Any, *, is_last: bool) -> None:
        for outcome in outcomes:
            execution = node.executions.get(outcome.lease_id)
            may_be_retried = outcome.kind == "timed_out" and not is_last
            if execution is not None and (execution.job.is_exclusive or may_be_retried):
                was_let_go = outcome.lease_id in node.observations.let_go
                self._require("lock-outlasts-function", was_let_go, f"job {outcome.job_id.int}")

    def _check_claim(self, node: Node, request: Any) -> None:
        observations, group, time = node.observations, node.group, self._world.time
        claims_all_queues = set(request.queues) == set(group.queues)
        self._require(
            "work-conserving", claims_all_queues, f"{node} claims from {request.queues} only"
        )
        opening, observations.next_opening = observations.next_opening, None
        is_prompted = opening is not None and opening <= node.now()
        if time - observations.polled_at >= group.poll / 2:
            observations.early_polls = 0
        elif not is_prompted:
            observations.early_polls += 1
        observations.polled_at = time
        if node.driver is not None and node.driver._pacing.contention_backoff:
            self._world.record_situation("resting pump polled")
        self._require(
            "idle-pacing", observations.early_polls <= MAX_EARLY_POLLS, f"{node} polls in haste"
        )
        if group.weights is None:
            return
        observations.offered_slots[request.queues[0]] += request.limit
        total = observations.offered_slots.total()
        for name, weight in group.weights.items():
            fair = total * weight / sum(group.weights.values())
            deviation = abs(observations.offered_slots[name] - fair)
            # Claims of one poll are sent one by one: a whole poll may be under way.
            tolerance = len(group.weights) + group.pool_size
            self._require(
                "weighted-shares", deviation <= tolerance, f"{node}: {name} is {deviation:.1f} off"
            )

    def on_event_received(self, node: Node, event: e.Event) -> None:
        """Record an event that a node is about to handle."""
        lease_id = getattr(event, "lease_id", None) if node.observations.committed else None
        if lease_id in node.observations.committed:
            node.observations.reported_leases.add(lease_id)
        match event:
            case e.ReportReturned(answer=answer):
                done = (row.lease_id for row in answer.rows if row.verdict is not ReportStatus.BUSY)
                node.observations.reported_leases.update(done)
            case e.Claimed(answer=answer) if answer.exhausted and not answer.jobs:
                node.observations.next_opening = answer.next_opening
                return
            case e.HeartbeatReturned(answer=answer):
                for renewal in answer.renewals:
                    lost = renewal.health is RenewalStatus.LOST
                    node.observations.lost |= {renewal.lease_id} if lost else set()
                    node.observations.cancelled |= (
                        {renewal.lease_id} if renewal.cancel_requested else set()
                    )
                return
            case e.InboxEmpty() | e.Ticked() | e.CallbacksBegan():
                return
            case e.SweepReturned(answer=answer) if not answer.count:
                return
        node.observations.early_polls = 0

    def on_job_held_back(self, node: Node, job: Any) -> None:
        """Check that a crash could neither end nor delay a job that waits for a thread."""
        safe = not (job.at_most_once or job.lost)
        self._require("held-back-loses-nothing", safe, f"{node}: job {job.job_id.int}")

    def on_cancel_signalled(self, node: Node, execution: Execution, reason: c.CancelReason) -> None:
        """Check that a held-back job gets its whole timeout before it is asked to stop."""
        had_no_clock_fault = node.last_clock_fault_at < 0 and self._observer.clock_stepped_at < 0
        if (
            reason is c.CancelReason.TIMEOUT
            and execution.held_until is not None
            and had_no_clock_fault
        ):
            ran = self._world.time - execution.held_until
            got_full_timeout = ran > node.timeouts[execution.job.wire_name].total_seconds() - 0.01
            self._require(
                "time-out-from-start", got_full_timeout, f"{node}: job {execution.job.job_id.int}"
            )

    # Idle nodes

    def check_idle_node(self, node: Node) -> None:
        """Check that a node that is about to sleep has nothing left that it could do now."""
        driver, world = node.driver, self._world
        assert driver is not None
        buffered = driver._held.buffered
        excused = driver._contact.retry_at is not None or driver._has_released
        if buffered and driver.ends_before_report and not excused:
            soon = driver.wake_at <= node.now() + MAX_OUTCOME_DELAY + timedelta(milliseconds=10)
            at_most_once_types = self._world.plan.at_most_once
            jobs = self._world.store.tables.jobs
            at_stake = any(
                jobs[o.job_id].new.wire_name in at_most_once_types
                for o in buffered.values()
                if o.job_id in jobs
            )
            excused = soon and not at_stake
        self._require(
            "flushed-when-idle", not buffered or excused, f"{node} sits on {len(buffered)}"
        )
        self._check_heartbeat_results_handled(node)
        since = world.time - 2 * world.plan.lease - 2 * self._max_reaction_seconds(node)
        is_recently_started = node.started_at >= since or self._observer.clock_stepped_at >= since
        had_outage = world.faults.had_outage(begins=since, ends=world.time)
        if not (
            is_recently_started
            or had_outage
            or node.last_clock_fault_at >= since
            or self._observer.had_recent_fault(node)
        ):
            self._check_executions(node)
            self._check_leases(node)
            self._check_no_due_jobs(node)

    def _check_heartbeat_results_handled(self, node: Node) -> None:
        driver, observations = node.driver, node.observations
        assert driver is not None
        for attempt in driver._held.running.values():
            leases = {job.lease_id for job in attempt.job.jobs}
            is_abandoned = attempt.discarded or not leases <= observations.lost
            self._require("lost-lease-abandoned", is_abandoned, f"{node}: {attempt.job.job_id.int}")
            is_needed = not leases <= observations.cancelled
            is_signalled = attempt.discarded or attempt.signalled or is_needed
            self._require(
                "cancel-heard", bool(is_signalled), f"{node}: job {attempt.job.job_id.int}"
            )

    def _max_reaction_seconds(self, node: Node) -> float:
        """Return the longest time that a node may take to notice something."""
        group, plan = node.group, self._world.plan
        poll = max(group.most_poll or 0.0, group.poll)
        return poll + plan.heartbeat + group.maintenance + 2 * self._world.max_wait + 1

    def _check_executions(self, node: Node) -> None:
        driver = node.driver
        assert driver is not None
        for lease_id, execution in node.executions.items():
            self._check_timeout_enforced(node, execution)
            attempt = driver._held.running.get(lease_id)
            leases = self._world.store.tables.leases
            lost = not any(job.lease_id in leases for job in execution.job.jobs)
            if lost and self._observer.ledger[execution.job.job_id][execution.job.run]:
                continue  # a committed atomic job has ended its lease itself
            if lost and attempt is not None and not attempt.discarded:
                old = (node.now() - execution.started_at).total_seconds() > self._world.plan.lease
                self._require(
                    "lost-lease-abandoned", not old, f"{node}: {execution.job.job_id.int}"
                )

    def _check_timeout_enforced(self, node: Node, execution: Execution) -> None:
        limit = node.timeouts.get(execution.job.wire_name)
        if limit is None or execution.discarded:
            return
        late = (
            node.now() - execution.started_at - limit - timedelta(seconds=2 * self._world.max_wait)
        )
        asked = execution.cancel_reason is not None or late < timedelta(seconds=1)
        self._require("time-out-signalled", asked, f"{node}: job {execution.job.job_id.int}")
        replaced = execution.replaced or late < TIMEOUT_GRACE_PERIOD + timedelta(seconds=1)
        self._require("slot-replaced", replaced, f"{node}: job {execution.job.job_id.int}")

    def _check_leases(self, node: Node) -> None:
        world, driver = self._world, node.driver
        assert driver is not None
        since = world.database_clock() - timedelta(seconds=2 * self._max_reaction_seconds(node))
        held = set(driver._held.all_known_leases())
        expired_before = since - timedelta(seconds=world.plan.lease)
        for lease in world.store.tables.leases.values():
            held_until = max(
                self._observer.held_until.get(r, -1e9) for r in (lease.id, lease.job_id)
            )
            free = not driver.draining and held_until < world.time - 2 * self._max_reaction_seconds(
                node
            )
            swept = lease.expires_at >= expired_before or not free
            self._require("lapsed-lease-swept-in-bound", swept, f"job {lease.job_id.int}")
            if lease.pump_id != node.pump_id or lease.acquired_at >= since:
                continue
            if held_until >= world.time - 2 * self._max_reaction_seconds(node):
                continue
            known = lease.id in held
            self._require("orphan-recovered", known, f"{node}: job {lease.job_id.int}")
            execution, asked_at = node.executions.get(lease.id), world.operators.cancelled_at
            late = asked_at.get(
                lease.job_id, world.time
            ) < world.time - 2 * self._max_reaction_seconds(node)
            if (
                lease.cancel_requested
                and execution is not None
                and not (execution.discarded or execution.job.followers)
                and late
            ):
                is_signalled = execution.cancel_reason is not None
                self._require("cancel-heard", is_signalled, f"{node}: job {lease.job_id.int}")

    def _check_no_due_jobs(self, node: Node) -> None:
        world, driver = self._world, node.driver
        tables = world.store.tables
        assert driver is not None
        slots = sum(not execution.replaced for execution in node.executions.values())
        busy = len(driver._held.busy) + len(driver._held.waiting) + len(node.uncalled)
        waits = driver.draining or driver.finishing or driver._contact.retry_at is not None
        if waits or slots + busy >= node.group.pool_size:
            return
        # Peers usually take the jobs of a pump that has stopped polling, which would hide that.
        is_soon = driver._pacing.poll_at <= node.now() + timedelta(
            seconds=self._max_reaction_seconds(node)
        )
        self._require("idle-pump-polls", is_soon, f"{node} polls at {driver._pacing.poll_at}")
        since = world.database_clock() - timedelta(seconds=2 * self._max_reaction_seconds(node))
        for job in tables.by_state[JobState.SCHEDULED].values():
            job_type = (node.pump_id, job.new.wire_name, job.new.payload_version)
            left_to_others = tables.skipped_types_until.get(job_type, since) > since
            due = job.due_at < since and job.new.queue in node.group.queues
            if due and not (left_to_others or self._may_be_blocked(job)):
                self._require("due-work-starts", False, f"{node} rests, job {job.id.int} is due")  # noqa: FBT003 - what failed is in the loop

    def _may_be_blocked(self, job: Any) -> bool:
        """Whether anything else may keep a job from being claimed, now or recently."""
        tables = self._world.store.tables
        queue = tables.queues.get(job.new.queue)
        is_queue_restricted = queue is not None and (
            queue.paused_at is not None or queue.window is not None
        )
        was_just_changed = any(action.target == str(job.id) for action in tables.actions[-3:])
        held = self._observer.held_until.get(job.id, -1e9) >= self._world.time - 60
        limited = any(
            tables.effective_limit(key, node.declared) != UNLIMITED or key in tables.holds
            for key in queue_and_limit_keys(job.new.queue, job.new.limit_key)
            for node in self._world.nodes
        )
        was_paused = job.new.wire_name in tables.type_pauses
        return is_queue_restricted or was_just_changed or held or limited or was_paused

    def check_schedules_are_current(self) -> None:
        """Check that a run without faults has handled every scheduled run that came due."""
        world = self._world
        if world.plan.faults or any(action.kind == "drain" for action in world.plan.actions):
            return
        for name, row in world.store.tables.schedules.items():
            known = any(row.spec.wire_name in node.group.knows for node in world.nodes)
            slack = 4 + max(group.maintenance for group in world.plan.groups)
            age = world.plan.ends - (world.to_seconds(row.cursor) if row.cursor else 0.0)
            late = age > (row.spec.rule.every_seconds or 0.0) + slack
            fine = not (row.enabled and known and late)
            self._require("ticks-are-decided", fine, f"schedule {name} is {age:.1f} s behind")

    # Exits

    def on_pump_exit(self, node: Node, command: c.Exit | c.Halt) -> None:
        """Check the state that a pump leaves when it exits."""
        world = self._world
        if isinstance(command, c.Halt):
            world.record_situation("pump halted")
            return
        world.record_situation("pump drained")
        if command.unrecorded:
            world.record_situation("outcomes unrecorded at exit")
        self._check_callbacks_had_their_time(node)
        if node.drain_requested_at is None:
            self._check_idle_exit(node, command)
            return
        took = world.time - node.drain_requested_at
        longest = node.group.shutdown + EXIT_GRACE.total_seconds() + 2 * world.max_wait + 0.1
        had_timing_fault = self._had_timing_fault_since(node.drain_requested_at, node)
        self._require(
            "drain-in-time", took <= longest or had_timing_fault, f"{node} took {took:.1f} s"
        )
        if self._is_fault_free_since(node.drain_requested_at, node):
            recorded = command.unrecorded == 0
            self._require("drain-records-all", recorded, f"{node} kept {command.unrecorded}")
            # If the clock was set back, a lease may seem newer than the recovery, which then skips
            # it. It waits for a heartbeat after its acquisition time, or expires.
            latest = world.database_clock() - timedelta(seconds=world.plan.heartbeat)
            held = node.driver._held
            leftover = [
                lease
                for lease in world.store.tables.leases.values()
                if lease.pump_id == node.pump_id
                and lease.id not in held.calls.with_followers(held.left_to_expire)
                and (lease.acquired_at <= latest or self._observer.clock_stepped_at < 0)
            ]
            self._require(
                "drain-leaves-nothing", not leftover, f"{node} left {len(leftover)} leases"
            )

    def _check_callbacks_had_their_time(self, node: Node) -> None:
        """Check that an exit cuts callbacks off only after the shutdown timeout."""
        for execution in node.executions.values():
            if execution.transaction is None or not execution.is_in_callbacks:
                continue
            self._world.record_situation("atomic: callbacks cut off")
            sent_at = execution.transaction.commit_sent_at
            since = min(sent_at, node.drain_requested_at or sent_at)
            has_waited = self._world.time >= since + node.group.shutdown - 0.1
            # A pump gives up on a job that times out before its commit is announced.
            is_given_up = execution.transaction.has_timed_out_unannounced
            self._require(
                "callbacks-awaited",
                has_waited or is_given_up or self._had_timing_fault_since(since, node),
                f"{node}: job {execution.job.job_id.int}",
            )

    def _had_timing_fault_since(self, time: float, node: Node) -> bool:
        stepped_at = self._observer.clock_stepped_at
        last_fault_at = max(node.last_clock_fault_at, node.last_slow_trip_at, stepped_at)
        return last_fault_at >= time - 2 * self._world.max_wait

    def _check_idle_exit(self, node: Node, command: c.Exit) -> None:
        """Check that a pump that stopped when idle has recorded each job that it claimed."""
        world = self._world
        world.record_situation("pump stopped when idle")
        has_had_its_jobs = bool(node.plan.stops) and node.observations.has_claimed
        self._require(
            "no-exit-while-searching", node.observations.is_exhausted or has_had_its_jobs, str(node)
        )
        leases = [
            lease for lease in world.store.tables.leases.values() if lease.pump_id == node.pump_id
        ]
        # A claim whose answer was lost may still arrive. Its pump never knew of those jobs.
        leftover = len(leases) if self._is_fault_free_since(node.started_at, node) else 0
        self._require(
            "idle-records-all", not (leftover or command.unrecorded), f"{node} left {leftover}"
        )

    def _is_fault_free_since(self, time: float, node: Node) -> bool:
        world = self._world
        held = any(until >= time for until in self._observer.held_until.values())
        since = time - world.plan.lease
        had_outage = world.faults.had_outage(begins=since, ends=world.time)
        return not (held or had_outage or self._observer.had_recent_fault(node))

    def _require(self, invariant: str, condition: bool, detail: str) -> None:  # noqa: FBT001 - as `assert`
        self._observer.require(invariant, condition, detail)
