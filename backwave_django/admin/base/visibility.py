"""Which jobs a project's own ``JobAdmin`` hides from a user.

Pages that list related jobs still name such a job and its state, because they would otherwise
misreport the progress of a parent or a workflow. But they show none of its data. Pages that
summarize all jobs quote no error while any job may be hidden.
"""

from collections.abc import Iterable, Sequence

from django.contrib.admin import AdminSite
from django.http import HttpRequest

from backwave_django.admin.base.permissions import can_view_sensitive_data, has_perm
from backwave_django.conf import get_config
from backwave_django.models import Job


def filter_visible_jobs(site: AdminSite, request: HttpRequest, jobs: Sequence[Job]) -> list[Job]:
    """Return those of ``jobs`` that are in the ``get_queryset`` of the site's admin for jobs."""
    # Django never calls ``get_queryset`` for a user who may not view jobs, so it may raise for one.
    if not (site.is_registered(Job) and has_perm(request, "view_job")):
        return list(jobs)
    rows = site.get_model_admin(Job).get_queryset(request).using(get_config().database)
    visible = set(rows.filter(pk__in=[job.pk for job in jobs]).values_list("pk", flat=True))
    return [job for job in jobs if job.pk in visible]


def can_view_all_errors(sites: Iterable[AdminSite], request: HttpRequest) -> bool:
    """Return whether the user may see sensitive data, and none of ``sites`` filters its jobs."""
    return can_view_sensitive_data(request) and not any(
        site.get_model_admin(Job).get_queryset(request).query.has_filters()
        for site in sites
        if site.is_registered(Job)
    )
