"""The alerts about pumps that are too old for a feature that is in use."""

from collections.abc import Iterator, Sequence

from django.utils.translation import gettext as _
from django.utils.translation import ngettext

from backwave_django.core.protocol import PumpProtocol
from backwave_django.jobs.records import Alert
from backwave_django.models import Pump
from backwave_django.monitor import remedies
from backwave_django.monitor.health.alert_rules import new_alert
from backwave_django.monitor.limits import find_key_with_strict_rate
from backwave_django.monitor.pumps import (
    PumpView,
    find_pumps_older_than,
)
from backwave_django.monitor.schedules import find_schedule_with_dates


def outdated_pump_alerts(pumps: Sequence[PumpView]) -> Iterator[Alert]:
    """Yield an alert if a limit has a strict rate that a running pump cannot enforce."""
    old_pumps = find_pumps_older_than(PumpProtocol.V1_1, pumps)
    if old_pumps and (key := find_key_with_strict_rate()):
        text = ngettext(
            "Pump %(pump)s is too old to enforce strict rates, such as that of %(key)s. "
            "It may exceed them, or start none of their jobs.",
            "%(count)d pumps are too old to enforce strict rates, such as that of %(key)s. "
            "They may exceed them, or start none of their jobs. One of them is %(pump)s.",
            len(old_pumps),
        )
        yield new_alert("outdated", *_describe_old_pumps(text, old_pumps, key=key))


def ignored_dates_alerts(pumps: Sequence[PumpView]) -> Iterator[Alert]:
    """Yield an alert if a schedule has a start or an end that a running pump ignores."""
    old_pumps = find_pumps_older_than(PumpProtocol.V1_2, pumps)
    if not old_pumps or (schedule := find_schedule_with_dates()) is None:
        return
    text = ngettext(
        "Pump %(pump)s is too old to obey the start and end of schedules, such as %(schedule)s. "
        "It may run them at other times, or skip runs.",
        "%(count)d pumps are too old to obey the start and end of schedules, such as %(schedule)s. "
        "They may run them at other times, or skip runs. One of them is %(pump)s.",
        len(old_pumps),
    )
    yield new_alert("dates_ignored", *_describe_old_pumps(text, old_pumps, schedule=schedule))


def _describe_old_pumps(
    text: str, old_pumps: Sequence[Pump], **params: object
) -> tuple[str, str, tuple[str, str]]:
    """Return the text, the remedy and the subject of an alert that names one of ``old_pumps``."""
    # The heartbeats must not decide which pump is named, or the alert would be sent again.
    pump = min(old_pumps, key=lambda old_pump: old_pump.pk)
    text %= {"pump": pump, "count": len(old_pumps), **params}
    remedy = _("Stop the old pumps, and start them with the current version: %(command)s")
    remedy %= {"command": remedies.start_pumps_command(pump.group)}
    return text, remedy, ("pump", str(pump.pk))
