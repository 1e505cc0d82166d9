"""The one way in which people change something here: see what it is about, confirm, be told.

``ActingAdmin`` checks the permission, asks, acts on a confirmed POST only, undoes the action if
somebody else acted on the same row after the person had looked, and reports the result.
"""

from __future__ import annotations

from dataclasses import dataclass
from functools import partial
from typing import TYPE_CHECKING, Any, Final
from urllib.parse import urlencode

from django.contrib import messages
from django.contrib.admin.utils import unquote
from django.core.exceptions import PermissionDenied
from django.db import transaction
from django.http import HttpResponseRedirect
from django.urls import path
from django.utils.translation import gettext as _

from backwave_django import monitor, operations
from backwave_django.admin.actions import About, Button, Told
from backwave_django.admin.pages import ReadOnlyAdmin
from backwave_django.admin.rights import APP, may
from backwave_django.conf import get_config
from backwave_django.core.contract import ActionResult
from backwave_django.core.errors import UsageError
from backwave_django.models import OperatorAction

if TYPE_CHECKING:
    from collections.abc import Callable
    from datetime import datetime

    from django.db.models import Model, QuerySet
    from django.http import HttpRequest, HttpResponse
    from django.urls import URLPattern

    from backwave_django.admin.actions import Action, ActionForm
    from backwave_django.core.contract import Actor

#: The newest entry of the operator log when the page asked. A POST without it only asks.
SEEN: Final = "seen"
_CHANGED: Final = [result for result in ActionResult if result.changed]


@dataclass(frozen=True, slots=True)
class Confirmation:
    """Who confirmed an action, when, and the newest entry of the operator log they had seen."""

    actor: Actor
    now: datetime
    seen: int

    def overtaken_by(self, kind: str, key: str) -> OperatorAction | None:
        """Return what somebody else did to the same row since, if they did anything."""
        entries = _log(target_kind=kind, target=key, pk__gt=self.seen, result__in=_CHANGED)
        return entries.exclude(at=self.now, actor_name=self.actor.name).first()


def _log(**conditions: Any) -> QuerySet[OperatorAction]:
    log = OperatorAction.objects.using(get_config().database)
    return log.filter(**conditions).order_by("-pk")


def newest_entry(**about: str) -> int:
    """Return the newest entry of the operator log about a row, or about anything."""
    return _log(**about).values_list("pk", flat=True).first() or 0


class ActingAdmin(ReadOnlyAdmin):
    """Rows that people may act on."""

    #: What people may do to one row, in the order of its buttons.
    acts: tuple[Action[Any], ...] = ()
    #: How people make a row, where they can.
    adds: Action[None] | None = None
    #: What the operator log calls a row.
    kind: str

    def found(self, request: HttpRequest, key: str, *, clock: datetime) -> Any:
        """Return the target that a key names, or ``None``."""
        raise AssertionError("a subclass knows")

    def about(self, target: Any, *, clock: datetime) -> About:
        """Return what to say of a target to somebody who is about to act on it."""
        raise AssertionError("a subclass knows")

    def details(self, request: HttpRequest, target: Any, *, clock: datetime) -> dict[str, Any]:
        """Return what the template of the target's own page needs."""
        raise AssertionError("a subclass knows")

    def get_urls(self) -> list[URLPattern]:
        """Put an address for each action in front of Django's own."""
        view = self.admin_site.admin_view(self.act_view)
        asking = [
            path(
                f"<path:object_id>/{action.name}/",
                view,
                {"action": action},
                name=f"{APP}_{self.opts.model_name}_{action.name}",
            )
            for action in self.acts
        ]
        return [*asking, *super().get_urls()]

    def may_do(self, request: HttpRequest, action: Action[Any]) -> bool:
        """Tell whether the person has the permission for an action."""
        return self.has_view_permission(request) and may(request, action.permission)

    def has_add_permission(self, request: HttpRequest) -> bool:
        """Tell whether the person may make a row."""
        return self.adds is not None and self.may_do(request, self.adds)

    def buttons(self, request: HttpRequest, target: Any, row: Model) -> list[Button]:
        """Return the actions that the person may take and that apply to the target."""
        return [
            Button(action.label, self.url(action.name, row.pk), str(row), action.destructive)
            for action in self.acts
            if action.applies_to(target) and self.may_do(request, action)
        ]

    def act_view(self, request: HttpRequest, object_id: str, action: Action[Any]) -> HttpResponse:
        """Ask about an action on one row; once that is confirmed, act."""
        if not self.may_do(request, action):
            raise PermissionDenied
        key = unquote(object_id)
        newest, clock = newest_entry(target_kind=self.kind, target=key), monitor.database_clock()
        target = self.found(request, key, clock=clock)
        if target is None:
            return self.missing(request, key)
        return self.ask(request, action, target, newest=newest, now=clock)

    def change_view(
        self,
        request: HttpRequest,
        object_id: str,
        form_url: str = "",
        extra_context: dict[str, Any] | None = None,
    ) -> HttpResponse:
        """Show one row. Nothing is sent to this address."""
        if not self.has_view_permission(request) or request.method not in {"GET", "HEAD"}:
            raise PermissionDenied
        clock = monitor.database_clock()
        target = self.found(request, unquote(object_id), clock=clock)
        if target is None:
            return self.missing(request, unquote(object_id))
        history = self.url("history", unquote(object_id))
        context = {
            "history_url": history if may(request, "view_operatoraction") else "",
            **self.details(request, target, clock=clock),
            **(extra_context or {}),
        }
        return self.page(request, f"{self.opts.model_name}/detail", context)

    def add_view(
        self,
        request: HttpRequest,
        form_url: str = "",
        extra_context: dict[str, Any] | None = None,
    ) -> HttpResponse:
        """Ask for what a new row needs; once that is confirmed, make it."""
        if self.adds is None or not self.may_do(request, self.adds):
            raise PermissionDenied
        newest = newest_entry()
        return self.ask(request, self.adds, None, newest=newest, now=monitor.database_clock())

    def history_view(
        self, request: HttpRequest, object_id: str, extra_context: dict[str, Any] | None = None
    ) -> HttpResponse:
        """Lead to the operator log, which has every action and not only those from the admin."""
        if not self.has_view_permission(request):
            raise PermissionDenied
        log = self.url("changelist", model="operatoraction")
        return HttpResponseRedirect(f"{log}?{urlencode({'q': unquote(object_id)})}")

    def missing(self, request: HttpRequest, key: str) -> HttpResponse:
        """Say that there is no such row, and lead to the list."""
        text = _("The %(name)s %(key)s does not exist: deleted, rolled back or never saved.")
        words = {"name": self.opts.verbose_name, "key": key}
        self.message_user(request, text % words, messages.WARNING)
        return HttpResponseRedirect(self.url("changelist"))

    def ask(
        self,
        request: HttpRequest,
        action: Action[Any],
        target: Any,
        *,
        newest: int,
        now: datetime,
    ) -> HttpResponse:
        """Show what is about to change; once that is confirmed, act and report the result.

        An action without a target makes a new row. ``newest`` is the newest entry of the operator
        log from before the target was read.
        """
        about = About() if target is None else self.about(target, clock=now)
        seen = request.POST.get(SEEN, "")
        form = action.form(
            request.POST if seen.isdecimal() else None, target=target, request=request
        )
        form.fields["reason"].required = action.reason_required
        if form.is_valid():
            actor = operations.actor_for(request.user, reason=form.cleaned_data["reason"])
            run = partial(action.run, target, form.cleaned_data, actor=actor, now=now)
            try:
                if target is not None and about.row is None:
                    told = run()  # many rows: the operation passes over those that have changed
                else:
                    confirmation = Confirmation(actor, now, int(seen))
                    told = self._run_alone(request, run, about.row, confirmation)
            except UsageError as error:
                form.refuse(error)
            else:
                return self._report(request, action, told, about)
        return self._question(request, action, target, form=form, about=about, newest=newest)

    def _run_alone(
        self,
        request: HttpRequest,
        run: Callable[[], Told],
        row: Model | None,
        confirmation: Confirmation,
    ) -> Told:
        """Act on one row, unless somebody else did after the person had looked at it."""
        alias = get_config().database
        with transaction.atomic(using=alias):
            told = run()
            key = told.key if row is None else str(row.pk)
            # The row is locked by now: whoever was faster has committed, and is in the log.
            other = confirmation.overtaken_by(self.kind, key) if told.changed else None
            if other is None:
                return told
            transaction.set_rollback(True, using=alias)
        words = {
            "who": other.actor_name if may(request, "view_operatoraction") else _("Somebody"),
            "action": other.action,
            "span": monitor.span(abs(confirmation.now - other.at)),
        }
        text = _("%(who)s was faster (%(action)s, %(span)s ago). You changed nothing.")
        return Told(text % words, changed=False)

    def _report(
        self, request: HttpRequest, action: Action[Any], told: Told, about: About
    ) -> HttpResponse:
        """Tell the person the result, and lead to where it can be seen."""
        level = messages.SUCCESS if told.changed else messages.WARNING
        self.message_user(request, told.text, level)
        key = told.key if about.row is None else str(about.row.pk)
        if told.changed and key:
            self.log_change(request, about.row or self.model(pk=key), str(action.label))
        return HttpResponseRedirect(about.back or self.url_after(request, told.key or key))

    def url_after(self, request: HttpRequest, key: str) -> str:
        """Return the page of a row, or the list if there is no such row any more."""
        there = key and self.found(request, key, clock=monitor.database_clock()) is not None
        return self.row_url(key) if there else self.url("changelist")

    def _question(
        self,
        request: HttpRequest,
        action: Action[Any],
        target: Any,
        *,
        form: ActionForm,
        about: About,
        newest: int,
    ) -> HttpResponse:
        row = about.row
        several = target is not None and row is None
        label = action.plural if several else action.label
        context = {
            "title": label if row is None else f"{label}: {row}",
            "label": label,
            "action": action,
            "about": about,
            "applies": action.applies_to(target),
            "warnings": tuple(action.warnings(target)),
            "command": action.command(target),
            "form": form,
            "media": self.media + form.media,
            "seen": newest,
            "list_url": self.url("changelist"),
            "back": about.back or (self.url("changelist") if row is None else self.row_url(row.pk)),
        }
        return self.page(request, "ask", context)
