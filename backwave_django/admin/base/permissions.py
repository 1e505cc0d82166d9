"""Permission checks of the admin. Every action has a permission of its own."""

from typing import Final

from django.apps import apps
from django.http import HttpRequest

from backwave_django.conf import get_config

APP_LABEL: Final = "backwave"
#: The permission to see each part of the dashboard.
_DASHBOARD_PERMISSIONS: Final = {
    "jobs": "view_job",
    "queue": "view_queue",
    "pump": "view_pump",
    "schedule": "view_schedule",
    "failures": "view_failuregroup",
    "log": "view_operatoraction",
}


def is_in_tenant() -> bool:
    """Return whether this request is in the schema of a tenant of django-tenants.

    The tables hold the jobs, queues and logs of all tenants, so no user of a tenant may see them.
    """
    if not apps.is_installed("django_tenants"):
        return False
    from backwave_django.tenants import current_non_public_schema  # noqa: PLC0415

    return current_non_public_schema() is not None


def has_perm(request: HttpRequest, permission: str) -> bool:
    """Return whether the user has a permission, ``cancel_job`` for example."""
    return not is_in_tenant() and request.user.has_perm(f"{APP_LABEL}.{permission}")


def get_visible_dashboard_sections(request: HttpRequest) -> dict[str, bool]:
    """Return for each part of the dashboard whether the user may see it."""
    return {part: has_perm(request, name) for part, name in _DASHBOARD_PERMISSIONS.items()}


def can_view_sensitive_data(request: HttpRequest) -> bool:
    """Return whether the user may see payloads, outputs, messages and tracebacks."""
    return (
        get_config().expose_sensitive
        and has_perm(request, "view_job_sensitive")
        # A project's ``JobAdmin`` hides jobs only from the users who may view jobs at all.
        and has_perm(request, "view_job")
    )
