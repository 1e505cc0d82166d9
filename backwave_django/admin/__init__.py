"""The admin pages for operators.

``register(site)`` adds the pages to an ``AdminSite``. Importing this package adds them to Django's
default site.
"""

from django.contrib import admin

from backwave_django.admin.audit_log import OperatorActionAdmin
from backwave_django.admin.failures import FailureGroupAdmin
from backwave_django.admin.job_types import JobTypeAdmin
from backwave_django.admin.jobs.admin import JobAdmin
from backwave_django.admin.limits import LimitAdmin
from backwave_django.admin.mixins import BackwaveJobsAdminMixin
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

__all__ = [
    "BackwaveJobsAdminMixin",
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


def register(site: admin.AdminSite) -> None:
    """Register the pages on ``site``.

    >>> from django.contrib.admin import AdminSite
    >>> from backwave_django import admin, models
    >>> site = AdminSite(name="operations")
    >>> admin.register(site)
    >>> site.is_registered(models.Job)
    True
    """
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
