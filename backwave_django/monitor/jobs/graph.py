"""The graph of a workflow: its jobs, their dependencies, and their failures."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Final, NamedTuple
from uuid import UUID

from backwave_django.conf import get_config
from backwave_django.core.lifecycle.states import JobState
from backwave_django.core.lifecycle.workflows import FAILURES
from backwave_django.models import Dependency, Job, Outcome

#: A larger picture would not be more useful.
MAX_NODES: Final = 5_000
MAX_EDGES: Final = 10_000
#: The maximum number of failures that are listed one by one.
MAX_FAILURES: Final = 3


class GraphNode(NamedTuple):
    """One job. ``step`` is its name in the workflow, if it has one."""

    id: UUID
    wire_name: str
    state: JobState
    step: str

    @property
    def name(self) -> str:
        """The name to display."""
        return self.step or self.wire_name


class GraphFailure(NamedTuple):
    """A job that failed, with the error of its last attempt."""

    node: GraphNode
    error: str
    message: str


class WorkflowGraph(NamedTuple):
    """The first jobs of a workflow, and the edges between them: a parent and its child."""

    nodes: tuple[GraphNode, ...]
    edges: tuple[tuple[UUID, UUID], ...]
    failures: tuple[GraphFailure, ...]


def workflow_graph(
    workflow_id: UUID, steps: Mapping[str, UUID], *, messages: bool
) -> WorkflowGraph:
    """Return the graph of a workflow. Messages of errors are read only if asked for."""
    alias = get_config().database
    names = {job_id: name for name, job_id in steps.items()}
    jobs = Job.objects.using(alias).filter(workflow=workflow_id)
    edges = Dependency.objects.using(alias).filter(child__workflow=workflow_id)
    nodes = tuple(
        GraphNode(job_id, wire_name, JobState(state), names.get(job_id, ""))
        for job_id, wire_name, state in jobs.order_by("id").values_list("id", "wire_name", "state")[
            :MAX_NODES
        ]
    )
    there = {node.id for node in nodes}
    pairs = edges.order_by("id").values_list("parent_id", "child_id")[:MAX_EDGES]
    failed = jobs.filter(state__in=FAILURES).order_by("terminal_at", "id")
    found = [
        GraphNode(job_id, wire_name, JobState(state), names.get(job_id, ""))
        for job_id, wire_name, state in failed.values_list("id", "wire_name", "state")[
            :MAX_FAILURES
        ]
    ]
    return WorkflowGraph(
        nodes=nodes,
        edges=tuple(pair for pair in pairs if there.issuperset(pair)),
        failures=_failures(found, messages=messages),
    )


def _failures(nodes: Sequence[GraphNode], *, messages: bool) -> tuple[GraphFailure, ...]:
    if not nodes:
        return ()
    outcomes = Outcome.objects.using(get_config().database).filter(
        job_id__in=[node.id for node in nodes]
    )
    columns = ("job_id", "error_class", *(("message",) if messages else ()))
    last = {row[0]: row[1:] for row in outcomes.order_by("id").values_list(*columns)}
    return tuple(
        GraphFailure(node, *(text or "" for text in (*last.get(node.id, ("",)), "")[:2]))
        for node in nodes
    )
