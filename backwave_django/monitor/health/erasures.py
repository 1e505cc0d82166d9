"""The alert about erasures that cannot finish.

Workers *erase* an owner by deleting its work. An obstacle, such as an unfinished job or a foreign
key of the project, can hold that up until an operator steps in.
"""

from collections.abc import Iterator
from datetime import datetime

from django.utils.translation import gettext as _

from backwave_django.conf import get_config
from backwave_django.core.lifecycle.owners import ALERT_IF_HELD_UP_FOR
from backwave_django.jobs.records import Alert
from backwave_django.models.owner import ClosedOwner
from backwave_django.monitor.formats import format_instant
from backwave_django.monitor.health.alert_rules import MAX_SHOWN_PER_CODE, new_alert
from backwave_django.monitor.owners import describe_obstacle


def erasure_alerts(clock: datetime) -> Iterator[Alert]:
    """Yield an alert for each of the owners whose erasure has been held up the longest."""
    held_up = ClosedOwner.objects.using(get_config().database).filter(
        held_up_since__lte=clock - ALERT_IF_HELD_UP_FOR, obstacle__isnull=False
    )
    for row in held_up.order_by("held_up_since")[:MAX_SHOWN_PER_CODE]:
        assert row.held_up_since is not None
        text = _("The erasure of %(owner)s cannot finish. It was first held up %(at)s.")
        text %= {"owner": row.name, "at": format_instant(row.held_up_since, now=clock)}
        yield new_alert("erasure", text, describe_obstacle(row), ("owner", row.name))
