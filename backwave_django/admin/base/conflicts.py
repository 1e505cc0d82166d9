"""Finds out from the audit log whether somebody has acted since a form was shown."""

from datetime import datetime
from typing import Any, Final

from django.db.models import QuerySet
from django.http import HttpRequest
from django.utils.translation import gettext as _

from backwave_django import monitor
from backwave_django.admin.base.permissions import has_perm
from backwave_django.conf import get_config
from backwave_django.core.actions import ActionResult
from backwave_django.models import OperatorAction

#: An ID with more digits may not fit into its column.
_MAX_ID_DIGITS: Final = 18
_RESULTS_THAT_CHANGED: Final = [result for result in ActionResult if result.changed]


def parse_audit_log_id(text: str) -> int | None:
    """Return the ID of an audit log entry, or ``None`` if the text cannot be one."""
    return int(text) if text.isdecimal() and len(text) <= _MAX_ID_DIGITS else None


def filter_audit_log(**conditions: Any) -> QuerySet[OperatorAction]:
    """Return the audit log entries that meet the conditions, the newest first."""
    log = OperatorAction.objects.using(get_config().database)
    return log.filter(**conditions).order_by("-pk")


def filter_changes(*, target_kind: str, target: str) -> QuerySet[OperatorAction]:
    """Return the entries of the actions that have changed a target, the newest first."""
    return filter_audit_log(
        target_kind=target_kind, target=target, result__in=_RESULTS_THAT_CHANGED
    )


def newest_audit_log_id(**field_values: str) -> int:
    """Return the ID of the newest audit log entry with these field values.

    Returns 0 if there is no such entry.
    """
    return filter_audit_log(**field_values).values_list("pk", flat=True).first() or 0


def describe_conflict(request: HttpRequest, entry: OperatorAction, *, now: datetime) -> str:
    """Tell a user that an action came before theirs, and whose it was if they may know."""
    params = {
        "who": entry.actor_name if has_perm(request, "view_operatoraction") else _("Somebody"),
        "action": entry.action,
        "span": monitor.format_duration(abs(now - entry.at)),
    }
    return _("%(who)s got there first (%(action)s, %(span)s ago). You changed nothing.") % params
