"""Limits of queues, keys and patterns: what holds, and who set it."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from django.shortcuts import redirect
from django.urls import path
from django.utils.translation import gettext as _
from django.utils.translation import ngettext

from backwave_django import monitor
from backwave_django.admin import cells
from backwave_django.admin.acting import ActingAdmin
from backwave_django.admin.actions import About, Button
from backwave_django.admin.limit_actions import ADD, SET, SET_FOR_QUEUE
from backwave_django.admin.pages import OnePageAdmin, RowlessAdmin
from backwave_django.admin.rights import may
from backwave_django.compat.deprecation import warn
from backwave_django.core.limits import queue_of
from backwave_django.models import Limit

if TYPE_CHECKING:
    from collections.abc import Mapping
    from datetime import datetime

    from django.http import HttpRequest, HttpResponse
    from django.urls import URLPattern


class LimitAdmin(OnePageAdmin, RowlessAdmin, ActingAdmin):
    """One page with every limit, of queues as well as of keys."""

    acts = (SET,)
    adds = ADD
    kind = "limit_key"

    def get_urls(self) -> list[URLPattern]:
        """Keep the address that the form had in an earlier release."""
        view = self.admin_site.admin_view(self._redirect_old_address)
        return [path("set/", view, name="backwave_limit_set"), *super().get_urls()]

    def _redirect_old_address(self, request: HttpRequest) -> HttpResponse:
        warn("The admin's address limit/set/?key=KEY", "use limit/KEY/set/")
        key = request.GET.get("key")
        return redirect(self.url(SET.name, key) if key else self.url("add"))

    def listed(self, request: HttpRequest, *, clock: datetime) -> dict[str, Any]:
        """Return every limit, or those whose names begin with what is searched for."""
        beginning = request.GET.get("q", "").strip()
        limits = monitor.known_limits(beginning.removesuffix("*"), clock=clock)
        return {
            "limits": [self._row(request, view) for view in limits],
            "beginning": beginning,
            "add_url": self.url("add") if self.has_add_permission(request) else "",
        }

    def found(self, request: HttpRequest, key: str, *, clock: datetime) -> monitor.LimitView | None:
        """Return the limit of a limit key. Queues have an action and a permission of their own."""
        return monitor.limit_views([key], clock=clock)[key] if queue_of(key) is None else None

    def about(self, target: monitor.LimitView, *, clock: datetime) -> About:
        """Return who set what holds, and how many jobs run under it."""
        running = ngettext("%(count)d job running", "%(count)d jobs running", target.running)
        notes = [*monitor.limit_notes(target), running % {"count": target.running}]
        return About(Limit(pk=target.key), notes)

    def _row(self, request: HttpRequest, view: monitor.LimitView) -> Mapping[str, object]:
        queue = queue_of(view.key)
        return {
            "view": view,
            "name": view.key if queue is None else _("Queue %(queue)s") % {"queue": queue},
            "notes": monitor.limit_notes(view),
            "next_start": view.next_start and cells.instant(view.next_start),
            "buttons": self.buttons(request, view, Limit(pk=view.key))
            if queue is None
            else self._queue_buttons(request, queue),
        }

    def _queue_buttons(self, request: HttpRequest, queue: str) -> list[Button]:
        """Lead to the queue's own action, which has a permission of its own."""
        if not (may(request, "view_queue") and may(request, SET_FOR_QUEUE.permission)):
            return []
        url = self.url(SET_FOR_QUEUE.name, queue, model="queue")
        return [Button(SET_FOR_QUEUE.label, url, queue, SET_FOR_QUEUE.destructive)]
