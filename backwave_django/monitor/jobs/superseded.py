"""Recognizes the jobs that were superseded while they were running.

A running job can only be asked to stop, so its stored cause is ``operator``, whoever has asked.

A job is *superseded* when a newer job with the same unique key and ``if_duplicate="supersede"``
takes its place. A job that was not running has the cause ``superseded``. For a running one, only an
edge shows what has happened. In such an edge, the job that was stopped is always the parent.
"""

from collections import defaultdict
from collections.abc import Iterable, Mapping, Sequence
from typing import Final
from uuid import UUID

from django.db.models import F, Q
from django.utils.translation import gettext as _

from backwave_django.conf import get_config
from backwave_django.core.lifecycle.job import EdgeMode, IfDuplicate
from backwave_django.core.lifecycle.states import Cause
from backwave_django.models import Dependency, Job
from backwave_django.monitor.jobs.closings import find_closings
from backwave_django.monitor.labels import cause_label

#: The child is the newer job, which waits in line for the parent to stop.
_HAS_SUCCESSOR: Final = Q(kind="line", child__if_duplicate=IfDuplicate.SUPERSEDE.value)
#: The parent is a part, and the child is the superseded job that has gathered it. A part that ended
#: before that job did cannot have been stopped because of it.
_IS_SUPERSEDED_PART: Final = Q(
    kind="gather",
    child__cause=Cause.SUPERSEDED.value,
    child__terminal_at__lte=F("parent__terminal_at"),
)
#: SQLite allows 32,766 parameters in a statement.
_BATCH_SIZE: Final = 30_000


def find_superseded_jobs(jobs: Iterable[Job]) -> dict[UUID, Dependency]:
    """Return those of ``jobs`` that no operator has cancelled, although their cause says so.

    The result maps the ID of each such job to the edge that shows why it was stopped.
    """
    ids = [job.pk for job in jobs if job.cause == Cause.OPERATOR and job.run]
    edges = Dependency.objects.using(get_config().database).filter(parent_id__in=ids)
    return {edge.parent_id: edge for edge in edges.filter(_HAS_SUCCESSOR | _IS_SUPERSEDED_PART)}


def find_obsolete_job_ids(causes: Mapping[UUID, str | None]) -> set[UUID]:
    """Return the jobs that were superseded, and those that were cancelled because of them.

    ``causes`` has the cause of each cancelled job in question.
    """
    was_stopped = Q(parent__cause=Cause.OPERATOR.value, parent__run__gt=0)
    is_parent_superseded = was_stopped & (_HAS_SUCCESSOR | _IS_SUPERSEDED_PART)
    is_child_cancelled_by_parent = Q(
        mode=EdgeMode.ON_SUCCESS.value, child__cause=Cause.PARENT.value
    )
    edges = Dependency.objects.using(get_config().database).filter(
        is_parent_superseded | is_child_cancelled_by_parent
    )
    obsolete = [job_id for job_id, cause in causes.items() if cause == Cause.SUPERSEDED]
    ids = list(causes)
    dependents = defaultdict(list)
    for start in range(0, len(ids), _BATCH_SIZE):
        batch = edges.filter(parent_id__in=ids[start : start + _BATCH_SIZE])
        for parent, child, kind in batch.values_list("parent_id", "child_id", "kind"):
            if kind in {"line", "gather"}:  # The edge matched is_parent_superseded.
                obsolete.append(parent)
            else:  # The edge matched is_child_cancelled_by_parent.
                dependents[parent].append(child)
    for job_id in obsolete:  # The loop also visits what it appends.
        obsolete.extend(dependents.pop(job_id, ()))
    return set(obsolete)


def read_cause_labels(jobs: Sequence[Job]) -> dict[UUID, str]:
    """Return the label of each job's cause."""
    superseded = find_superseded_jobs(jobs)
    labels = {job.pk: cause_label(job.cause) for job in jobs}
    for job_id in find_closings(jobs):
        labels[job_id] = _("its owner was closed")
    for job_id in superseded:
        labels[job_id] = _("superseded while it was running")
    return labels
