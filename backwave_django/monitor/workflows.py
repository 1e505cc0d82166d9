"""The current state of workflows: their status, their jobs, and the graph of these jobs.

The parts of a gather form a workflow too.
"""

from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping, Set
from contextlib import suppress
from datetime import datetime
from typing import Final, NamedTuple
from uuid import UUID

from django.db.models import Case, Count, Exists, OuterRef, Q, QuerySet, Subquery, Value, When
from django.db.models.functions import Lower
from django.db.models.lookups import IsNull
from django.utils.translation import gettext as _
from django.utils.translation import gettext_lazy

from backwave_django.conf import get_config
from backwave_django.core.celery_names import readable_job_name
from backwave_django.core.lifecycle.job import EdgeMode
from backwave_django.core.lifecycle.states import (
    REQUEUEABLE_STATES,
    TERMINAL_JOB_STATES,
    Cause,
    JobState,
)
from backwave_django.core.lifecycle.workflow_seals import WorkflowSeal
from backwave_django.core.lifecycle.workflows import FAILED_STATES, WorkflowStatus
from backwave_django.jobs.masking.text import mask_text
from backwave_django.jobs.records import WorkflowRecord
from backwave_django.models import Dependency, Job, OperatorAction, Workflow
from backwave_django.monitor.error_texts import ErrorText, mask_error_texts
from backwave_django.monitor.gathered_workflows import (
    find_seal_above,
    gathering_job_id_subquery,
    load_gatherers,
)
from backwave_django.monitor.jobs.details import MAX_ACTIONS, SENSITIVE_JOB_COLUMNS
from backwave_django.monitor.messages import failed_attempts_subquery
from backwave_django.store import default_store
from backwave_django.store.tenant_jobs import other_tenants_job_ids

#: If a job waits for more parents, they are only counted.
MAX_NAMED_PARENTS: Final = 3
#: A larger picture would not be more useful.
MAX_NODES: Final = 5_000
MAX_EDGES: Final = 10_000

_STATUS_LABELS: Final = {
    WorkflowStatus.RUNNING: gettext_lazy("running"),
    WorkflowStatus.FAILING: gettext_lazy("failing"),
    WorkflowStatus.SUCCEEDED: gettext_lazy("succeeded"),
    WorkflowStatus.FAILED: gettext_lazy("failed"),
    WorkflowStatus.CANCELLED: gettext_lazy("cancelled"),
}


def read_workflow(workflow_id: UUID) -> WorkflowRecord | None:
    """Return the current state of a workflow, or ``None`` when there is none."""
    row = Workflow.objects.using(get_config().database).filter(pk=workflow_id).first()
    if row is None or other_tenants_job_ids(workflow=workflow_id):
        return None
    return WorkflowRecord(
        id=row.pk,
        name=row.name,
        created_at=row.created_at,
        counts=count_workflow_jobs_by_state([row.pk])[row.pk],
        steps=dict(_iter_named_steps(row)),
        cancelled_at=_get_time_of_cancellation(row),
        restarted_as=row.restarted_as,
        restart_of=row.restart_of,
        deleted_state=JobState(row.deleted_state) if row.deleted_state else None,
    )


def _get_time_of_cancellation(workflow: Workflow | WorkflowRecord) -> datetime | None:
    """Return when a workflow was cancelled, or ``None`` if it was not.

    A restart also sets the ``cancelled_at`` of a row, so a restarted row counts as cancelled only
    with ``was_cancelled``. A ``WorkflowRecord`` already has the corrected value.
    """
    if isinstance(workflow, Workflow) and workflow.restarted_as and not workflow.was_cancelled:
        return None
    return workflow.cancelled_at


def _iter_named_steps(row: Workflow) -> Iterator[tuple[str, UUID]]:
    """Yield the name and job ID of each named step of a workflow. Skips invalid IDs."""
    for name, job_id in (row.steps or {}).items():
        with suppress(ValueError, TypeError, AttributeError):
            yield name, UUID(job_id)


def count_workflow_jobs_by_state(
    workflow_ids: Iterable[UUID],
) -> Mapping[UUID, Mapping[JobState, int]]:
    """Return how many jobs of each workflow are in each state, in the order of ``JobState``.

    States without jobs are left out. A workflow without jobs has an empty mapping.
    """
    counts: defaultdict[UUID, dict[JobState, int]] = defaultdict(dict)
    rows = (
        Job.objects.using(get_config().database)
        .filter(workflow__in=list(workflow_ids))
        .values_list("workflow", "state")
        .annotate(count=Count("id"))
    )
    order = {state.value: position for position, state in enumerate(JobState)}
    for workflow_id, state, count in sorted(rows, key=lambda row: order[row[1]]):
        counts[workflow_id][JobState(state)] = count
    return counts


def build_workflow_status_condition(status: WorkflowStatus) -> Q:
    """Return the condition for the workflows whose ``workflow_status_label`` has this status.

    The label "incomplete", for a workflow of which only some jobs were cancelled, counts as
    cancelled.
    """

    def has_job(states: Iterable[JobState]) -> Q:
        # This means EXISTS. But with that, a planner may read all jobs in these states instead of
        # the jobs of the workflow. ``Lower`` changes no value, and only hides the states' indexes.
        jobs = Job.objects.filter(workflow=OuterRef("pk")).alias(name=Lower("state"))
        first = jobs.filter(name__in=sorted(map(str, states))).values("workflow")[:1]
        return Q(IsNull(Subquery(first), rhs=False))

    def has_or_had_job(states: Set[JobState]) -> Q:
        # ``deleted_state`` is the worst state among the workflow's deleted jobs.
        return has_job(states) | Q(deleted_state__in=sorted(map(str, states)))

    is_unfinished = has_job(set(JobState) - TERMINAL_JOB_STATES)
    has_failed = has_or_had_job(FAILED_STATES)
    has_cancelled = has_or_had_job({JobState.CANCELLED})
    has_problem = has_or_had_job({*FAILED_STATES, JobState.CANCELLED})
    is_cancelled = Q(cancelled_at__isnull=False) & (Q(restarted_as=None) | Q(was_cancelled=True))
    return {
        WorkflowStatus.RUNNING: is_unfinished & ~has_problem & ~is_cancelled,
        WorkflowStatus.FAILING: is_unfinished & has_problem & ~is_cancelled,
        WorkflowStatus.FAILED: has_failed & ~is_unfinished,
        WorkflowStatus.CANCELLED: (is_cancelled & (has_problem | is_unfinished))
        | (has_cancelled & ~has_failed & ~is_unfinished),
        WorkflowStatus.SUCCEEDED: has_job({JobState.SUCCEEDED}) & ~has_problem & ~is_unfinished,
    }[status]


class PendingParent(NamedTuple):
    """A parent that a workflow's job is still waiting for.

    ``name`` is that of its step, or else of its job type. It is empty if the parent was deleted.
    """

    id: UUID
    name: str


class WorkflowMember(NamedTuple):
    """One job of a workflow, the name of its step, and the parents that it still waits for.

    ``gates`` has those parents, but is empty if there are more than ``MAX_NAMED_PARENTS``.
    """

    job: Job
    step: str
    gates: tuple[PendingParent, ...]


class WorkflowDetail(NamedTuple):
    """The data of a workflow's page, apart from its jobs.

    ``stranded`` is true if a job was cancelled because of a parent that has been requeued since.
    ``unfinished_parts`` are read only for a workflow that was cancelled. If the jobs are parts,
    ``gatherer`` has gathered them, and ``seal_above`` says whether its workflow was stopped.
    """

    record: WorkflowRecord
    status: WorkflowStatus | None
    actions: tuple[OperatorAction, ...]
    stranded: bool = False
    unfinished_parts: tuple[UUID, ...] = ()
    #: Whether a job was cancelled because of a parent, whose requeue would bring it back.
    has_cancelled_dependents: bool = False
    gatherer: Job | None = None
    seal_above: WorkflowSeal | None = None

    @property
    def is_unfinished(self) -> bool:
        """Whether any of the workflow's own jobs has not ended."""
        return not self.record.counts.keys() <= TERMINAL_JOB_STATES

    @property
    def seal(self) -> WorkflowSeal | None:
        """The seal of a cancellation or a restart, if the workflow has one."""
        record = self.record
        if record.cancelled_at is None and record.restarted_as is None:
            return None
        return WorkflowSeal(record.id, record.restarted_as)

    @property
    def is_being_cancelled(self) -> bool:
        """Whether the workflow was cancelled, but one of its jobs or their parts has not ended."""
        is_cancelled = self.record.cancelled_at is not None
        return is_cancelled and (self.is_unfinished or bool(self.unfinished_parts))

    @property
    def has_jobs_to_retry(self) -> bool:
        """Whether a job has failed or is stranded, or was cancelled with the workflow."""
        if self.record.restarted_as is not None:
            return False
        if self.record.cancelled_at is not None and JobState.CANCELLED in self.record.counts:
            return True
        return self.stranded or not FAILED_STATES.isdisjoint(self.record.counts)


def read_workflow_detail(workflow_id: UUID) -> WorkflowDetail | None:
    """Return the data of a workflow's page, or ``None`` if the workflow does not exist."""
    record = read_workflow(workflow_id)
    if record is None:
        return None
    audit_log = OperatorAction.objects.using(get_config().database).filter(
        target_kind="workflow", target=str(workflow_id)
    )
    # These jobs were cancelled because of a parent. One that no longer has a failed parent is
    # stranded.
    dependents = Job.objects.filter(workflow=workflow_id, cause=Cause.PARENT.value)
    if JobState.CANCELLED not in record.counts:
        dependents = dependents.none()
    workflows = Workflow.objects.using(get_config().database).filter(pk=workflow_id)
    facts = workflows.values_list(
        gathering_job_id_subquery(), Exists(dependents), Exists(_without_failed_parents(dependents))
    ).first()
    if facts is None:
        return None
    gatherer_id, has_cancelled_dependents, is_stranded = facts
    gatherer = load_gatherers([(workflow_id, record.name, gatherer_id)]).get(workflow_id)
    return WorkflowDetail(
        record=record,
        status=record.status,
        actions=tuple(audit_log.order_by("-id")[:MAX_ACTIONS]),
        stranded=is_stranded,
        unfinished_parts=_find_unfinished_parts(workflow_id) if record.cancelled_at else (),
        has_cancelled_dependents=has_cancelled_dependents,
        gatherer=gatherer,
        seal_above=find_seal_above(gatherer),
    )


def read_workflow_job_ids(workflow_id: UUID) -> list[UUID]:
    """Return the IDs of all jobs of a workflow."""
    jobs = Job.objects.using(get_config().database).filter(workflow=workflow_id)
    return list(jobs.values_list("pk", flat=True))


def read_workflow_job_states(workflow_id: UUID) -> dict[UUID, JobState]:
    """Return the state of each job of a workflow."""
    jobs = Job.objects.using(get_config().database).filter(workflow=workflow_id)
    return {job_id: JobState(state) for job_id, state in jobs.values_list("pk", "state")}


def read_cancelled_step_names(record: WorkflowRecord, *, count: int) -> list[str]:
    """Return the names of a workflow's first cancelled jobs that a retry would run."""
    # ``Lower`` hides the states' indexes, by which a planner might read all cancelled jobs.
    jobs = Job.objects.using(get_config().database).alias(state_name=Lower("state"))
    cancelled = jobs.filter(workflow=record.id, state_name=JobState.CANCELLED.value)
    if record.cancelled_at is not None:
        # A retry does not bring back a job that somebody had cancelled before the whole workflow.
        is_cancelled_alone = Q(terminal_at__lt=record.cancelled_at) & ~Q(cause=Cause.PARENT.value)
        cancelled = cancelled.exclude(is_cancelled_alone)
    rows = cancelled.exclude(cause=Cause.SUPERSEDED.value).order_by("id")[:count]
    steps = {job_id: name for name, job_id in record.steps.items()}
    return [
        steps.get(job_id) or readable_job_name(wire_name)
        for job_id, wire_name in rows.values_list("pk", "wire_name")
    ]


def _find_unfinished_parts(workflow_id: UUID) -> tuple[UUID, ...]:
    parts = default_store().find_parts(read_workflow_job_ids(workflow_id))
    return tuple(part.id for part in parts if part.state not in TERMINAL_JOB_STATES)


def read_workflow_members(
    record: WorkflowRecord, *, state: JobState | None, start: int, count: int
) -> list[WorkflowMember]:
    """Return ``count`` jobs of a workflow, from position ``start``, and only those in ``state``.

    Failed jobs come first, then retrying and running ones, and then the rest in the order in which
    they were added. Like the counts by state, this reads all jobs of the workflow.
    """
    jobs = Job.objects.using(get_config().database).filter(workflow=record.id)
    if state is not None:
        # ``Lower`` hides the states' indexes, by which a planner might read all jobs in this state.
        jobs = jobs.alias(state_name=Lower("state")).filter(state_name=state.value)
    urgency = Case(
        When(state__in=sorted(map(str, FAILED_STATES)), then=0),
        # A scheduled job has a fingerprint if it has failed before, and so waits for a retry.
        When(state=JobState.SCHEDULED.value, fingerprint__isnull=False, then=1),
        When(state=JobState.LEASED.value, then=2),
        default=3,
    )
    listed = list(jobs.defer(*SENSITIVE_JOB_COLUMNS).order_by(urgency, "id")[start : start + count])
    steps = {job_id: name for name, job_id in record.steps.items()}
    parents = _read_pending_parents(
        (job.pk for job in listed if 0 < job.pending_parents <= MAX_NAMED_PARENTS), steps=steps
    )
    return [
        WorkflowMember(job, steps.get(job.pk, ""), tuple(parents.get(job.pk, ()))) for job in listed
    ]


def read_last_errors(jobs: Iterable[Job], *, messages: bool) -> dict[UUID, tuple[str, str]]:
    """Return the error class and masked message of each failed or retrying job's last failure.

    The messages are read only if ``messages`` is true.
    """
    ids = [
        job.pk
        for job in jobs
        if job.state in FAILED_STATES or (job.fingerprint and job.terminal_at is None)
    ]
    newest = failed_attempts_subquery()[:1]
    rows = (
        Job.objects.using(get_config().database)
        .filter(pk__in=ids)
        .values_list(
            "pk",
            Subquery(newest.values("id")),
            Subquery(newest.values("error_class")),
            Subquery(newest.values("message")) if messages else Value(""),
        )
    )
    masked = mask_error_texts(
        ErrorText(pk, outcome_id, message) for pk, outcome_id, _error, message in rows if message
    )
    texts = {error.job_id: mask_text(text) for error, text in masked.items()}
    return {pk: (error or "", texts.get(pk, "")) for pk, _id, error, _message in rows}


def _without_failed_parents(jobs: QuerySet[Job]) -> QuerySet[Job]:
    """Keep the jobs none of whose ``on_success`` parents has ended without success."""
    not_failed = Job.objects.filter(pk=OuterRef("parent_id")).exclude(state__in=REQUEUEABLE_STATES)
    required_edges = Dependency.objects.filter(
        child_id=OuterRef("pk"), mode=EdgeMode.ON_SUCCESS.value
    )
    # Asking for the lack of a parent that has not failed also counts a deleted parent as failed.
    has_failed_parent = Exists(required_edges.filter(~Exists(not_failed)))
    return jobs.filter(~has_failed_parent)


def _read_pending_parents(
    child_ids: Iterable[UUID], *, steps: Mapping[UUID, str]
) -> Mapping[UUID, list[PendingParent]]:
    alias = get_config().database
    edges = Dependency.objects.using(alias).filter(child_id__in=list(child_ids), settled=False)
    pairs = list(edges.order_by("id").values_list("child_id", "parent_id"))
    parents = Job.objects.using(alias).filter(pk__in={parent for _child, parent in pairs})
    names = {
        job_id: steps.get(job_id) or readable_job_name(wire_name)
        for job_id, wire_name in parents.values_list("pk", "wire_name")
    }
    parents_by_child: defaultdict[UUID, list[PendingParent]] = defaultdict(list)
    for child, parent in pairs:
        parents_by_child[child].append(PendingParent(parent, names.get(parent, "")))
    return parents_by_child


def workflow_status_label(
    status: WorkflowStatus | None, workflow: Workflow | WorkflowRecord | None = None
) -> str:
    """Return the label of a workflow's status. ``None``, for no jobs, gives "empty".

    With a ``workflow``, the label also says whether that was cancelled or restarted. If only
    some job of it was cancelled, it is "incomplete", because a requeue can still run its jobs.
    """
    label = _("empty") if status is None else str(_STATUS_LABELS[status])
    if workflow is None:
        return label
    is_cancelled = _get_time_of_cancellation(workflow) is not None
    if status is WorkflowStatus.CANCELLED and not is_cancelled:
        label = _("incomplete")
    if workflow.restarted_as is not None:
        if is_cancelled and status is not WorkflowStatus.CANCELLED:
            return _("%(status)s, cancelled and restarted") % {"status": label}
        return _("%(status)s and restarted") % {"status": label}
    if is_cancelled and status in {WorkflowStatus.RUNNING, WorkflowStatus.FAILING}:
        return _("being cancelled")
    if is_cancelled and status is WorkflowStatus.FAILED:
        return _("failed and cancelled")
    return label


class GraphNode(NamedTuple):
    """One job in a workflow's graph. ``step`` is its name in the workflow, if it has one."""

    id: UUID
    wire_name: str
    state: JobState
    step: str

    @property
    def name(self) -> str:
        """The job's step name, or its job name if it has none."""
        return self.step or readable_job_name(self.wire_name)


class WorkflowGraph(NamedTuple):
    """The first jobs of a workflow, and its edges as pairs of a parent's and a child's ID."""

    nodes: tuple[GraphNode, ...]
    edges: tuple[tuple[UUID, UUID], ...]


def read_workflow_graph(workflow_id: UUID, steps: Mapping[str, UUID]) -> WorkflowGraph:
    """Return the graph of a workflow."""
    alias = get_config().database
    names = {job_id: name for name, job_id in steps.items()}
    jobs = Job.objects.using(alias).filter(workflow=workflow_id)
    edges = Dependency.objects.using(alias).filter(child__workflow=workflow_id)
    rows = jobs.order_by("id").values_list("id", "wire_name", "state")[:MAX_NODES]
    nodes = tuple(
        GraphNode(pk, name, JobState(state), names.get(pk, "")) for pk, name, state in rows
    )
    node_ids = {node.id for node in nodes}
    pairs = edges.order_by("id").values_list("parent_id", "child_id")[:MAX_EDGES]
    return WorkflowGraph(nodes, tuple(pair for pair in pairs if node_ids.issuperset(pair)))
