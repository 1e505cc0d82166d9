"""Checks of the setup of Django's tasks on Django 5.2, and of Celery."""

import sys

import django
from django.apps import apps
from django.core import checks

from backwave_django import conf
from backwave_django.checks.settings import CheckMessages, register_check, register_config_check
from backwave_django.jobs.declare.registry import registry

TASKS_BACKPORT_APP = "django_tasks"


@register_check
def check_django_tasks_backport() -> CheckMessages:
    """Report a backport of Django's tasks that uses our backend, but is not an installed app."""
    # From Django 6 on, Django itself checks TASKS.
    is_needed = django.VERSION < (6, 0) and registry.uses_django_tasks
    if (
        is_needed
        and TASKS_BACKPORT_APP in sys.modules
        and not apps.is_installed(TASKS_BACKPORT_APP)
    ):
        yield checks.Warning(
            "Tasks are in use, but django_tasks is not in INSTALLED_APPS: TASKS is not checked, "
            "and the framework logs nothing.",
            hint='Add "django_tasks" to INSTALLED_APPS.',
            id="backwave.W012",
        )


@register_config_check
def check_celery_broker_settings(_config: conf.Config) -> CheckMessages:
    """Report settings and features of a Celery app that ``backwave://`` does not support."""
    if registry.source is not None:  # Celery uses Backwave as its broker.
        from backwave_django.celery_broker.checks import check_celery_apps  # noqa: PLC0415

        yield from check_celery_apps()
