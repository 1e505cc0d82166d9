"""A check that Django 5.2 is set up for tasks. The backend checks its own settings."""

from __future__ import annotations

import sys

import django
from django.apps import apps
from django.core import checks

from backwave_django.checks.settings import TAG
from backwave_django.jobs.declare.registry import registry

BACKPORT = "django_tasks"


@checks.register(TAG)
def check_backport(**_kwargs: object) -> list[checks.CheckMessage]:
    """Report a backport of Django's tasks that uses our backend, but is not an installed app."""
    # From Django 6 on, Django itself checks TASKS.
    is_needed = django.VERSION < (6, 0) and registry.resolver is not None
    if not is_needed or BACKPORT not in sys.modules or apps.is_installed(BACKPORT):
        return []
    return [
        checks.Warning(
            "Tasks are in use, but django_tasks is not in INSTALLED_APPS: nobody checks TASKS, and "
            "the framework logs nothing.",
            hint='Add "django_tasks" to INSTALLED_APPS.',
            id="backwave.W012",
        )
    ]
