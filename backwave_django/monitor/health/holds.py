"""The alerts about limit keys that jobs have put on hold."""

from collections import defaultdict
from collections.abc import Iterable, Iterator
from datetime import datetime
from typing import Any

from django.db.models import F, Q
from django.utils.translation import gettext as _
from django.utils.translation import ngettext

from backwave_django.conf import get_config
from backwave_django.core.limits.holds import OUTAGE_ALERT_AFTER, SLOW_START
from backwave_django.jobs.declare.registry import declared_limits
from backwave_django.jobs.records import Alert
from backwave_django.models.queue import Hold
from backwave_django.monitor.formats import format_instant
from backwave_django.monitor.health.alert_rules import new_alert
from backwave_django.monitor.limits import describe_limit_key_hold, is_in_outage_condition
from backwave_django.monitor.queues import QueueView


def hold_alerts(queues: Iterable[QueueView], clock: datetime) -> Iterator[Alert]:
    """Yield an alert for each limit with a long outage, and one for other holds if jobs are due."""
    holds = Hold.objects.using(get_config().database).filter(until__gt=clock - SLOW_START)
    if not holds.exists():  # As is usual, so each health check saves a query.
        return
    # The alert stays while the key reopens, or it would vanish whenever a job tries the vendor.
    is_long_outage = is_in_outage_condition(clock) & Q(
        outage_began_at__lte=clock - OUTAGE_ALERT_AFTER,
        outage_until__gt=F("outage_began_at") + OUTAGE_ALERT_AFTER,
    )
    in_outage = holds.filter(is_long_outage).order_by("outage_began_at", "key")
    yield from _outage_alerts(in_outage.values_list("key", "outage_began_at"), clock)
    if not any(view.counts.due for view in queues):
        return
    others = holds.filter(until__gt=clock).exclude(is_long_outage)
    if longest := list(others.order_by("-until")[:2]):
        text = describe_limit_key_hold(longest[0], clock=clock)
        if len(longest) > 1:
            text += " " + _("It is not the only key on hold.")
        remedy = _("The jobs with that key start automatically when the hold ends.")
        yield new_alert("held", text, remedy, ("limit", longest[0].key))


def _outage_alerts(outages: Iterable[tuple[str, Any]], clock: datetime) -> Iterator[Alert]:
    """Yield one alert for all keys of a declared limit. ``outages`` has the oldest first."""
    declared = declared_limits().limits
    by_limit = defaultdict(list)
    for key, began_at in outages:
        limit = next(declared.iter_matching_keys(key), key)
        by_limit[limit].append((key, began_at))
    for limit, members in by_limit.items():
        (key, began_at), *others = members
        text = _("Jobs with the limit key %(key)s report an outage. It began %(at)s.")
        text %= {"key": key, "at": format_instant(began_at, now=clock)}
        if others:
            more = ngettext(
                "%(count)d more key of %(pattern)s has an outage.",
                "%(count)d more keys of %(pattern)s have an outage.",
                len(others),
            )
            text += " " + more % {"count": len(others), "pattern": limit}
        remedy = _(
            "Check the service that these jobs call. After each hold, one job tries it again, and "
            "the others follow automatically once it is back."
        )
        yield new_alert("outage", text, remedy, ("limit", limit))
