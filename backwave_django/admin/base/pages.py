"""The base classes of the admin pages.

No user can edit rows here, not even a superuser.

A *tenant* is a customer's schema in django-tenants. The tables hold the jobs of all tenants, so
these pages exist only in the public schema.
"""

import logging
from collections.abc import Callable
from datetime import datetime
from functools import wraps
from typing import Any, Final
from urllib.parse import unquote as url_decoded

from django.contrib import admin
from django.contrib.admin.utils import quote, unquote
from django.core.exceptions import PermissionDenied
from django.db import InterfaceError, OperationalError, connections, transaction
from django.db.models import Model, QuerySet
from django.http import Http404, HttpRequest, HttpResponse, HttpResponseRedirect
from django.template.response import TemplateResponse
from django.urls import URLPattern, reverse
from django.utils.text import capfirst

from backwave_django import monitor
from backwave_django.admin.base.permissions import APP_LABEL, is_in_tenant
from backwave_django.conf import get_config
from backwave_django.core.errors import StoreUnavailable

#: A row's key may be "." or "..", which a browser removes from a path even if percent-encoded.
_DOT_SEGMENTS: Final = frozenset({".", ".."})
#: Stands for a dot in those keys. Django's ``quote`` escapes underscores, so it never returns this.
_QUOTED_DOT: Final = "_2E"


def _reject_tenants_and_nul_urls(view: Callable[..., HttpResponse]) -> Callable[..., HttpResponse]:
    """Make a view respond with 404 in a tenant, and for a URL that contains a NUL character.

    No stored string contains NUL, and PostgreSQL raises an error for a query that does.
    """

    @wraps(view)
    def checked_view(request: HttpRequest, *args: Any, **kwargs: Any) -> HttpResponse:
        if is_in_tenant() or "\0" in url_decoded(request.get_full_path()):
            raise Http404
        return view(request, *args, **kwargs)

    return checked_view


def quote_key(key: object) -> str:
    """Return a row's key as a part of a URL, from which ``unquote_key`` gets it back."""
    text: str = quote(str(key))
    if text in _DOT_SEGMENTS:
        return text.replace(".", _QUOTED_DOT)
    # No URL pattern accepts an empty key. With a space instead, the page reports "not found".
    return text or " "


def unquote_key(text: str) -> str:
    """Return the key of a row, given its part of a URL."""
    dots = text.replace(_QUOTED_DOT, ".")
    return dots if dots in _DOT_SEGMENTS else unquote(text)


def demote_outage_to_warning(record: logging.LogRecord) -> bool:
    """Filter ``django.request``, so that a live update during an outage is only a warning.

    Django mails each failed request to ``ADMINS``, and an open page keeps polling for updates. So a
    database outage would cause a flood of mails. No view can prevent that, because the request
    already fails when its session is loaded.
    """
    error = record.exc_info[1] if record.exc_info else None
    headers = getattr(getattr(record, "request", None), "headers", {})
    is_outage = isinstance(error, OperationalError | InterfaceError | StoreUnavailable)
    if is_outage and "Backwave-Live-Update" in headers:
        record.levelno = logging.WARNING
        record.levelname = logging.getLevelName(logging.WARNING)
    return True


class ReadOnlyAdmin(admin.ModelAdmin):
    """A ``ModelAdmin`` in which nobody can add, edit or delete rows with Django's forms."""

    show_full_result_count = False
    show_facets = admin.ShowFacets.NEVER
    sortable_by = ()
    list_per_page = 100
    actions = None

    @property
    def urls(self) -> list[URLPattern]:
        """The URL patterns of these pages, including Django's own.

        In a tenant, they respond with 404. They are exempt from ``ATOMIC_REQUESTS``, because each
        action needs a transaction of its own to be retried after a deadlock.
        """
        patterns: list[URLPattern] = self.get_urls()
        for pattern in patterns:
            pattern.callback = _reject_tenants_and_nul_urls(pattern.callback)
            for alias in connections:
                pattern.callback = transaction.non_atomic_requests(using=alias)(pattern.callback)
        return patterns

    def get_queryset(self, request: HttpRequest) -> QuerySet[Any]:
        """Read from the database that stores the jobs, regardless of database routers."""
        model: type[Model] = self.model
        rows = model._default_manager.using(get_config().database).order_by("-pk")  # noqa: SLF001 - documented
        return rows.none() if is_in_tenant() else rows

    def has_module_permission(self, request: HttpRequest) -> bool:
        """Return whether the site's index lists these pages.

        It never does in a tenant.
        """
        return not is_in_tenant() and super().has_module_permission(request)

    def has_view_permission(self, request: HttpRequest, obj: Model | None = None) -> bool:
        """Return whether the user may see the rows.

        In a tenant, nobody may see them.
        """
        return not is_in_tenant() and super().has_view_permission(request, obj)

    def has_add_permission(self, request: HttpRequest) -> bool:
        """Return false, so that nobody can add rows with Django's own pages."""
        return False

    def has_change_permission(self, request: HttpRequest, obj: Model | None = None) -> bool:
        """Return false, so that nobody can edit rows with Django's own pages."""
        return False

    def has_delete_permission(self, request: HttpRequest, obj: Model | None = None) -> bool:
        """Return false, so that nobody can delete rows with Django's own pages."""
        return False

    def lookup_allowed(self, lookup: str, value: str, request: HttpRequest | None = None) -> bool:
        """Refuse lookups in the URL, because users could probe columns that they may not see.

        The parameters of the list's own filters are not lookups.
        """
        return lookup in {
            getattr(list_filter, "parameter_name", None) for list_filter in self.list_filter
        }

    def changelist_view(
        self, request: HttpRequest, extra_context: dict[str, Any] | None = None
    ) -> HttpResponse:
        """Show the list. POST is not allowed."""
        if request.method == "POST":
            raise PermissionDenied
        context = {"title": capfirst(self.opts.verbose_name_plural), **(extra_context or {})}
        return super().changelist_view(request, context)

    def history_view(
        self, request: HttpRequest, object_id: str, extra_context: dict[str, Any] | None = None
    ) -> HttpResponse:
        """Show a row's history.

        Check the permission first, to hide whether the row exists.
        """
        if not self.has_view_permission(request):
            raise PermissionDenied
        return super().history_view(request, object_id, extra_context)

    def page(self, request: HttpRequest, template: str, context: dict[str, Any]) -> HttpResponse:
        """Render one of Backwave's templates with the context of the admin site."""
        full_context = {
            **self.admin_site.each_context(request),
            "opts": self.opts,
            "media": self.media,
            **context,
        }
        request.current_app = self.admin_site.name
        return TemplateResponse(request, f"admin/backwave/{template}.html", full_context)

    def url(self, page: str, *keys: object, model: str = "") -> str:
        """Return the URL of a page on this admin site.

        The page belongs to this model, unless ``model`` names another.
        """
        name = f"admin:{APP_LABEL}_{model or self.opts.model_name}_{page}"
        args = [quote_key(key) for key in keys]
        return reverse(name, args=args, current_app=self.admin_site.name)

    def row_url(self, key: object) -> str:
        """Return the URL of the page that shows one row."""
        return self.url("change", key)


class SinglePageListAdmin(ReadOnlyAdmin):
    """An admin whose list is a single custom page that shows all rows, without pagination."""

    def get_list_context(self, request: HttpRequest, *, clock: datetime) -> dict[str, Any]:
        """Return the template context of the page."""
        raise NotImplementedError("Subclasses must implement get_list_context().")

    def changelist_view(
        self, request: HttpRequest, extra_context: dict[str, Any] | None = None
    ) -> HttpResponse:
        """Show every row. Only GET and HEAD are allowed."""
        if not self.has_view_permission(request) or request.method not in {"GET", "HEAD"}:
            raise PermissionDenied
        clock = monitor.database_clock()
        context = {
            "title": capfirst(self.opts.verbose_name_plural),
            "clock": clock,
            **self.get_list_context(request, clock=clock),
            **(extra_context or {}),
        }
        return self.page(request, f"{self.opts.model_name}/list", context)


class ListOnlyAdmin(ReadOnlyAdmin):
    """An admin that has a list, but no page for each row."""

    def row_url(self, key: object) -> str:
        """Return the URL of the list, because rows have no page of their own."""
        return self.url("changelist")

    def change_view(
        self,
        request: HttpRequest,
        object_id: str,
        form_url: str = "",
        extra_context: dict[str, Any] | None = None,
    ) -> HttpResponse:
        """Redirect to the list, because rows have no page of their own."""
        if not self.has_view_permission(request):
            raise PermissionDenied
        return HttpResponseRedirect(self.row_url(unquote_key(object_id)))
