"""The alerts about limit keys that jobs have put on hold.

``core.limits.holds`` explains outages, and how a key reopens after one.
"""

from collections.abc import Iterable, Iterator, Sequence
from datetime import datetime

from django.db.models import F, Q, QuerySet
from django.utils.translation import gettext as _

from backwave_django.conf import get_config
from backwave_django.core.limits.holds import OUTAGE_ALERT_AFTER
from backwave_django.jobs.records import Alert
from backwave_django.models.queue import Hold
from backwave_django.monitor.health.alert_rules import new_alert
from backwave_django.monitor.limits import (
    describe_limit_key_hold,
    is_in_outage_condition,
    is_recent_hold_condition,
)
from backwave_django.monitor.outages import LimitOutage, describe_outage, group_outages
from backwave_django.monitor.queues import QueueView


def select_recent_holds(clock: datetime) -> QuerySet[Hold]:
    """Return the keys that are on hold or reopening. These include all that have an outage."""
    return Hold.objects.using(get_config().database).filter(is_recent_hold_condition(clock))


def hold_alerts(queues: Iterable[QueueView], clock: datetime) -> Iterator[Alert]:
    """Yield an alert for each limit with a long outage, and one for other holds if jobs are due."""
    holds = select_recent_holds(clock)
    # The alert stays while the key reopens, or it would vanish whenever a job tries the vendor.
    is_long_outage = is_in_outage_condition(clock) & Q(
        outage_began_at__lte=clock - OUTAGE_ALERT_AFTER,
        outage_until__gt=F("outage_began_at") + OUTAGE_ALERT_AFTER,
    )
    in_outage = holds.filter(is_long_outage).order_by("outage_began_at", "key")
    for outage in group_outages(in_outage.values_list("key", "outage_began_at")):
        yield build_outage_alert(outage, clock=clock)
    if not any(view.counts.due for view in queues):
        return
    others = holds.filter(until__gt=clock).exclude(is_long_outage)
    if longest := list(others.order_by("-until")[:2]):
        text = describe_limit_key_hold(longest[0], clock=clock)
        if len(longest) > 1:
            text += " " + _("It is not the only key on hold.")
        remedy = _("The jobs with that key start automatically when the hold ends.")
        yield new_alert("held", text, remedy, ("limit", longest[0].key))


def build_outage_alert(outage: LimitOutage, *, clock: datetime) -> Alert:
    """Return the one alert for all keys of a declared limit."""
    remedy = _(
        "Check the service that these jobs call. After each hold, one job tries it again, and "
        "the others follow automatically once it is back."
    )
    text = describe_outage(outage, clock=clock)
    return new_alert("outage", text, remedy, ("limit", outage.limit))


def add_recent_outages(
    alerts: Iterable[Alert], outages: Sequence[LimitOutage], *, clock: datetime
) -> list[Alert]:
    """Return ``alerts`` for display, with one for each outage, even if it is too recent to report.

    These take the place of the alerts about the same outages and holds.
    """
    subjects = {("limit", name) for outage in outages for name in (outage.limit, outage.key)}
    others = [
        alert
        for alert in alerts
        if not (alert.code in {"outage", "held"} and alert.about in subjects)
    ]
    return [*others, *(build_outage_alert(outage, clock=clock) for outage in outages)]
