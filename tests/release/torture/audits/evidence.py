"""The evidence of a run: the tables, and the journal of clients, jobs and the watcher."""

import json
from collections import defaultdict
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from functools import cached_property
from typing import Any, NamedTuple

from backwave_django import models
from backwave_django.core.lifecycle.observers import OutcomeEvent
from backwave_django.core.lifecycle.states import TERMINAL_JOB_STATES
from backwave_django.jobs.payload.codec import decode_call
from backwave_django.jobs.tags import RERUN_OF_TAG
from tests.release.torture.actors.operators import OPERATOR_NAME
from tests.release.torture.jobs import OBSERVER_WIRE_NAME
from tests.release.torture.journal import Entry

Row = Mapping[str, Any]
_SKIPPED_COLUMNS = {"payload", "traceback", "log", "message"}


class JobEnd(NamedTuple):
    """How one job ended, on one occasion."""

    job_id: str
    state: str
    cause: str
    run: int | None
    attempt: int


@dataclass(frozen=True, kw_only=True)
class Evidence:
    """The rows of the tables as mappings, and the journal.

    ``outcomes`` has each job's outcomes in the order of writing. ``observed_ends`` has the end that
    each observer's job received. Ids are strings, as in the journal.
    """

    jobs: Mapping[str, Row]
    outcomes: Mapping[str, Sequence[Row]] = field(default_factory=dict)
    leases: Sequence[Row] = ()
    edges: Sequence[Row] = ()
    settle_queue: Sequence[str] = ()
    actions: Sequence[Row] = ()
    pumps: Mapping[str, Row] = field(default_factory=dict)
    observed_ends: Mapping[str, JobEnd] = field(default_factory=dict)
    entries: Sequence[Entry] = ()
    server_log: str = ""

    def is_late_duplicate(self, job_id: str) -> bool:
        """Whether a job never ran, and has the output of one that succeeded with its key."""
        job = self.jobs.get(job_id)
        if job is None or job["run"] or job["state"] != "succeeded":
            return False
        return str(job["unique_key"]).startswith("after-failure-") and any(
            other["run"]
            and all(other[name] == job[name] for name in ("unique_key", "state", "output"))
            for other in self.jobs.values()
        )

    def history(self, job_id: str) -> Sequence[Row]:
        """The outcomes of one job."""
        return self.outcomes.get(job_id, ())

    def entries_of(self, kind: str) -> Iterator[Row]:
        """Yield the details of all journal entries of one kind."""
        return (entry.data for entry in self.entries_by_kind.get(kind, ()))

    @cached_property
    def entries_by_kind(self) -> dict[str, list[Entry]]:
        entries: dict[str, list[Entry]] = defaultdict(list)
        for entry in self.entries:
            entries[entry.kind].append(entry)
        return entries

    @cached_property
    def requeue_counts(self) -> dict[str, int]:
        """How often each job was requeued."""
        counts: dict[str, int] = defaultdict(int)
        for action in self.actions:
            if action["action"] == "requeue" and action["result"] == "done":
                counts[action["target"]] += 1
        return counts

    @cached_property
    def actions_by_label(self) -> dict[str, list[Row]]:
        """The audit log's rows for the run's operators, without those of the run's setup."""
        actions: dict[str, list[Row]] = defaultdict(list)
        for action in self.actions:
            # A requeue also logs the dependents that it restores, and the events that it drops.
            named = action.get("target_kind") != "jobs" and "with" not in (
                action.get("after") or {}
            )
            if (
                action["actor_name"] == OPERATOR_NAME
                and named
                and action["action"] != "drop_events"
            ):
                actions[action["reason"]].append(action)
        return actions

    @cached_property
    def bulk_actions_by_label(self) -> dict[str, Row]:
        """The audit log's rows that summarize an action on several jobs."""
        bulk_actions = (action for action in self.actions if action.get("target_kind") == "jobs")
        return {action["reason"]: action for action in bulk_actions}

    @cached_property
    def function_starts(self) -> dict[str, dict[int, int]]:
        """How often the job function started, by job and run."""
        starts: dict[str, dict[int, int]] = defaultdict(lambda: defaultdict(int))
        for entry in self.entries_of("body.started"):
            starts[entry["job"]][entry["run"]] += 1
        return starts

    @cached_property
    def parents(self) -> dict[str, list[Row]]:
        """The incoming edges of each job."""
        edges: dict[str, list[Row]] = defaultdict(list)
        for edge in self.edges:
            edges[edge["child_id"]].append(edge)
        return edges

    @cached_property
    def job_ids_by_label(self) -> dict[str, list[str]]:
        """The ids of the jobs with each label. Observers' jobs and reruns are left out."""
        job_ids: dict[str, list[str]] = defaultdict(list)
        for job_id in self.jobs.keys() - self.observed_ends.keys() - self.originals.keys():
            job_ids[self.label(job_id)].append(job_id)
        return job_ids

    @cached_property
    def originals(self) -> dict[str, str]:
        """The job that each rerun repeats."""
        tags = {job_id: job["tags"] for job_id, job in self.jobs.items()}
        return {job_id: each[RERUN_OF_TAG] for job_id, each in tags.items() if RERUN_OF_TAG in each}

    def label(self, job_id: str) -> str:
        """Return the label that a job's client gave it."""
        return str(self.jobs[job_id]["tags"].get("label"))


def is_terminal(row: Row) -> bool:
    """Whether the state of a job's row, or of an outcome's row, is terminal."""
    return row["state"] in TERMINAL_JOB_STATES


def collect_evidence(entries: list[Entry], *, server_log: str) -> Evidence:
    """Read the tables on Django's connection."""
    jobs = {row["id"]: row for row in _read_rows(models.Job, "id")}
    outcomes: dict[str, list[Row]] = defaultdict(list)
    for row in _read_rows(models.Outcome, "id"):
        if row["job_id"] in jobs:  # a job that is deleted in SQL leaves its history behind
            outcomes[row["job_id"]].append(row)
    return Evidence(
        jobs=jobs,
        outcomes=outcomes,
        leases=_read_rows(models.Lease, "id"),
        edges=_read_rows(models.Dependency, "id"),
        settle_queue=[row["parent_id"] for row in _read_rows(models.SettleQueue, "id")],
        actions=_read_rows(models.OperatorAction, "id"),
        pumps={row["id"]: row for row in _read_rows(models.Pump, "id")},
        observed_ends=_read_observed_ends(),
        entries=entries,
        server_log=server_log,
    )


def _read_observed_ends() -> dict[str, JobEnd]:
    ends = {}
    payloads = models.Job.objects.filter(wire_name=OBSERVER_WIRE_NAME).values_list("id", "payload")
    for job_id, payload in payloads.iterator():
        positional, named = decode_call(payload)
        (event,) = (*positional, *named.values())
        assert isinstance(event, OutcomeEvent)
        details = event.state.value, event.cause.value, event.run, event.attempt
        ends[str(job_id)] = JobEnd(str(event.job_id), *details)
    return ends


def _read_rows(model: Any, order: str) -> list[Row]:
    names = [f.attname for f in model._meta.concrete_fields if f.attname not in _SKIPPED_COLUMNS]
    uuids = {
        f.attname
        for f in model._meta.concrete_fields
        if f.get_internal_type() == "UUIDField"
        or (f.is_relation and f.target_field.get_internal_type() == "UUIDField")
    }
    return [
        {name: str(value) if name in uuids and value is not None else value for name, value in row}
        for row in (
            zip(names, values, strict=True)
            for values in model._default_manager.order_by(order).values_list(*names).iterator()
        )
    ]


def dump_unfinished_jobs(evidence: Evidence) -> str:
    """Return JSON with the unfinished jobs, their leases and the pumps, for debugging."""
    live = {job_id: row for job_id, row in evidence.jobs.items() if not is_terminal(row)}
    state = {
        "jobs": live,
        "outcomes": {job_id: evidence.history(job_id) for job_id in live},
        "leases": evidence.leases,
        "pumps": evidence.pumps,
        "settle_queue": evidence.settle_queue,
    }
    return json.dumps(state, indent=1, default=str)
