"""The observer of a run, which passes each step of the store and the nodes to the oracles."""

from collections import Counter, defaultdict
from collections.abc import Callable
from copy import copy
from datetime import datetime
from itertools import chain
from typing import TYPE_CHECKING, Any
from uuid import UUID

from backwave_django.core.contract import SweepResult
from backwave_django.core.driver import events as e
from backwave_django.core.lifecycle.checkpoints import POSITION_CHECKPOINT
from backwave_django.core.lifecycle.outcomes import OutcomeKind
from backwave_django.core.lifecycle.states import TERMINAL_JOB_STATES
from backwave_django.core.limits.keys import queue_and_limit_keys
from tests.simulation.cluster import checkpoints
from tests.simulation.cluster.executions import Execution
from tests.simulation.cluster.throttling import VENDOR, is_throttling
from tests.simulation.oracles import (
    atomicity,
    calls,
    crashes,
    deploys,
    fences,
    items,
    owners,
    rates,
    reactions,
    repeats,
    schedules,
    situations,
)
from tests.simulation.oracles import invariants as oracles
from tests.simulation.oracles.claims import check_claim
from tests.simulation.oracles.invariants import ORACLES, InvariantViolated
from tests.simulation.oracles.node_checks import NodeChecker
from tests.simulation.oracles.steps import Step, snapshot_edges, snapshot_jobs, snapshot_settings
from tests.support.builders import load_checkpoint
from tests.support.memory_store.rows import LeaseRow

if TYPE_CHECKING:
    from tests.simulation.cluster.nodes import Node
    from tests.simulation.cluster.world import World

#: Steps that, when they changed no job, changed nothing else either.
QUIET_STEPS = {
    "Report",
    "Release",
    "ReleaseUnknownLeases",
    "ExpireLeases",
    "ExpireDeadPumpLeases",
    "ReleaseKilledPumpLeases",
    "SettleJobs",
    "Purge",
}

OUTCOME_KINDS_BY_EVENT: dict[type[e.ReportableAttemptEnd], set[OutcomeKind]] = {
    e.AttemptSucceeded: {OutcomeKind.SUCCEEDED},
    e.AttemptFailed: {OutcomeKind.FAILED, OutcomeKind.GAVE_UP},
    e.AttemptOutputRefused: {OutcomeKind.OUTPUT_REFUSED},
    e.AttemptCancelled: {OutcomeKind.CANCELLED},
    e.AttemptSnoozed: {OutcomeKind.SNOOZED},
    e.AttemptCrashed: {OutcomeKind.CRASHED},
    e.AttemptUnroutable: {OutcomeKind.UNROUTABLE},
    e.AttemptUndecodable: {OutcomeKind.UNDECODABLE},
    # An atomic job whose success was rolled back must record no result of its function.
    e.AttemptReleased: set(),
}


def _is_worth_checking(kind: str, answer: Any) -> bool:
    """Whether a step needs checking. Any hidden effect of an idle step shows in the next one."""
    if kind == "Claim":
        return bool(answer.jobs)
    return kind not in {"Heartbeat", "RequestPermits"} and not (
        isinstance(answer, SweepResult) and answer.count == 0
    )


#: Steps that may end leases.
LEASE_ENDING_STEPS = {
    "Report",
    "Release",
    "ReleaseUnknownLeases",
    "ExpireLeases",
    "ExpireDeadPumpLeases",
    "ReleaseKilledPumpLeases",
    "cancel",
} | {
    "cancel workflow",
    "Commit",
}
#: Importing them registers their invariants.
ORACLE_MODULES = (
    oracles,
    fences,
    owners,
    rates,
    schedules,
    reactions,
    atomicity,
    calls,
    items,
    crashes,
    deploys,
    repeats,
)


class RunObserver:
    """Tracks a run. Raises ``InvariantViolated`` at the first violation."""

    def __init__(self, world: World) -> None:
        self._world = world
        self._job_snapshots: dict[UUID, Any] = {}
        self._edges: dict[tuple[UUID, UUID], bool] = {}
        self._action_count = 0
        self.waiting = world.waiting
        self.node_checker = NodeChecker(self, world)
        self.issued_leases: set[UUID] = set()
        #: The scheduled runs that got a job.
        self.enqueued_runs: set[tuple[str, datetime | None]] = set()
        #: For each lease whose function has ended, the outcome kinds that match its end.
        self.possible_outcomes: dict[UUID, set[OutcomeKind]] = {}
        #: The same for a call that has ended too late. Only its reports on items count.
        self.late_outcomes: dict[UUID, set[OutcomeKind]] = {}
        #: The leases of the jobs of shared calls, unless their own items have failed.
        self.blameless_leases: set[UUID] = set()
        #: The runs in which a job function began.
        self.started_runs: set[tuple[UUID, int]] = set()
        self.at_most_once_starts = crashes.AtMostOnceTracker()
        #: How often each run of each atomic job has committed its write.
        self.ledger: dict[UUID, Counter[int]] = defaultdict(Counter)
        #: How often each row of each job was written in a checkpoint.
        self.rows: dict[UUID, Counter[int]] = defaultdict(Counter)
        #: The jobs whose paid call has a saved result.
        self.jobs_with_saved_charge: set[UUID] = set()
        self.clock_stepped_at = -1e9
        #: When jobs started, by the kind of rate that they count against and its queue or key.
        self.start_times: dict[tuple[str, str], list[datetime]] = {}
        #: Until when a foreign transaction holds a row.
        self.held_until: dict[UUID, float] = {}
        #: How many starts each charge has whose functions were not called.
        self.uncalled_charges: Counter[Any] = Counter()
        self._charges: dict[UUID, Any] = {}
        self.strict_calls = rates.StrictCalls()
        self.closings = owners.Closings()
        self.items = items.ItemLedger()
        self.transitions: Counter[tuple[str, str, str]] = Counter()

    def require(self, invariant: str, condition: object, detail: str) -> None:
        if not condition:
            raise InvariantViolated(invariant, detail)

    # The store

    def call_and_check(
        self,
        kind: str,
        call: Callable[[], Any],
        *,
        now: datetime,
        node: Node | None = None,
        request: Any = None,
    ) -> Any:
        """Make one call to the store, check all invariants, and return the call's result."""
        tables = self._world.store.tables
        may_end_leases = kind in LEASE_ENDING_STEPS
        leases = (
            {lease.id: copy(lease) for lease in tables.leases.values()} if may_end_leases else {}
        )
        skipped_edges = tables.skipped_edges
        settings = snapshot_settings(tables) if kind in oracles.SETTING_STEPS else {}
        answer = call()
        if node is not None and tables.skipped_edges > skipped_edges:
            self._world.record_situation("early sweep for a skipped child")
            self._world.producers.send_hint(node, e.SettleHinted(is_urgent=kind != "SettleJobs"))
        if kind == "Claim":
            check_claim(self._world, node, request.request, answer, now=now)
        elif kind == "RequestPermits":
            rates.forget_refunded_starts(self, request.request.refunds)
        if not _is_worth_checking(kind, answer):
            return answer
        step = Step(
            observer=self,
            kind=kind,
            now=now,
            node=node,
            request=request,
            answer=answer,
            tables=tables,
            before=self._job_snapshots,
            after=snapshot_jobs(tables),
            leases_before=leases,
            edges_before=self._edges,
            edges=snapshot_edges(tables),
            actions_before=self._action_count,
            settings_before=settings,
        )
        self.closings.record(step)
        self.items.record_step(step)
        self._check_step(step)
        self._job_snapshots, self._edges, self._action_count = (
            step.after,
            step.edges,
            len(tables.actions),
        )
        if kind == "Claim":
            for leader in answer.jobs:
                leases = {job.lease_id for job in leader.jobs}
                self.issued_leases |= leases
                self.blameless_leases |= leases if leader.followers else set()
            self.strict_calls.record_claim(step)
            self._charges.update(answer.charges)
            self.uncalled_charges.update(chain.from_iterable(answer.charges.values()))
        return answer

    def _forget_work_of_repeated_jobs(self, step: Step) -> None:
        """A retry with ``failed_and_below`` runs the jobs below a failed one from the beginning."""
        if step.kind != "retry workflow" or not step.request.value:
            return
        retried = {job_id for job_id, _before, _after in step.changed}
        for parent, job_id in step.edges:
            if parent in retried and job_id in retried:
                self.jobs_with_saved_charge.discard(job_id)
                self.rows.pop(job_id, None)

    def _check_step(self, step: Step) -> None:
        self._forget_work_of_repeated_jobs(step)
        for situation in situations.find_situations(step):
            self._world.record_situation(situation)
        if not step.changed and step.kind in QUIET_STEPS:
            self._run_oracle("stale-outcome-inert", step)
            return
        for name in ORACLES:
            self._run_oracle(name, step)
        for job_id, before, after in step.changed:
            if step.kind in oracles.REVIVING_STEPS:
                self.at_most_once_starts.forget(job_id)
            if before is None or before.state is not after.state:
                transition = (str(before.state) if before else "new", str(after.state), step.kind)
                self.transitions[transition] += 1

    def _run_oracle(self, name: str, step: Step) -> None:
        for problem in ORACLES[name](step):
            raise InvariantViolated(name, problem)

    def has_faults(self, kinds: set[str]) -> bool:
        """Whether the plan has faults of these kinds, healed or not."""
        return any(fault.kind in kinds for fault in self._world.plan.faults)

    def find_live_owner(self, lease: LeaseRow) -> Node | None:
        """Return the node that owns a lease, if it is alive and not frozen."""
        for node in self._world.nodes:
            if node.pump_id == lease.pump_id and node.alive and not node.frozen:
                return node
        return None

    def has_excuse_for_expiry(self, node: Node, lease: LeaseRow) -> bool:
        """Whether a fault outside its driver may have kept a node from renewing a lease."""
        since = self._world.time - self.fault_effect_seconds
        held = max(self.held_until.get(row, -1e9) for row in (lease.id, lease.job_id))
        return held >= since or self.had_recent_fault(node)

    @property
    def fault_effect_seconds(self) -> float:
        """For how long a node's fault can explain what happens to its leases."""
        plan = self._world.plan
        return plan.lease + 2 * plan.heartbeat + 2 * self._world.max_wait

    def had_recent_fault(self, node: Node) -> bool:
        """Whether a fault has affected this node recently enough to expire its leases."""
        world = self._world
        since = world.time - self.fault_effect_seconds
        had_own_fault = node.last_fault_at >= since or world.faults.was_cut_off(
            node.number, begins=since, ends=world.time
        )
        return had_own_fault or self.clock_stepped_at >= since

    # The nodes

    def on_event_received(self, node: Node, event: e.Event) -> None:
        situations.record_event_situations(self._world, event)
        self.node_checker.on_event_received(node, event)

    def on_execution_started(self, node: Node, execution: Execution) -> None:
        slots = sum(not other.replaced for other in node.executions.values())
        self.require("pool-never-exceeded", slots <= node.group.pool_size, f"{node} runs {slots}")
        self.require(
            "only-served-queues",
            execution.job.queue in node.group.queues,
            f"{node} runs {execution.job}",
        )
        self.require(
            "closed-owner-never-started",
            execution.job.lease_id not in self.closings.forbidden_leases,
            f"{node} runs {execution.job}",
        )
        if execution.has_started:
            repeated = self.items.find_repeated(execution)
            self.require("done-item-never-repeated", not repeated, f"{node} runs {repeated}")
            self.uncalled_charges.subtract(self._charges.pop(execution.job.lease_id, ()))
            keys = set(queue_and_limit_keys(execution.job.queue, execution.job.limit_key))
            if is_throttling(execution.job):
                keys.remove(VENDOR)  # Its first call replaces this start.
            self._check_call(execution.job.lease_id, keys)
            self.started_runs.update((job.job_id, job.run) for job in execution.job.jobs)
            is_restarted = execution.job.at_most_once and not self.at_most_once_starts.record_start(
                execution
            )
            self.require(
                "at-most-once-never-restarted", not is_restarted, f"{node} runs {execution.job}"
            )

    def on_throttled_call(self, lease_id: UUID, key: str) -> None:
        """Check a call for which a running job has waited in ``ctx.throttle``."""
        self._world.record_situation("call throttled")
        self._check_call(lease_id, {key})

    def _check_call(self, lease_id: UUID, keys: set[str]) -> None:
        problem = self.strict_calls.record_call(lease_id, keys, at=self._world.time)
        is_excused = self.has_faults(rates.CLOCK_FAULTS)
        self.require("strict-rate-counts-calls", not problem or is_excused, problem)

    def on_charge(self, job_id: UUID) -> None:
        """Check that a job makes its paid call only while no result is saved."""
        self.require(
            "answer-kept-once",
            job_id not in self.jobs_with_saved_charge,
            f"job {job_id.int} pays again",
        )

    def on_row_committed(self, job_id: UUID, row: int) -> None:
        """Record a row that was committed in a checkpoint, and check the job's position."""
        self.rows[job_id][row] += 1
        saved = load_checkpoint(self._world.store, job_id, POSITION_CHECKPOINT)
        problem = checkpoints.describe_position_mismatch(self, job_id, saved)
        self.require("row-written-once", not problem, problem)

    @property
    def has_tuned_claims(self) -> bool:
        """Whether claims have other page sizes, caps or intervals than the default ones."""
        return bool(self._world.plan.tuning)

    @property
    def atomic(self) -> list[str]:
        """The job names of the atomic job types."""
        return self._world.plan.atomic

    def on_execution_ended(self, execution: Execution, event: e.ReportableAttemptEnd) -> None:
        own_ends = {end.lease_id: end for end in getattr(event, "own_ends", ())}
        self.blameless_leases -= own_ends.keys()
        for job in () if execution.discarded else execution.job.jobs:
            end = own_ends.get(job.lease_id, event)
            self.possible_outcomes[job.lease_id] = OUTCOME_KINDS_BY_EVENT[type(end)]
        self._allow_outcomes_of_items(execution, event)
        self.items.record_end(execution, event)
        self.at_most_once_starts.record_end(execution, event)

    def _allow_outcomes_of_items(self, execution: Execution, event: e.ReportableAttemptEnd) -> None:
        """A job may also end as the function has reported its items, even after a timeout."""
        report = getattr(event, "items", None)
        for job in report.jobs if report else ():
            kinds = set()
            for failed in job.failed:
                kinds |= OUTCOME_KINDS_BY_EVENT[type(report.errors[failed.error])]
            if job.record.given_up:
                kinds.add(OutcomeKind.GAVE_UP)
            if kinds:
                self.blameless_leases.discard(job.lease_id)
            elif not job.unreported:
                kinds.add(OutcomeKind.SUCCEEDED)
            if execution.discarded:
                self.late_outcomes[job.lease_id] = kinds
            else:
                self.possible_outcomes[job.lease_id] = self.possible_outcomes[job.lease_id] | kinds

    # The end

    def check_final_state(self) -> None:
        """Check everything once more after all nodes have stopped."""
        tables = self._world.store.tables
        mismatches = list(atomicity.find_ledger_mismatches(self, tables, tables.jobs))
        self.require("write-iff-success", not mismatches, "; ".join(mismatches))
        if self._world.plan.level == "permanent":
            return
        stuck = [
            f"{parent.int} to {child.int}"
            for (parent, child), settled in snapshot_edges(tables).items()
            if not settled and tables.state_of(parent) in TERMINAL_JOB_STATES
        ]
        self.require("cascade-complete", not stuck, f"edges {', '.join(stuck)}")
