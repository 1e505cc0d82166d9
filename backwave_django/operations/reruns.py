"""Plans a rerun of succeeded jobs: which are enqueued, in which order, and with what warnings.

A *rerun* enqueues a new job with the arguments of one that has succeeded.
"""

from collections.abc import Iterable
from typing import NamedTuple
from uuid import UUID

from django.db.models import OuterRef
from django.utils.translation import gettext as _

from backwave_django.conf import get_config
from backwave_django.core.lifecycle.job import IfDuplicate
from backwave_django.core.lifecycle.states import JobState
from backwave_django.models import Dependency, Job, OperatorAction, Schedule
from backwave_django.monitor.jobs.filters import has_rows_condition
from backwave_django.operations.arguments import filter_current_tenant_jobs, iter_slices
from backwave_django.operations.parts import find_parts_by_root


class RerunPlan(NamedTuple):
    """The jobs to rerun, in order, and what the operator should know before confirming."""

    job_ids: list[UUID]
    warnings: list[str]


def plan_rerun(job_ids: Iterable[UUID]) -> RerunPlan:
    """Plan a rerun of these jobs. This changes nothing.

    The parts of these jobs are left out, because they would run twice. A line keeps its order. Of
    other jobs that share a unique key, only the first can be enqueued, so the newest comes first.
    """
    selected = set(job_ids)
    alias = get_config().database
    gathered = Dependency.objects.filter(child_id=OuterRef("pk"), kind="gather")
    schedules = Schedule.objects.filter(name=OuterRef("schedule"), no_overlap=True)
    columns = (
        Job.objects.using(alias)
        .annotate(has_parts=has_rows_condition(gathered), no_overlap=has_rows_condition(schedules))
        .values_list(
            "pk",
            "state",
            "at_most_once",
            "unique_key",
            "if_duplicate",
            "has_parts",
            "no_overlap",
            named=True,
        )
    )
    # The state is compared here, so that no planner reads the index of all succeeded jobs.
    jobs = [
        job
        for id_slice in iter_slices(selected)
        for job in columns.filter(pk__in=filter_current_tenant_jobs(id_slice))
        if job.state == JobState.SUCCEEDED
    ]
    gatherers = [job.pk for job in jobs if job.has_parts]
    parts = {part.id for found in find_parts_by_root("rerun", gatherers).values() for part in found}
    jobs = [job for job in jobs if job.pk not in parts]
    reruns = OperatorAction.objects.using(alias).filter(
        target_kind="job", action="rerun", result="done"
    )
    rerun_count = sum(
        reruns.filter(target__in=[*map(str, id_slice)]).values("target").distinct().count()
        for id_slice in iter_slices(job.pk for job in jobs)
    )
    kept_parts = _find_deduplicated_parts([*parts, *gatherers])
    counts = {
        _("Jobs that run a second time despite at_most_once: %(count)s."): sum(
            job.at_most_once for job in jobs
        ),
        _("Jobs that run a second time despite their unique key: %(count)s."): sum(
            job.unique_key is not None for job in jobs
        ),
        # A rerun belongs to no schedule, so even an idle one can start a job beside it.
        _(
            "Jobs that may run at the same time as others of their schedule, despite no_overlap: "
            "%(count)s. To avoid this, rerun them one by one while the schedule is paused and idle."
        ): sum(job.no_overlap for job in jobs),
        _("Parts that are enqueued again if their gather is repeated: %(count)s."): len(
            parts - kept_parts
        ),
        _("Parts that do not run again because of their unique key: %(count)s."): len(kept_parts),
        _("Jobs left out because they are parts of the others: %(count)s."): len(parts & selected),
        _("Jobs that have been rerun before, which a bulk rerun skips: %(count)s."): rerun_count,
        **_count_readers_of_old_outputs({job.pk for job in jobs}),
    }
    # These may compete for a unique key, so they go newest first. IDs grow with time.
    competing = {job.pk for job in jobs if job.unique_key and job.if_duplicate != IfDuplicate.WAIT}
    return RerunPlan(
        job_ids=[*sorted(selected - parts - competing), *sorted(competing, reverse=True)],
        warnings=[text % {"count": f"{count:,}"} for text, count in counts.items() if count],
    )


def _find_deduplicated_parts(job_ids: Iterable[UUID]) -> set[UUID]:
    """Return the parts of these jobs whose success keeps a gather from enqueuing them again."""
    edges = Dependency.objects.using(get_config().database).filter(
        kind="gather",
        parent__if_duplicate__in=[IfDuplicate.ALLOW_AFTER_FAILURE.value, IfDuplicate.REJECT.value],
    )
    return {
        part
        for id_slice in iter_slices(job_ids)
        for part, state in edges.filter(child_id__in=id_slice).values_list(
            "parent_id", "parent__state"
        )
        if state == JobState.SUCCEEDED
    }


def _count_readers_of_old_outputs(rerun_ids: set[UUID]) -> dict[str, int]:
    """Return the warnings about jobs that will not get the new outputs, each with its count."""
    # The dependencies of ``after=`` have no kind, unlike those of lines and gathers.
    dependents = _find_children(rerun_ids, kind=None)
    return {
        _(
            "Jobs that do not wait for the reruns of their parents, and read the old outputs: "
            "%(count)s. To repeat a workflow in order, restart it instead."
        ): len(dependents & rerun_ids),
        _(
            "Dependent jobs that keep reading the old outputs, even if you requeue them: "
            "%(count)s. To give them new outputs, restart their workflow instead, or enqueue them "
            "again with the rerun as their parent."
        ): len(dependents - rerun_ids),
        _(
            "Jobs that have gathered the old outputs, and keep them: %(count)s. To give them new "
            "outputs, rerun or requeue them from the step of their gather instead."
        ): len(_find_children(rerun_ids, kind="gather") - rerun_ids),
    }


def _find_children(job_ids: Iterable[UUID], *, kind: str | None) -> set[UUID]:
    """Return the jobs that have a dependency of this kind on any of these."""
    edges = Dependency.objects.using(get_config().database).filter(kind=kind)
    return {
        child
        for id_slice in iter_slices(job_ids)
        for child in edges.filter(parent_id__in=id_slice).values_list("child_id", flat=True)
    }
