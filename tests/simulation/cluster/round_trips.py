"""Round trips: a node's commands on their way to the store, and the responses.

A request is sent, the store applies it, and the response arrives. Either message can get lost. A
round trip without a response fails after the store's timeout, whether or not it was applied. Some
are applied only after that timeout.
"""

from collections.abc import Callable
from dataclasses import dataclass
from datetime import datetime
from typing import TYPE_CHECKING, Any

from backwave_django.core.driver import commands as c
from backwave_django.core.driver import events as e
from backwave_django.core.lifecycle.leases import HeartbeatRequest
from tests.simulation.oracles.deploys import free_lost_shutdown_locks

if TYPE_CHECKING:
    from tests.simulation.cluster.nodes import Node
    from tests.simulation.cluster.world import World


@dataclass(frozen=True)
class StoreRequest:
    """The commands of one round trip: a single command, or a report followed by a claim."""

    commands: tuple[c.StoreCommand, ...]

    @property
    def name(self) -> str:
        return "Turn" if len(self.commands) > 1 else type(self.commands[0]).__name__


class RoundTrip:
    """One request on its way to the store and back."""

    def __init__(self, world: World, node: Node, request: StoreRequest) -> None:
        self._world = world
        self._node = node
        self._request = request
        self._generation = node.generation
        assert node.info is not None
        self._info = node.info
        self._sent_at = world.time
        self._now = node.now()
        nth = node.round_trip_counts[request.name]
        node.round_trip_counts[request.name] += 1
        self._injected_fault = world.faults.round_trip_fault(node.number, request.name, nth)
        self._distance = world.faults.round_trip_seconds(world.time) / 2
        if self._injected_fault == "slow" or self._distance:
            node.last_slow_trip_at = world.time
        self._address = (node.number, request.name, nth)
        self._responses: tuple[e.Event, ...] = ()
        self._clock: datetime | None = None

    def send(self) -> None:
        world = self._world
        if world.faults.is_cut_off(self._node.number, world.time):
            # The connection is either refused immediately or times out.
            is_refused = world.plan.roll("refused", *self._address) < 0.5
            self._fail_in(0.01 if is_refused else world.max_wait)
        elif self._injected_fault in {"before", "fatal"}:
            self._fail_in(0.02)
        elif self._injected_fault == "late":
            self._fail_in(world.max_wait)
            # The network delays a request no longer than the connection's own timeouts.
            delay = world.plan.roll("late", *self._address) * 2 * world.max_wait
            world.call_later(world.max_wait + delay, self._apply_late)
        else:
            world.call_later(self._latency("there"), self._apply)

    def _latency(self, direction: str) -> float:
        seconds = self._distance + 0.001 + 0.02 * self._world.plan.roll(direction, *self._address)
        return seconds + 0.4 * self._world.max_wait if self._injected_fault == "slow" else seconds

    def _apply(self) -> None:
        world = self._world
        if world.faults.is_cut_off(self._node.number, world.time):
            self._fail_at(self._sent_at + world.max_wait)
            return
        self._responses = self._apply_commands()
        world.call_later(self._latency("back"), self._deliver_responses)

    def _apply_late(self) -> None:
        if not self._world.faults.is_cut_off(self._node.number, self._world.time):
            self._world.record_situation("applied after the caller gave up")
            self._apply_commands()

    def _deliver_responses(self) -> None:
        world = self._world
        lost = self._injected_fault == "after" or world.faults.is_cut_off(
            self._node.number, world.time
        )
        if lost:
            world.record_situation(f"answer lost: {self._request.name}")
            self._fail_at(self._sent_at + world.max_wait)
        elif self._generation == self._node.generation:
            self._node.sync_clock(self._clock, sent_at=self._sent_at)
            self._node.receive_responses(*self._responses)

    def _fail_in(self, seconds: float) -> None:
        self._world.call_later(seconds, self._fail)

    def _fail_at(self, time: float) -> None:
        self._world.call_later(max(time - self._world.time, 0.0), self._fail)

    def _fail(self) -> None:
        if self._generation == self._node.generation:
            weather = self._world.faults
            if not weather.had_outage(begins=self._sent_at, ends=self._world.time):
                self._node.last_fault_at = self._world.time
            self._node.receive_responses(self._build_fault_event(self._request.commands))

    def _build_fault_event(self, commands: tuple[c.StoreCommand, ...]) -> e.StoreFaulted:
        return e.StoreFaulted(
            commands=commands, problem="no answer", fatal=self._injected_fault == "fatal"
        )

    # The store's side

    def _apply_commands(self) -> tuple[e.Event, ...]:
        """Apply the commands to the store, and return the response events."""
        if len(self._request.commands) == 1:
            return (self._apply_command(self._request.commands[0]),)
        report, claim = self._request.commands
        first = self._apply_command(report)
        if self._injected_fault == "between":
            self._world.record_situation("report applied, claim failed")
            return first, self._build_fault_event((claim,))
        return first, self._apply_command(claim)

    def _apply_command(self, command: c.StoreCommand) -> e.Event:
        answer = self._world.observer.call_and_check(
            type(command).__name__,
            self._build_call(command),
            now=self._now,
            node=self._node,
            request=command,
        )
        self._clock = answer.clock
        event_types: dict[type[c.StoreCommand], Callable[..., e.Event]] = {
            c.Claim: e.Claimed,
            c.RequestPermits: e.PermitsReturned,
            c.StartTrials: e.TrialsReturned,
            c.Report: e.ReportReturned,
            c.Release: e.ReportReturned,
            c.Heartbeat: e.HeartbeatReturned,
            c.ReleaseUnknownLeases: e.SweepReturned,
            c.ExpireDeadPumpLeases: e.SweepReturned,
            c.ReleaseKilledPumpLeases: e.SweepReturned,
            c.ExpireLeases: e.SweepReturned,
            c.SettleJobs: e.SweepReturned,
            c.Purge: e.SweepReturned,
            c.LoadSchedules: e.SchedulesLoaded,
            c.LoadDueSchedules: e.SchedulesLoaded,
            c.EnqueueRuns: e.RunsEnqueued,
        }
        return event_types[type(command)](answer=answer)

    def _build_call(self, command: c.StoreCommand) -> Callable[[], Any]:
        store, now, pump_id = self._world.store, self._now, self._info.id
        match command:
            case c.Claim() | c.RequestPermits() | c.StartTrials():
                operation = {
                    c.Claim: store.claim,
                    c.RequestPermits: store.grant_permits,
                    c.StartTrials: store.start_trials,
                }[type(command)]
                return lambda: operation(command.request, now=now)
            case c.Report() | c.Release():
                return lambda: store.report(command.outcomes, now=now)
            case c.Heartbeat():
                return lambda: self._heartbeat(command)
            case c.ReleaseUnknownLeases():
                return lambda: store.release_unknown_leases(
                    pump_id=pump_id, held=command.held, now=now
                )
            case c.ExpireDeadPumpLeases():
                return lambda: self._expire_dead_pump_leases(command)
            case c.ReleaseKilledPumpLeases():
                return lambda: self._release_killed_pump_leases(command)
            case _:
                return self._build_sweep_call(command)

    def _build_sweep_call(self, command: c.StoreCommand) -> Callable[[], Any]:
        store, now = self._world.store, self._now
        match command:
            case c.ExpireLeases(limit=limit):
                return lambda: store.expire_leases(limit=limit, now=now)
            case c.SettleJobs(limit=limit):
                return lambda: store.settle(limit=limit, now=now)
            case c.Purge(limit=limit):
                return lambda: store.purge(limit=limit, now=now)
            case c.LoadDueSchedules(query=query):
                return lambda: store.load_due_schedules(query, now=now)
            case c.LoadSchedules(after=after, limit=limit):
                return lambda: store.load_schedules(after=after, limit=limit)
            case c.EnqueueRuns(decisions=decisions):
                return lambda: store.enqueue_runs(decisions, now=now)
            case _:
                raise AssertionError(f"the simulator knows no {command}")

    def _heartbeat(self, command: c.Heartbeat) -> Any:
        store, info = self._world.store, self._info
        request = HeartbeatRequest(
            pump_id=info.id,
            leases=command.leases,
            lease_duration=info.lease_duration,
            timeouts=command.timeouts,
            renews=command.renews,
            is_stopping=command.is_stopping,
        )
        answer = store.heartbeat(request, now=self._now)
        if not answer.registered:
            store.register(info, now=self._now)
        return answer

    def _release_killed_pump_leases(self, command: c.ReleaseKilledPumpLeases) -> Any:
        free_lost_shutdown_locks(self._world)
        return self._world.store.release_killed_pump_leases(
            outage_ended_at=command.outage_ended_at, declared=command.declared, now=self._now
        )

    def _expire_dead_pump_leases(self, command: c.ExpireDeadPumpLeases) -> Any:
        answer = self._world.store.expire_dead_pump_leases(pumps=command.pumps, now=self._now)
        for pump_id in command.pumps:
            self._world.store.retire(pump_id=pump_id, problem="its process is gone", now=self._now)
        return answer
