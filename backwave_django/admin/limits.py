"""The Limits page, and the actions that set a limit and lift a hold.

An operator's limit overrides the one from the code or the settings.
"""

from collections.abc import Mapping, Sequence
from datetime import datetime
from functools import partial
from typing import Any, Final

from django import forms
from django.http import HttpRequest
from django.utils.translation import gettext as _
from django.utils.translation import gettext_lazy, ngettext
from msgspec.structs import replace

from backwave_django import monitor, operations
from backwave_django.admin.base.actions import (
    Action,
    ActionForm,
    ActionMessage,
    Button,
    ConfirmationDetails,
    RowActionsAdmin,
    nothing_changed_message,
)
from backwave_django.admin.base.pages import ListOnlyAdmin, SinglePageListAdmin
from backwave_django.admin.base.permissions import has_perm
from backwave_django.admin.display import cells
from backwave_django.conf import get_config
from backwave_django.core import bounds
from backwave_django.core.errors import InvalidOption
from backwave_django.core.limits.keys import (
    UNLIMITED,
    LimitChange,
    LimitSpec,
    is_pattern,
    parse_queue_key,
)
from backwave_django.core.limits.rates import is_strict, parse_stored_rate
from backwave_django.models import Limit
lazy from backwave_django.admin.display.links import link_ids
lazy from backwave_django.monitor.keepers import describe_keepers
lazy from backwave_django.monitor.limits import unknown_key_warnings

#: The page names the keepers of at most this many kept limits.
_MAX_KEYS_WITH_KEEPERS: Final = 10

#: A limit, or a queue, which has one.
type LimitTarget = monitor.LimitView | monitor.QueueView


class LimitForm(ActionForm):
    """The form that asks for a concurrency limit, a rate limit and a reason."""

    number = forms.IntegerField(
        label=gettext_lazy("Concurrency limit"),
        required=False,
        min_value=0,
        max_value=bounds.MAX_CONCURRENCY_LIMIT,
        help_text=gettext_lazy(
            "The maximum number of jobs that run at the same time, across all pumps."
        ),
    )
    rate = forms.CharField(
        label=gettext_lazy("Rate limit"),
        required=False,
        max_length=bounds.MAX_RATE_CHARS,
        help_text=gettext_lazy(
            "The maximum number of jobs that start per period, including retries: 10/second, "
            "100/minute, 1/30 seconds."
        ),
    )
    # Not a checkbox, because one that is left empty must not turn a strict rate into a normal one.
    strict = forms.NullBooleanField(
        label=gettext_lazy("Strict rate"),
        required=False,
        widget=forms.Select(
            choices=[
                ("", gettext_lazy("Keep unchanged")),
                ("true", gettext_lazy("Strict")),
                ("false", gettext_lazy("Not strict")),
            ]
        ),
        help_text=gettext_lazy(
            "A strict rate is never exceeded in any period. Other rates allow up to twice as many "
            "starts after a quiet period."
        ),
    )

    def get_initial_values(self, target: LimitTarget | None) -> dict[str, Any]:
        """Return the initial values: the operator's limit, not the one from code or settings."""
        if target is None:
            return {}
        number, rate = _read_operator_limit(_get_limit_key(target))
        shown_rate = replace(rate, strict=False) if is_strict(rate) else rate
        return {"number": number, "rate": shown_rate or ""}


class KeyLimitForm(LimitForm):
    """A ``LimitForm`` that also asks for the limit key or the pattern."""

    key = forms.CharField(
        label=gettext_lazy("Limit key"),
        max_length=bounds.MAX_LIMIT_KEY_CHARS,
        strip=False,
        help_text=gettext_lazy(
            "The key as it appears in your code. End it with * to match every key with that "
            "prefix: tenant:*"
        ),
    )
    field_order = ("key",)


def _get_limit_key(target: LimitTarget) -> str:
    return target.key if isinstance(target, monitor.LimitView) else target.limit.key


def _read_operator_limit(key: str) -> LimitSpec:
    row = Limit.objects.using(get_config().database).exclude(source="code").filter(pk=key).first()
    return UNLIMITED if row is None else LimitSpec(row.limit, parse_stored_rate(row.rate))


def _set_limit_if_changed(key: str, values: Mapping[str, Any], **actor_and_now: Any) -> bool:
    """Set a limit from the values of a form, and return whether that changed anything."""
    change: LimitChange = {"number": values["number"], "rate": values["rate"].strip() or None}
    if values["strict"] is not None:
        change["strict"] = values["strict"]
    return operations.set_limit(key, **change, **actor_and_now)


def _set_limit(
    target: LimitTarget, values: Mapping[str, Any], **actor_and_now: Any
) -> ActionMessage:
    key = _get_limit_key(target)
    if not _set_limit_if_changed(key, values, **actor_and_now):
        return nothing_changed_message(_("this limit is already set"))
    queue = parse_queue_key(key)
    if queue is None:
        return ActionMessage(_("Changed the limit of key %(key)s.") % {"key": key})
    return ActionMessage(_("Changed the limit of queue %(queue)s.") % {"queue": queue})


def _add_limit(_target: None, values: Mapping[str, Any], **actor_and_now: Any) -> ActionMessage:
    key = monitor.normalize_entered_limit_key(values["key"])
    if parse_queue_key(key) is not None:
        raise InvalidOption("key", key, _("set the limit of a queue on the Queues page"))
    if _read_operator_limit(key) != UNLIMITED:
        raise InvalidOption("key", key, _("this key already has a limit. Change it from the list"))
    if not _set_limit_if_changed(key, values, **actor_and_now):
        raise InvalidOption("number", None, _("enter a concurrency limit, a rate limit or both"))
    return ActionMessage(_("Set the limit of %(key)s.") % {"key": key}, key=key)


def _lift_limit_key_hold(
    target: monitor.LimitView, _values: Mapping[str, Any], **actor_and_now: Any
) -> ActionMessage:
    if not operations.lift_hold(target.key, **actor_and_now):
        return nothing_changed_message(_("this key is not on hold"))
    return ActionMessage(_("Lifted the hold on key %(key)s.") % {"key": target.key})


def _make_set_limit_action(name: str, permission: str) -> Action[Any]:
    return Action(
        name=name,
        permission=permission,
        label=gettext_lazy("Set limit"),
        effect=_SET_LIMIT_EFFECT,
        form=LimitForm,
        reason_required=True,
        run=_set_limit,
    )


_SET_LIMIT_EFFECT: Final = gettext_lazy(
    "The limit applies to new starts. Running jobs continue. Leave a field empty to use the value "
    "from BACKWAVE, your code or a pattern."
)
SET_LIMIT_ACTION: Final = _make_set_limit_action("set", "set_limit")
SET_QUEUE_LIMIT_ACTION: Final = _make_set_limit_action("limit", "change_queue_limit")
ADD_LIMIT_ACTION: Final[Action[None]] = Action(
    name="add",
    permission="set_limit",
    label=gettext_lazy("Add limit"),
    effect=_SET_LIMIT_EFFECT,
    form=KeyLimitForm,
    reason_required=True,
    run=_add_limit,
)
LIFT_HOLD_ACTION: Final[Action[monitor.LimitView]] = Action(
    name="lift",
    permission="set_limit",
    label=gettext_lazy("Lift hold"),
    effect=gettext_lazy(
        "Jobs with this key can start again, at full speed. The jobs that have met an outage "
        "become due now. All others keep their due times."
    ),
    applies_to=lambda target: target.is_held_or_reopening,
    reason_required=True,
    run=_lift_limit_key_hold,
)


def _describe_keepers_of_first_keys(
    limits: Sequence[monitor.LimitView], *, clock: datetime
) -> list[list[str]]:
    """Return the descriptions of each limit's keepers.

    That takes queries for each key, so only a few get them, and those without a free slot go first.
    """
    kept = sorted((view for view in limits if view.kept), key=lambda v: not v.are_all_slots_kept)
    notes = {
        view.key: [_("Search for this key to see which jobs keep its slots.")] for view in kept
    }
    for view in kept[:_MAX_KEYS_WITH_KEEPERS]:
        notes[view.key] = describe_keepers(view.key, clock=clock)
    return [notes.get(view.key, []) for view in limits]


class LimitAdmin(SinglePageListAdmin, ListOnlyAdmin, RowActionsAdmin):
    """The page that lists all limits, for both queues and keys."""

    row_actions = (SET_LIMIT_ACTION, LIFT_HOLD_ACTION)
    add_action = ADD_LIMIT_ACTION
    audit_target_kind = "limit_key"

    def get_list_context(self, request: HttpRequest, *, clock: datetime) -> dict[str, Any]:
        """Return the template context: all limits, or those that start with the search term."""
        prefix = request.GET.get("q", "").strip()
        limits = monitor.list_known_limits(prefix.removesuffix("*"), clock=clock)
        rows = [self._build_list_row(request, view) for view in limits]
        if has_perm(request, "view_job"):
            keepers = _describe_keepers_of_first_keys(limits, clock=clock)
            job_url = partial(self.url, "change", model="job")
            rows = [
                {**row, "keepers": [link_ids(text, job_url) for text in texts]}
                for row, texts in zip(rows, keepers, strict=True)
            ]
        return {
            "limits": rows,
            "beginning": prefix,
            "add_url": self.url("add") if self.has_add_permission(request) else "",
        }

    def get_target(
        self, request: HttpRequest, key: str, *, clock: datetime
    ) -> monitor.LimitView | None:
        """Return the limit of a limit key.

        Returns ``None`` for the key of a queue, because queues have their own action.
        """
        if parse_queue_key(key) is not None:
            return None
        return monitor.read_limit_views([key], clock=clock)[key]

    def describe_target(self, target: monitor.LimitView, *, clock: datetime) -> ConfirmationDetails:
        """Return the sources of the current limit, and how many jobs are running under it."""
        running = ngettext("%(count)d job running", "%(count)d jobs running", target.running)
        notes = monitor.describe_limits(target)
        if target.kept:
            text = ngettext("%(count)d job under way", "%(count)d jobs under way", target.kept)
            notes.append(text % {"count": target.kept})
        elif not is_pattern(target.key):  # Jobs run under the keys that it matches, one limit each.
            notes.append(running % {"count": target.running})
        return ConfirmationDetails(Limit(pk=target.key), notes)

    def _build_list_row(
        self, request: HttpRequest, view: monitor.LimitView
    ) -> Mapping[str, object]:
        queue = parse_queue_key(view.key)
        starts = [
            start_at for start_at in (view.next_start, view.hold and view.hold.until) if start_at
        ]
        if queue is None:
            buttons = self.get_action_buttons(request, view, Limit(pk=view.key))
        else:
            buttons = self._queue_buttons(request, queue)
        return {
            "view": view,
            "is_pattern": is_pattern(view.key),
            "name": view.key if queue is None else _("Queue %(queue)s") % {"queue": queue},
            "notes": [*monitor.describe_limits(view), *unknown_key_warnings(view)],
            "next_start": cells.relative_time_html(max(starts)) if starts else None,
            "buttons": buttons,
        }

    def _queue_buttons(self, request: HttpRequest, queue: str) -> list[Button]:
        """Return a "Set limit" button for a queue's row, if the user may change that limit."""
        if not (
            has_perm(request, "view_queue") and has_perm(request, SET_QUEUE_LIMIT_ACTION.permission)
        ):
            return []
        url = self.url(SET_QUEUE_LIMIT_ACTION.name, queue, model="queue")
        return [
            Button(SET_QUEUE_LIMIT_ACTION.label, url, queue, SET_QUEUE_LIMIT_ACTION.destructive)
        ]
