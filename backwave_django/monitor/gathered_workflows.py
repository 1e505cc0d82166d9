"""The jobs that have gathered workflows.

``ctx.gather`` puts the parts that it enqueues into a workflow, whose name begins with the name of
the gathering job. That job is the workflow's gatherer.
"""

from collections.abc import Collection, Iterable
from uuid import UUID

from django.db.models import OuterRef, Subquery, UUIDField

from backwave_django.conf import get_config
from backwave_django.core.lifecycle.workflow_seals import WorkflowSeal
from backwave_django.models import Dependency, Job, Workflow
from backwave_django.store import default_store


def gathering_job_id_subquery() -> Subquery:
    """Return the ID of a job that has gathered a job of the outer query's workflow, or NULL."""
    # Any one part will do. Subqueries force lookups by key, whatever the planner believes.
    any_part = Job.objects.filter(workflow=OuterRef(OuterRef("pk"))).values("pk")[:1]
    edges = Dependency.objects.filter(parent_id=Subquery(any_part), kind="gather")
    return Subquery(edges.order_by("child_id").values("child_id")[:1], output_field=UUIDField())


def read_gatherers(workflow_ids: Collection[UUID]) -> dict[UUID, Job]:
    """Return the gatherer of each workflow that has one, without its arguments."""
    workflows = Workflow.objects.using(get_config().database).filter(pk__in=workflow_ids)
    return load_gatherers(workflows.values_list("pk", "name", gathering_job_id_subquery()))


def load_gatherers(rows: Iterable[tuple[UUID, str, UUID | None]]) -> dict[UUID, Job]:
    """Like ``read_gatherers``, for workflows that have been read already.

    Each row has a workflow's ID, its name and the value of ``gathering_job_id_subquery``.
    """
    gathered = [(workflow_id, name, job_id) for workflow_id, name, job_id in rows if job_id]
    jobs = Job.objects.using(get_config().database).only("wire_name", "workflow", "about", "tags")
    gatherers = jobs.in_bulk({job_id for _workflow_id, _name, job_id in gathered})
    return {
        workflow_id: gatherers[job_id]
        for workflow_id, name, job_id in gathered
        if job_id in gatherers and name.startswith(f"{gatherers[job_id].wire_name} ")
    }


def find_seal_above(gatherer: Job | None) -> WorkflowSeal | None:
    """Return the outermost cancelled or restarted workflow above a gatherer, or ``None``.

    A gatherer may itself be in a workflow, which may have a gatherer too, so this walks upwards.
    The result is that workflow's seal.
    """
    outermost = None
    seen = set()
    while gatherer is not None and gatherer.workflow is not None and gatherer.pk not in seen:
        seen.add(gatherer.pk)
        outermost = default_store().read_seals_by_job([gatherer.pk]).get(gatherer.pk, outermost)
        gatherer = read_gatherers([gatherer.workflow]).get(gatherer.workflow)
    return outermost
