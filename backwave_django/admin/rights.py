"""Who may see and do what. Every action has a permission of its own."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from backwave_django.conf import get_config

if TYPE_CHECKING:
    from django.http import HttpRequest

APP: Final = "backwave"


def may(request: HttpRequest, permission: str) -> bool:
    """Tell whether the person has a permission, ``cancel_job`` for example."""
    return request.user.has_perm(f"{APP}.{permission}")


def sees_sensitive(request: HttpRequest) -> bool:
    """Tell whether the person may see payloads, outputs, messages and tracebacks."""
    return get_config().expose_sensitive and may(request, "view_job_sensitive")
