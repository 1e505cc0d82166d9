"""What people may do to a limit: set how many jobs run together, and how many start in a period."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Final, TypeAlias

from django import forms
from django.utils.translation import gettext as _
from django.utils.translation import gettext_lazy

from backwave_django import monitor, operations
from backwave_django.admin.actions import Action, ActionForm, Told, unchanged
from backwave_django.conf import get_config
from backwave_django.core import bounds
from backwave_django.core.errors import InvalidOption
from backwave_django.core.limits import UNLIMITED, Cap, queue_of
from backwave_django.core.rates import Rate, stored_rate
from backwave_django.models import Limit

if TYPE_CHECKING:
    from collections.abc import Mapping

#: A limit, or a queue, which has one.
Limited: TypeAlias = monitor.LimitView | monitor.QueueView


class LimitForm(ActionForm):
    """How many jobs run together, how many start in a period, and why."""

    number = forms.IntegerField(
        label=gettext_lazy("Concurrency limit"),
        required=False,
        min_value=0,
        max_value=bounds.MAX_CAP,
        help_text=gettext_lazy("How many jobs run at the same time, on all pumps together."),
    )
    rate = forms.CharField(
        label=gettext_lazy("Rate limit"),
        required=False,
        max_length=bounds.MAX_RATE_CHARS,
        help_text=gettext_lazy(
            "How many jobs start in a period, retries included: 10/second, 100/minute, "
            "1/30 seconds."
        ),
    )

    def values_of(self, target: Limited | None) -> dict[str, Any]:
        """Return what operators chose: what the code and the settings declare stays with them."""
        if target is None:
            return {}
        number, rate = _chosen(_key_of(target))
        return {"number": number, "rate": rate or ""}


class KeyLimitForm(LimitForm):
    """The same, with the limit key or the pattern that it is for."""

    key = forms.CharField(
        label=gettext_lazy("Limit key"),
        max_length=bounds.MAX_LIMIT_KEY_CHARS,
        strip=False,
        help_text=gettext_lazy(
            "The key as in your code. End with * to match every key that starts this way: tenant:*"
        ),
    )
    field_order = ("key",)


def _key_of(target: Limited) -> str:
    return target.key if isinstance(target, monitor.LimitView) else target.limit.key


def _chosen(key: str) -> Cap:
    """Return what an operator chose for a key."""
    row = Limit.objects.using(get_config().database).exclude(source="code").filter(pk=key).first()
    return UNLIMITED if row is None else Cap(row.limit, stored_rate(row.rate))


def _change(key: str, values: Mapping[str, Any], **by: Any) -> bool:
    """Set a limit; return whether that changed anything."""
    text = values["rate"].strip()
    number, rate = values["number"], Rate.parse(text) if text else None
    if Cap(number, rate) == _chosen(key):
        return False
    operations.set_limit(key, number=number, rate=rate, **by)
    return True


def _set(target: Limited, values: Mapping[str, Any], **by: Any) -> Told:
    if not _change(_key_of(target), values, **by):
        return unchanged(_("this limit is already set"))
    key = _key_of(target)
    queue = queue_of(key)
    if queue is None:
        return Told(_("Changed the limit of key %(key)s.") % {"key": key})
    return Told(_("Changed the limit of queue %(queue)s.") % {"queue": queue})


def _add(_nothing: None, values: Mapping[str, Any], **by: Any) -> Told:
    key = monitor.read_limit_key(values["key"])
    if queue_of(key) is not None:
        raise InvalidOption("key", key, _("set the limit of a queue on the page of all queues"))
    if _chosen(key) != UNLIMITED:
        raise InvalidOption("key", key, _("this key has a limit. Change it from the list"))
    if not _change(key, values, **by):
        raise InvalidOption("number", None, _("enter a concurrency limit, a rate limit or both"))
    return Told(_("Set the limit of %(key)s.") % {"key": key}, key=key)


def _setting(name: str, permission: str) -> Action[Any]:
    return Action(
        name=name,
        permission=permission,
        label=gettext_lazy("Set limit"),
        effect=_EFFECT,
        form=LimitForm,
        reason_required=True,
        run=_set,
    )


_EFFECT: Final = gettext_lazy(
    "The limit applies to new starts. Running jobs continue. An empty field means: as set in "
    "BACKWAVE, in code or by a pattern."
)
SET: Final = _setting("set", "set_limit")
SET_FOR_QUEUE: Final = _setting("limit", "change_queue_limit")
ADD: Final[Action[None]] = Action(
    name="add",
    permission="set_limit",
    label=gettext_lazy("Add limit"),
    effect=_EFFECT,
    form=KeyLimitForm,
    reason_required=True,
    run=_add,
)
