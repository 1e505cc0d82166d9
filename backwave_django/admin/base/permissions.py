"""Permission checks of the admin. Every action has a permission of its own."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from backwave_django.conf import get_config

if TYPE_CHECKING:
    from django.http import HttpRequest

APP: Final = "backwave"


def has_perm(request: HttpRequest, permission: str) -> bool:
    """Return whether the user has a permission, ``cancel_job`` for example."""
    return request.user.has_perm(f"{APP}.{permission}")


def sees_sensitive(request: HttpRequest) -> bool:
    """Return whether the user may see payloads, outputs, messages and tracebacks."""
    return get_config().expose_sensitive and has_perm(request, "view_job_sensitive")
