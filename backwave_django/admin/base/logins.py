"""Tells a user whose session has expired that their confirmation was lost.

Django redirects such a POST to the login page, and from there to a GET of the same URL. That looks
just like the result of an action.
"""

from collections.abc import Callable
from datetime import timedelta
from functools import wraps
from typing import Any, Final

from django.contrib import messages
from django.contrib.admin.sites import AdminSite
from django.http import HttpRequest, HttpResponseBase
from django.utils.translation import gettext as _

#: Remembers the lost confirmation until after the login. ``django.contrib.messages`` would not do,
#: because the login page would consume the message.
_COOKIE: Final = "backwave_unconfirmed"

type View = Callable[..., HttpResponseBase]


def report_lost_confirmations(view: View, site: AdminSite, *, form_field: str) -> View:
    """Wrap an admin view so that it shows the warning once the user has logged in again.

    A POST counts as a confirmation if it has ``form_field``.
    """

    @wraps(view)
    def wrapper(request: HttpRequest, *args: Any, **kwargs: Any) -> HttpResponseBase:
        was_lost = bool(request.COOKIES.get(_COOKIE)) and site.has_permission(request)
        if was_lost:
            text = _("Nothing was changed, because your session had expired. Repeat the action.")
            messages.warning(request, text)
        response = view(request, *args, **kwargs)
        if was_lost:
            response.delete_cookie(_COOKIE, samesite="Lax")
        elif form_field in request.POST and not site.has_permission(request):
            response.set_cookie(
                _COOKIE,
                "1",
                timedelta(hours=1),
                secure=request.is_secure(),
                httponly=True,
                samesite="Lax",
            )
        return response

    return wrapper
