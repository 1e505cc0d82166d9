"""The admin pages for operators.

``register(site)`` adds the pages to an ``AdminSite``. Importing this package adds them to Django's
default site.
"""

import logging
from typing import Any

from django.contrib import admin
from django.core.exceptions import PermissionDenied
from django.db.models import Model, QuerySet
from django.http import HttpRequest, HttpResponse

from backwave_django.admin.audit_log import OperatorActionAdmin
from backwave_django.admin.base.pages import ListOnlyAdmin, demote_outage_to_warning
from backwave_django.admin.base.permissions import APP_LABEL, get_visible_dashboard_sections
from backwave_django.admin.failures import FailureGroupAdmin
from backwave_django.admin.job_types import JobTypeAdmin
from backwave_django.admin.jobs.admin import JobAdmin
from backwave_django.admin.limits import LimitAdmin
from backwave_django.admin.pumps import PumpAdmin
from backwave_django.admin.queues import QueueAdmin
from backwave_django.admin.schedules.admin import ScheduleAdmin
from backwave_django.admin.workflows import WorkflowAdmin
from backwave_django.models import (
    FailureGroup,
    Job,
    JobType,
    Limit,
    OperatorAction,
    Pump,
    Queue,
    Schedule,
    Workflow,
)
from backwave_django.models.attempt_count import Dashboard
lazy from backwave_django.admin.mixins import BackwaveJobsAdminMixin
lazy from backwave_django.admin.owners.mixin import BackwaveOwnerAdminMixin

__all__ = [
    "BackwaveJobsAdminMixin",
    "BackwaveOwnerAdminMixin",
    "FailureGroupAdmin",
    "JobAdmin",
    "JobTypeAdmin",
    "LimitAdmin",
    "OperatorActionAdmin",
    "PumpAdmin",
    "QueueAdmin",
    "ScheduleAdmin",
    "WorkflowAdmin",
    "register",
]


class _DashboardAdmin(ListOnlyAdmin):
    """Shows the app's index, which is the dashboard, under a URL that the sidebar lists."""

    def has_view_permission(self, request: HttpRequest, obj: Model | None = None) -> bool:
        # A project that has unregistered the other pages does not want this one either.
        return self.admin_site.is_registered(Job) and any(
            get_visible_dashboard_sections(request).values()
        )

    def get_queryset(self, request: HttpRequest) -> QuerySet[Any]:
        return super().get_queryset(request).none()

    def changelist_view(
        self, request: HttpRequest, extra_context: dict[str, Any] | None = None
    ) -> HttpResponse:
        if not self.has_view_permission(request):
            raise PermissionDenied
        return self.admin_site.app_index(request, APP_LABEL, extra_context)


def register(site: admin.AdminSite) -> None:
    """Register the pages on ``site``.

    >>> from django.contrib.admin import AdminSite
    >>> from backwave_django import admin, models
    >>> site = AdminSite(name="operations")
    >>> admin.register(site)
    >>> site.is_registered(models.Job)
    True
    """
    site.register(Dashboard, _DashboardAdmin)
    site.register(FailureGroup, FailureGroupAdmin)
    site.register(Job, JobAdmin)
    site.register(JobType, JobTypeAdmin)
    site.register(Queue, QueueAdmin)
    site.register(Limit, LimitAdmin)
    site.register(Schedule, ScheduleAdmin)
    site.register(Workflow, WorkflowAdmin)
    site.register(Pump, PumpAdmin)
    site.register(OperatorAction, OperatorActionAdmin)


register(admin.site)
logging.getLogger("django.request").addFilter(demote_outage_to_warning)
