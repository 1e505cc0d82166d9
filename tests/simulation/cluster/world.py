"""The simulated cluster: virtual time, one database and its nodes.

It runs a plan, and reports the first invariant that was violated.
"""

import heapq
from collections import Counter
from collections.abc import Callable
from dataclasses import dataclass, field
from datetime import datetime, timedelta
from functools import partial
from uuid import UUID

from backwave_django.core.claim.tuning import ClaimTuning
from backwave_django.core.driver import events as e
from backwave_django.core.lifecycle.states import TERMINAL_JOB_STATES
from backwave_django.core.store_settings import StoreSettings
from tests.simulation.cluster.faults import FaultSchedule
from tests.simulation.cluster.nodes import Node
from tests.simulation.cluster.operators import SimulatedOperators
from tests.simulation.cluster.producers import Producers
from tests.simulation.cluster.sessions import LOCK_POLL_SECONDS, OpenSessions
from tests.simulation.cluster.waiting import WaitingWorkload
from tests.simulation.oracles.invariants import InvariantViolated
from tests.simulation.oracles.observer import RunObserver
from tests.simulation.oracles.reactions import SimulatedObservers
from tests.simulation.plans import Fault, Plan
from tests.support.memory_store import MemoryStore

EPOCH = datetime.fromisoformat("2030-01-01T00:00:00+00:00")
#: Every job must end within this many seconds after the last fault. That is longer than all retries
#: together.
LIVENESS_BOUND = 1_500.0
MAX_EVENTS = 150_000
UNROUTABLE_RUNS_EXCUSED = 5
#: Whether a run is over is checked once in this many events.
EVENTS_PER_DONE_CHECK = 16


@dataclass(frozen=True)
class SimulationReport:
    """The result of a run. ``violated`` is the id of an invariant, or empty."""

    plan: Plan
    violated: str = ""
    detail: str = ""
    situations: Counter[str] = field(default_factory=Counter)
    transitions: Counter[tuple[str, str, str]] = field(default_factory=Counter)
    duration_seconds: float = 0.0


class World:
    """One run of one plan."""

    def __init__(self, plan: Plan) -> None:
        self.plan = plan
        self.time = 0.0
        self.database_offset = 0.0
        self.is_shutting_down = False
        self.max_wait = plan.lease / 6
        self.situations: Counter[str] = Counter()
        self._heap: list[tuple[float, int, Callable[[], object]]] = []
        self._event_count = 0
        self._last_id = 1 << 100
        self.faults = FaultSchedule(plan)
        self.store = MemoryStore(
            clock=self.database_clock,
            ids=self.next_id,
            settings=StoreSettings(
                unroutable_grace=timedelta(seconds=plan.grace),
                observers=SimulatedObservers(plan.observed, self.next_id),
            ),
            tuning=ClaimTuning(
                **{
                    name: timedelta(seconds=value) if isinstance(value, float) else value
                    for name, value in plan.tuning.items()
                }
            ),
        )
        self.waiting = WaitingWorkload(self)
        self.observer = RunObserver(self)
        self.sessions = OpenSessions(self)
        groups = {group.name: group for group in plan.groups}
        self.nodes = [
            Node(self, number=number, plan=node, group=groups[node.group])
            for number, node in enumerate(plan.nodes)
        ]
        self.producers = Producers(self)
        self.operators = SimulatedOperators(self)

    # Time

    def to_datetime(self, seconds: float) -> datetime:
        return EPOCH + timedelta(seconds=seconds)

    def to_seconds(self, instant: datetime) -> float:
        return (instant - EPOCH).total_seconds()

    def database_clock(self) -> datetime:
        return self.to_datetime(self.time + self.database_offset)

    def call_later(self, seconds: float, callback: Callable[[], object]) -> None:
        self._event_count += 1
        heapq.heappush(self._heap, (self.time + seconds, self._event_count, callback))

    def record_situation(self, situation: str) -> None:
        """Count an occurrence of a named situation, for the coverage report."""
        self.situations[situation] += 1

    def next_id(self) -> UUID:
        self._last_id += 1
        return UUID(int=self._last_id)

    # A run

    def run(self) -> SimulationReport:
        """Run the plan to its end, and report the first violated invariant, if any."""
        try:
            self._schedule_plan()
            self._run_workload()
            self._drain_all_nodes()
        except InvariantViolated as violation:
            return self._build_report(violation.invariant, violation.detail)
        except AssertionError as bug:
            # The driver and the store have cheap assertions. A message may begin with an id.
            message = str(bug) or "assertion"
            return self._build_report(
                message.split(":")[0] if ":" in message else "assertion", message
            )
        return self._build_report()

    def _build_report(self, violated: str = "", detail: str = "") -> SimulationReport:
        return SimulationReport(
            plan=self.plan,
            violated=violated,
            detail=f"at {self.time:.3f}: {detail}" if violated else "",
            situations=self.situations,
            transitions=self.observer.transitions,
            duration_seconds=self.time,
        )

    def _schedule_plan(self) -> None:
        for node in self.nodes:
            self.call_later(node.plan.start, node.start)
        self.producers.begin()
        self.operators.begin()
        self.waiting.begin()
        for fault in self.faults.timed_faults:
            self.call_later(fault.at, partial(self._inject_fault, fault))
        for outage in self.faults.outages if self.plan.atomic else ():
            self.call_later(outage.begins, self.sessions.roll_back_all)

    def _run_workload(self) -> None:
        faults_end_at = max(self.plan.ends, self.faults.last_fault_ends_at)
        if self.plan.schedules or self.plan.level == "permanent":
            self._run_until(self.plan.ends)
            self.observer.node_checker.check_schedules_are_current()
            self.operators.stop_schedules()
            self._run_until(faults_end_at)
        if self.plan.level == "permanent":
            self._run_until(faults_end_at + 3 * self.plan.lease)
            return
        bound = faults_end_at + LIVENESS_BOUND + 20 * self.plan.lease
        self._run_until(bound, done=self._is_all_work_done)
        tables = self.store.tables
        unfinished = [job for job in tables.jobs.values() if not is_terminal(job.state)]
        # Pumps that do not know a job type may, by bad luck, be the first at it every time.
        unlucky = any(
            job.unroutable_since is not None and job.run > UNROUTABLE_RUNS_EXCUSED
            for job in unfinished
        )
        names = ", ".join(str(job.id.int) for job in unfinished)
        self.observer.require("every-job-terminates", not unfinished or unlucky, f"jobs {names}")

    def _is_all_work_done(self) -> bool:
        """Whether no work is left and none will arrive, so that faults can do no more harm."""
        tables = self.store.tables
        waiting = (
            self.producers.has_pending_batches
            or tables.settle_queue
            or self.time < self.operators.last_action_at
        )
        waiting = waiting or self.waiting.pending_actions
        return not waiting and all(is_terminal(job.state) for job in tables.jobs.values())

    def _drain_all_nodes(self) -> None:
        """Drain all nodes. Pumps must exit in time, whatever the store does."""
        self.is_shutting_down = True
        for node in self.nodes:
            node.post_event(e.DrainRequested())
        longest = max(group.shutdown for group in self.plan.groups)
        self._run_until(
            self.time + longest + 3 * self.plan.lease, done=self._have_all_nodes_stopped
        )
        living = [str(node) for node in self.nodes if node.alive and not node.frozen]
        self.observer.require("drain-ends", not living, ", ".join(living))
        self.observer.check_final_state()

    def _have_all_nodes_stopped(self) -> bool:
        return not any(node.alive for node in self.nodes)

    def _run_until(self, time: float, *, done: Callable[[], bool] = lambda: False) -> None:
        heap, events = self._heap, 0
        while heap and heap[0][0] <= time:
            events += 1
            if events % EVENTS_PER_DONE_CHECK == 0:
                self.observer.require(
                    "no-hot-loop", self._event_count < MAX_EVENTS, "there is no end"
                )
                if done():
                    return
            self.time, _, callback = heapq.heappop(heap)
            callback()
        self.time = max(self.time, time)

    # Timed faults

    def _inject_fault(self, fault: Fault) -> None:
        node = self.nodes[fault.node] if fault.node is not None else self.nodes[0]
        match fault.kind:
            case "crash":
                node.crash()
                if fault.lasts >= 0:
                    self.call_later(fault.lasts, node.start)
            case "suspend":
                node.freeze()
                generation, stopped_seconds = (
                    node.generation,
                    fault.lasts if fault.how == "clock stops" else 0.0,
                )
                self.call_later(
                    fault.lasts,
                    lambda: node.thaw(generation=generation, clock_stopped_seconds=stopped_seconds),
                )
            case "leave":
                node.post_event(e.DrainRequested())
            case "clock":
                node.clock_offset += fault.lasts
                node.last_fault_at = node.last_clock_fault_at = self.time
            case "database clock":
                self.database_offset += fault.lasts
                self.observer.clock_stepped_at = self.time
            case _:
                self._lock_job_rows(fault)

    def _lock_job_rows(self, fault: Fault) -> None:
        """Let another transaction lock a job and its lease for a while."""
        job_id, tables = self.producers.ids[int(fault.what)], self.store.tables
        lease = tables.lease_of.get(job_id)
        if job_id in self.sessions.locked_rows:
            self.call_later(LOCK_POLL_SECONDS, partial(self._lock_job_rows, fault))
            return
        for row_id in (job_id, lease.id if lease else job_id):
            self.store.hold(row_id)
            self.observer.held_until[row_id] = self.time + fault.lasts
            self.call_later(fault.lasts, partial(self._unlock_row, row_id))

    def _unlock_row(self, row_id: UUID) -> None:
        # If locks overlap, the first to end releases the row, and others may then lock it.
        if row_id not in self.sessions.locked_rows:
            self.store.release(row_id)


def is_terminal(state: object) -> bool:
    return state in TERMINAL_JOB_STATES


def run_plan(plan: Plan) -> SimulationReport:
    """Run a plan from its beginning."""
    return World(plan).run()
