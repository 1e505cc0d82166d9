"""Operator actions: how one is declared, confirmed, run and reported.

``RowActionsAdmin`` checks the permission, shows a confirmation page, acts only on a confirmed POST,
and reports the result. It rolls the action back if another user acted on the same row after the
confirmation page was shown. A form that is sent twice acts once.

A *target* is the object that an action works on, such as a queue or a selection of jobs.
"""

import json
from collections.abc import Callable, Iterable, Sequence
from datetime import datetime
from functools import partial
from typing import TYPE_CHECKING, Any, Final
from urllib.parse import urlencode

from django import forms
from django.contrib import messages
from django.core.exceptions import PermissionDenied
from django.db import transaction
from django.db.models import Model
from django.http import HttpRequest, HttpResponse, HttpResponseRedirect
from django.urls import URLPattern, path
from django.utils.text import capfirst
from django.utils.translation import gettext as _
from django.utils.translation import gettext_lazy
from msgspec import Struct

from backwave_django import monitor, operations
from backwave_django.admin.base.conflicts import (
    describe_conflict,
    filter_changes,
    newest_audit_log_id,
    parse_audit_log_id,
)
from backwave_django.admin.base.pages import ReadOnlyAdmin, unquote_key
from backwave_django.admin.base.permissions import APP_LABEL, has_perm
from backwave_django.conf import get_config
from backwave_django.core import bounds
from backwave_django.core.actions import Actor
from backwave_django.core.errors import InvalidOption, UsageError
from backwave_django.core.strings import quote_for_shell
from backwave_django.jobs.ids import new_id
from backwave_django.models import OperatorAction
from backwave_django.operations.arguments import run_in_write_transaction
lazy from backwave_django.admin.base import submissions
lazy from backwave_django.admin.base.logins import report_lost_confirmations

if TYPE_CHECKING:
    from django_stubs_ext import StrPromise


#: Returns the translated text for a number. ``ngettext_lazy`` would define two classes at import.
type PluralText = Callable[[int], str]


class ActionMessage(Struct, frozen=True):
    """The message that reports an admin action's result.

    ``key`` can name the row to show next.
    """

    text: str
    changed: bool = True
    key: str = ""


def nothing_changed_message(reason: object) -> ActionMessage:
    """Return the message for an admin action that changed nothing, and says why."""
    return ActionMessage(_("Nothing was changed: %(why)s.") % {"why": reason}, changed=False)


class ConfirmationDetails(Struct, frozen=True):
    """The description of an action's target on the confirmation page.

    ``row`` is the target's row, or ``None`` for several rows, of which ``samples`` lists some.
    ``hidden`` holds the form's hidden fields. ``back_url`` is the URL to return to. If it is empty,
    the user returns to the row's page.
    """

    row: Model | None = None
    facts: Sequence[object] = ()
    samples: Sequence[object] = ()
    hidden: Sequence[tuple[str, object]] = ()
    back_url: str = ""


class ActionForm(forms.Form):
    """The form that asks for the reason of an action. Subclasses add more fields."""

    required_css_class = "required"
    #: The checkboxes and choices for which the equivalent command has a flag of the same name.
    command_fields: tuple[str, ...] = ()
    reason = forms.CharField(
        label=gettext_lazy("Reason"),
        required=False,
        max_length=bounds.MAX_REASON_CHARS,
        widget=forms.Textarea(attrs={"rows": 3, "class": "vLargeTextField"}),
        help_text=gettext_lazy("The reason is recorded in the audit log, along with your name."),
    )

    def __init__(self, data: Any, *, target: Any, request: HttpRequest) -> None:
        super().__init__(data, initial=self.get_initial_values(target))
        self.order_fields([name for name in self.fields if name != "reason"])  # the reason is last
        #: What the user is told about the input once the action has run.
        self.notes: list[str] = []
        #: The hidden fields in which the form remembers something if it is shown again.
        self.hidden: dict[str, str] = {}
        #: Why the form has come too late for any input to help. The page then shows no fields.
        self.too_late_reason = ""

    def prepare_to_show_again(self) -> None:
        """Adjust a submitted form that has not led to an action, before it is rendered."""

    def get_initial_values(self, target: Any) -> dict[str, Any]:
        """Return the initial values of the fields."""
        return {}

    def get_command_flags(self) -> dict[str, dict[str, str]]:
        """Return what each value of a field adds to the equivalent command, by field and value."""
        flags = {}
        for name in filter(self.fields.__contains__, self.command_fields):
            field = self.fields[name]
            flag = f" --{name.replace('_', '-')}"
            if isinstance(field, forms.BooleanField):
                flags[name] = {"true": flag}
            else:
                values = (value for value, _label in field.widget.choices if value)
                flags[name] = {value: f"{flag}={quote_for_shell(value)}" for value in values}
        return flags

    def format_command_flags(self) -> str:
        """Return what the form's current values add to the equivalent command."""
        # A ticked checkbox has the value ``True``, but its flag is listed under "true".
        return "".join(
            texts.get("true" if (value := self[name].value()) is True else value, "")
            for name, texts in self.get_command_flags().items()
        )

    def field_name_for_error(self, error: UsageError) -> str:
        """Return the name of the field that an error is about, or an empty string."""
        return error.option if isinstance(error, InvalidOption) else ""

    def add_usage_error(self, error: UsageError) -> None:
        """Add the error to the field that it is about."""
        field = self.field_name_for_error(error)
        text = error.hint if isinstance(error, InvalidOption) else str(error)
        self.add_error(field if field in self.fields else None, f"{capfirst(text)}.")


class Action[Target](Struct, frozen=True, kw_only=True):
    """An admin action, such as pausing a queue, with its permission, form and function.

    ``run(target, values, actor=..., now=...)`` acts with the values of the form and returns an
    ``ActionMessage``. If it raises a ``UsageError``, the form shows that error. ``applies_to``
    decides whether the action is offered. ``run`` must detect a target that has changed since then.

    ``conflicts_with(entry, message)`` is asked about each audit log entry that another action has
    written for the row since the confirmation page was shown. If it returns true, this action,
    which has just returned ``message``, is rolled back.
    """

    name: str
    permission: str
    #: A verb and a noun, for buttons and titles; ``plural`` is for several targets.
    label: StrPromise
    plural: StrPromise | None = None
    effect: StrPromise
    run: Callable[..., ActionMessage]
    applies_to: Callable[[Target], bool] = lambda _target: True
    warnings: Callable[[Target], Iterable[object]] = lambda _target: ()
    #: The command that does the same, without ``manage.py``.
    command: Callable[[Target], str] = lambda _target: ""
    form: Callable[..., ActionForm] = ActionForm
    conflicts_with: Callable[[OperatorAction, ActionMessage], bool] = lambda _entry, _message: True
    reason_required: bool = False
    destructive: bool = False


class Button(Struct, frozen=True):
    """An action that a user may take on one row, and the URL of its confirmation page."""

    label: StrPromise
    url: str
    name: str
    destructive: bool


#: The form field with the ID that the audit log had reached when the confirmation page was
#: shown. A POST without this field only shows that page.
NEWEST_LOG_ID_FIELD: Final = "seen"


class RowActionsAdmin(ReadOnlyAdmin):
    """A read-only ``ModelAdmin`` with action buttons on its rows.

    Each action has a confirmation page.
    """

    #: The actions on one row, in the order of its buttons.
    row_actions: tuple[Action[Any], ...] = ()
    #: The action that adds a row, if users can add one.
    add_action: Action[None] | None = None
    #: The ``target_kind`` of these rows in the audit log.
    audit_target_kind: str

    def get_target(self, request: HttpRequest, key: str, *, clock: datetime) -> Any:
        """Return the object that the page and the actions of the row ``key`` work on.

        Returns ``None`` if there is no such row.
        """
        raise NotImplementedError("Subclasses must implement get_target().")

    def describe_target(self, target: Any, *, clock: datetime) -> ConfirmationDetails:
        """Return the description of a target for the confirmation page."""
        raise NotImplementedError("Subclasses must implement describe_target().")

    def get_detail_context(
        self, request: HttpRequest, target: Any, *, clock: datetime
    ) -> dict[str, Any]:
        """Return the template context of the detail page for ``target``."""
        raise NotImplementedError("Subclasses must implement get_detail_context().")

    def get_urls(self) -> list[URLPattern]:
        """Return a URL pattern for each action, followed by Django's own."""
        view = self.admin_site.admin_view(self.row_action_view)
        action_urls = [
            path(
                f"<path:object_id>/{action.name}/",
                view,
                {"action": action},
                name=f"{APP_LABEL}_{self.opts.model_name}_{action.name}",
            )
            for action in self.row_actions
        ]
        urls = [*action_urls, *super().get_urls()]
        for url in urls:
            url.callback = report_lost_confirmations(
                url.callback, self.admin_site, form_field=NEWEST_LOG_ID_FIELD
            )
        return urls

    def has_action_permission(self, request: HttpRequest, action: Action[Any]) -> bool:
        """Return whether the user has the permission for an action."""
        return self.has_view_permission(request) and has_perm(request, action.permission)

    def has_add_permission(self, request: HttpRequest) -> bool:
        """Return whether the user may add a row."""
        return self.add_action is not None and self.has_action_permission(request, self.add_action)

    def get_action_buttons(self, request: HttpRequest, target: Any, row: Model) -> list[Button]:
        """Return the action buttons for a row.

        There is one for each action that applies to the row and that the user may take.
        """
        return [
            Button(action.label, self.url(action.name, row.pk), str(row), action.destructive)
            for action in self.row_actions
            if action.applies_to(target) and self.has_action_permission(request, action)
        ]

    def row_action_view(
        self, request: HttpRequest, object_id: str, action: Action[Any]
    ) -> HttpResponse:
        """Show the confirmation page of an action on one row, or run the confirmed action."""
        if not self.has_action_permission(request, action):
            raise PermissionDenied
        respond = partial(self._respond_to_row_action, request, action, unquote_key(object_id))
        return self.respond_once(request, respond)

    def respond_once(
        self, request: HttpRequest, respond: Callable[[], HttpResponse]
    ) -> HttpResponse:
        """Call ``respond``, unless the request repeats an earlier one. Then show that result."""
        return submissions.respond_once(request, respond, list_url=self.url("changelist"))

    def _respond_to_row_action(
        self, request: HttpRequest, action: Action[Any], key: str
    ) -> HttpResponse:
        newest_log_id = newest_audit_log_id(target_kind=self.audit_target_kind, target=key)
        clock = monitor.database_clock()
        target = self.get_target(request, key, clock=clock)
        if target is None:
            return self.redirect_for_missing_row(request, key)
        return self.confirm_or_run_action(
            request, action, target, newest_audit_id=newest_log_id, now=clock
        )

    def change_view(
        self,
        request: HttpRequest,
        object_id: str,
        form_url: str = "",
        extra_context: dict[str, Any] | None = None,
    ) -> HttpResponse:
        """Show one row. Only GET and HEAD are allowed."""
        if not self.has_view_permission(request) or request.method not in {"GET", "HEAD"}:
            raise PermissionDenied
        clock = monitor.database_clock()
        target = self.get_target(request, unquote_key(object_id), clock=clock)
        if target is None:
            return self.redirect_for_missing_row(request, unquote_key(object_id))
        history_url = self.url("history", unquote_key(object_id))
        context = {
            "history_url": history_url if has_perm(request, "view_operatoraction") else "",
            **self.get_detail_context(request, target, clock=clock),
            **(extra_context or {}),
        }
        return self.page(request, f"{self.opts.model_name}/detail", context)

    def add_view(
        self,
        request: HttpRequest,
        form_url: str = "",
        extra_context: dict[str, Any] | None = None,
    ) -> HttpResponse:
        """Show the form for a new row, or add the row after the confirmation."""
        if self.add_action is None or not self.has_action_permission(request, self.add_action):
            raise PermissionDenied
        respond = partial(
            self.confirm_or_run_action,
            request,
            self.add_action,
            None,
            newest_audit_id=newest_audit_log_id(),
            now=monitor.database_clock(),
        )
        return self.respond_once(request, respond)

    def history_view(
        self, request: HttpRequest, object_id: str, extra_context: dict[str, Any] | None = None
    ) -> HttpResponse:
        """Redirect to the audit log.

        Unlike Django's history, it also has the actions that were taken outside the admin.
        """
        if not self.has_view_permission(request):
            raise PermissionDenied
        log_url = self.url("changelist", model="operatoraction")
        return HttpResponseRedirect(f"{log_url}?{urlencode({'q': unquote_key(object_id)})}")

    def redirect_for_missing_row(self, request: HttpRequest, key: str) -> HttpResponse:
        """Report that the row does not exist, and redirect to the list."""
        text = _("The %(name)s %(key)s does not exist: it was deleted, rolled back or never saved.")
        params = {"name": self.opts.verbose_name, "key": key}
        self.message_user(request, text % params, messages.WARNING)
        return HttpResponseRedirect(self.url("changelist"))

    def confirm_or_run_action(
        self,
        request: HttpRequest,
        action: Action[Any],
        target: Any,
        *,
        newest_audit_id: int,
        now: datetime,
    ) -> HttpResponse:
        """Show the confirmation page, or run the confirmed action and report the result.

        An action without a target adds a row. ``newest_audit_id`` is the ID of the audit log's
        newest entry from before the target was read.
        """
        description = (
            ConfirmationDetails() if target is None else self.describe_target(target, clock=now)
        )
        seen = parse_audit_log_id(request.POST.get(NEWEST_LOG_ID_FIELD, ""))
        form = action.form(None if seen is None else request.POST, target=target, request=request)
        # ``seen`` is the newest audit log entry that the user knows of. Later ones may conflict.
        # A form that is shown again keeps it, because its values still date from then. But if the
        # user has already sent this form with other values, that action must not be a conflict.
        if seen is None:
            seen = newest_audit_id
        else:
            seen = max(seen, submissions.newest_audit_id_of_form(request))
        form.fields["reason"].required = action.reason_required
        is_bulk_action = target is not None and description.row is None
        if form.is_valid():
            actor = operations.actor_for(request.user, reason=form.cleaned_data["reason"])
            run = partial(action.run, target, form.cleaned_data, actor=actor, now=now)
            try:
                if is_bulk_action:
                    message = run()  # many rows: the operation skips those that have changed
                else:
                    run_on_row = partial(
                        self._run_unless_row_changed, seen=seen, actor=actor, now=now
                    )
                    message = run_in_write_transaction(
                        run_on_row, request, action, run, description.row
                    )
            except UsageError as error:
                form.add_usage_error(error)
            else:
                for note in form.notes:
                    messages.warning(request, note)
                return self._report_and_redirect(request, action, message, description)
        if form.is_bound:
            form.prepare_to_show_again()
        row = description.row
        label = action.plural if is_bulk_action else action.label
        context = {
            "title": label if row is None else f"{label}: {row}",
            "label": label,
            "action": action,
            "about": description,
            "applies": action.applies_to(target),
            "warnings": tuple(action.warnings(target)),
            "command": action.command(target),
            "command_flags": json.dumps(form.get_command_flags()),
            "form": form,
            "media": self.media + form.media,
            "seen": seen,
            "hidden": [
                *description.hidden,
                *form.hidden.items(),
                (submissions.TOKEN_FIELD, new_id()),
            ],
            "list_url": self.url("changelist"),
            "back": description.back_url
            or (self.url("changelist") if row is None else self.row_url(row.pk)),
        }
        return self.page(request, "ask", context)

    def _run_unless_row_changed(
        self,
        request: HttpRequest,
        action: Action[Any],
        run: Callable[[], ActionMessage],
        row: Model | None,
        *,
        seen: int,
        actor: Actor,
        now: datetime,
    ) -> ActionMessage:
        """Run an action on a row, in the open transaction.

        Roll that back if someone else has acted since the audit log's entry ``seen``.
        """
        message = run()
        key = message.key if row is None else str(row.pk)
        # The check comes after ``run``, which has locked the row. So any earlier action on that row
        # has committed by now, and is in the log.
        changes = filter_changes(target_kind=self.audit_target_kind, target=key).filter(pk__gt=seen)
        # The entries with this time and actor are those that ``run`` has just written.
        for entry in changes.exclude(at=now, actor_name=actor.name):
            if action.conflicts_with(entry, message):
                text = describe_conflict(request, entry, now=now)
                transaction.set_rollback(True, using=get_config().database)
                return ActionMessage(text, changed=False)
        return message

    def _report_and_redirect(
        self,
        request: HttpRequest,
        action: Action[Any],
        message: ActionMessage,
        description: ConfirmationDetails,
    ) -> HttpResponse:
        level = messages.SUCCESS if message.changed else messages.WARNING
        self.message_user(request, message.text, level)
        key = message.key if description.row is None else str(description.row.pk)
        if message.changed and key:
            self.log_change(request, description.row or self.model(pk=key), str(action.label))
        return HttpResponseRedirect(
            description.back_url or self.url_after_action(request, message.key or key)
        )

    def url_after_action(self, request: HttpRequest, key: str) -> str:
        """Return the URL to redirect to after an action.

        That is the page of the row ``key``, or the list if the row was deleted.
        """
        exists = key and self.get_target(request, key, clock=monitor.database_clock()) is not None
        return self.row_url(key) if exists else self.url("changelist")
