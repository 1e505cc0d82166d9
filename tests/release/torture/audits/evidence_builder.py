"""Synthetic evidence of a small run in which every invariant holds."""

from collections.abc import Mapping
from datetime import timedelta
from typing import Any

from backwave_django.core.lifecycle.states import TERMINAL_JOB_STATES
from backwave_django.jobs.tags import OBSERVED_JOB_TAG
from tests.release.torture.actors.operators import OPERATOR_NAME
from tests.release.torture.audits.evidence import Evidence, JobEnd
from tests.release.torture.jobs import OBSERVER_WIRE_NAME
from tests.release.torture.journal import Entry
from tests.support.builders import SECOND, T0

Row = dict[str, Any]


class EvidenceBuilder:
    """Rows and journal entries, which a test may corrupt before they are audited."""

    def __init__(self) -> None:
        self.jobs: dict[str, Row] = {}
        self.outcomes: dict[str, list[Row]] = {}
        self.leases: list[Row] = []
        self.edges: list[Row] = []
        self.actions: list[Row] = []
        self.entries: list[Entry] = []
        self.pumps = {"pump": {"id": "pump", "queues": ["plain"]}}
        self.observed_ends: dict[str, JobEnd] = {}
        self.settle_queue: list[str] = []
        self.server_log = "LOG:  checkpoint\nERROR:  canceling statement due to lock timeout\n"
        self._outcome_id = 0

    def build(self) -> Evidence:
        return Evidence(
            jobs=self.jobs,
            outcomes=self.outcomes,
            leases=self.leases,
            edges=self.edges,
            settle_queue=self.settle_queue,
            actions=self.actions,
            pumps=self.pumps,
            observed_ends=self.observed_ends,
            entries=self.entries,
            server_log=self.server_log,
        )

    def add_entry(self, kind: str, *, at: float = 0.0, **data: object) -> None:
        """Write a line of the journal."""
        self.entries.append(Entry(kind, at, 1, data))

    def add_job(self, name: str, *ends: tuple[Any, ...], **columns: Any) -> Row:
        """Add a committed job. Each of ``ends`` has the arguments for ``add_outcome``."""
        row: Row = {
            "id": name,
            "wire_name": "torture.work",
            "state": "scheduled",
            "queue": "plain",
            "run": 0,
            "spent": 0,
            "at_most_once": False,
            "max_attempts": 3,
            "pending_parents": 0,
            "created_at": T0,
            "tags": {"label": f"t-{name}"},
            **dict.fromkeys(("cause", "terminal_at", "output", "unique_key", "unique_live")),
            **dict.fromkeys(("schedule", "scheduled_for", "limit_key")),
        }
        self.jobs[name] = row
        self.add_entry("enqueue.asked", label=f"t-{name}")
        self.add_entry("enqueue.committed", label=f"t-{name}", job=name, created=True)
        for outcome in ends:
            self.add_outcome(name, *outcome)
        row.update(columns)
        return row

    def add_outcome(
        self, name: str, kind: object, run: int | None, state: object, cause: object = None
    ) -> None:
        """Add the outcome of an attempt, or of a job that ends without one."""
        job = self.jobs[name]
        self._outcome_id += 1
        under_lease: Mapping[str, Any] = {"run": run, "pump_id": None if run is None else "pump"}
        outcome = {"id": self._outcome_id, "kind": kind, "attempt": job["spent"] + 1}
        self.outcomes.setdefault(name, []).append(
            {**outcome, **under_lease, "state": state, "cause": cause}
        )
        spends = kind in {"failed", "crashed", "timed_out", "gave_up", "output_refused"}
        job.update(state=state, cause=cause, spent=job["spent"] + spends)
        job["run"] = max(job["run"], run or 0)
        job["terminal_at"] = T0 + SECOND if state in TERMINAL_JOB_STATES else None
        if kind in {"succeeded", "failed", "gave_up", "lapsed", "cancelled"} and run is not None:
            self.add_entry("body.started", job=name, run=run, queue="plain")
        if kind == "succeeded":
            job["output"] = f'{{"run":{run}}}'
            job["tags"] = {**job["tags"], f"r{run}": "1"}
        if state == "dead_lettered" and name not in self.observed_ends:
            self.add_observer_job(JobEnd(name, str(state), str(cause), run, outcome["attempt"]))

    def add_observer_job(self, end: JobEnd) -> str:
        """Add an observer's job, which has succeeded, for an end."""
        name = f"observer-{len(self.observed_ends)}"
        self.add_job(name, wire_name=OBSERVER_WIRE_NAME, tags={OBSERVED_JOB_TAG: end.job_id})
        del self.entries[-2:]  # nobody asked for it
        self.observed_ends[name] = end
        self.add_outcome(name, "succeeded", 1, "succeeded", "succeeded")
        return name

    def add_edge(self, parent: str, child: str, mode: str = "on_success") -> Row:
        """Add a settled edge."""
        edge = {"parent_id": parent, "child_id": child, "mode": mode, "settled": True}
        self.edges.append(edge)
        return edge

    def add_action(self, action: str, target: str, result: str = "done") -> Row:
        """Add an operator's action, with its request and response."""
        label = f"op-{len(self.actions)}"
        details = {"label": label, "action": action, "targets": [target]}
        self.add_entry("operator.asked", at=10.0, **details)
        self.add_entry("operator.answered", at=11.0, **details, results=[result])
        row = {"action": action, "target": target, "result": result, "reason": label}
        self.actions.append({**row, "actor_name": OPERATOR_NAME, "at": T0})
        return self.actions[-1]


def restart_at_most_once_job(scene: EvidenceBuilder) -> None:
    """Let an at-most-once job start again after its lease has expired."""
    scene.add_job("paid", ("lapsed", 1, "scheduled"), ("succeeded", 2, "succeeded", "succeeded"))
    scene.jobs["paid"]["at_most_once"] = True


def write_row_twice(scene: EvidenceBuilder) -> None:
    """Let a job have written one of its rows in two checkpoints."""
    for name in ("row", "again-row"):
        scene.add_job(name, tags={"label": "parent#1"})


def repeat_remembered_call(scene: EvidenceBuilder) -> None:
    """Let a job repeat a call whose result is saved."""
    for kind in ("asked", "kept", "asked"):
        scene.add_entry(f"charge.{kind}", job="failing")


def add_bulk_action(scene: EvidenceBuilder) -> Row:
    """Add an action on two jobs that do not exist; return the entry that sums it up."""
    details = {"label": "op-two", "action": "cancel", "targets": ["one", "two"]}
    scene.add_entry("operator.asked", at=10.0, **details)
    scene.add_entry("operator.answered", at=11.0, **details, results=["gone", "gone"])
    row = {"action": "cancel", "result": "gone", "reason": "op-two", "actor_name": OPERATOR_NAME}
    summary = {**row, "at": T0, "target": "", "target_kind": "jobs", "after": {"gone": 2}}
    scene.actions += [{**row, "at": T0, "target": target} for target in ("one", "two")]
    scene.actions.append(summary)
    return summary


def build_valid_evidence() -> EvidenceBuilder:
    """Return the evidence of a run that violates no invariant."""
    scene = EvidenceBuilder()
    scene.add_job("parent", ("succeeded", 1, "succeeded", "succeeded"))
    scene.add_job("child", ("succeeded", 1, "succeeded", "succeeded"))
    scene.add_edge("parent", "child")
    again = (("failed", 1, "scheduled"), ("lapsed", 2, "dead_lettered", "lapsed"))
    scene.add_job("again", *again)
    scene.add_action("requeue", "again")
    scene.jobs["again"]["spent"] = 0
    scene.add_outcome("again", "snoozed", 3, "scheduled")
    scene.add_outcome("again", "succeeded", 4, "succeeded", "succeeded")
    scene.add_job("late", ("expired", None, "expired", "expired"))
    scene.add_job("stopped", ("cancelled", None, "cancelled", "operator"))
    scene.add_action("cancel", "stopped")
    scene.add_job("asked", ("cancelled", 1, "cancelled", "operator"))
    scene.add_action("cancel", "asked", "requested")
    scene.add_job("orphan", ("cancelled", None, "cancelled", "parent"))
    scene.add_job("failing", ("gave_up", 1, "dead_lettered", "gave_up"))
    scene.add_edge("failing", "orphan")
    unroutable = (("unroutable", 1, "scheduled"), ("unroutable", 2, "quarantined", "unroutable"))
    scene.add_job("alien", *unroutable)
    for number in range(2):
        at = T0 + 5 * number * SECOND
        tick = {"schedule": "tick", "scheduled_for": at, "created_at": at + timedelta(0)}
        scene.add_job(f"tick-{number}", ("succeeded", 1, "succeeded", "succeeded"), **tick)
    scene.add_job("keyed", ("succeeded", 1, "succeeded", "succeeded"), unique_key="after-failure-1")
    scene.add_job(
        "key-lost", ("gave_up", 1, "dead_lettered", "gave_up"), unique_key="after-failure-1"
    )
    scene.add_action("pause", "plain")
    scene.add_action("resume", "plain")
    return scene
