"""The order, severity and audience of each alert code, in one table.

An alert is *severe* if it fails the health check, and *mild* otherwise. Its ``about`` names its
subject as a kind and a key, such as ``("queue", "mail")``. For the kind ``jobs``, the key is a
query string with the filters that select those jobs.
"""

from collections import Counter
from collections.abc import Iterator, Sequence
from enum import Enum, auto
from typing import Final, NamedTuple
from urllib.parse import parse_qsl

from django.utils.translation import gettext as _
from django.utils.translation import ngettext

from backwave_django.jobs.records import Alert

#: A display that shortens the list of alerts shows this many with each code.
MAX_SHOWN_PER_CODE: Final = 10


class Severity(Enum):
    """How an alert affects the health check and its colour in the admin."""

    #: Work is not being done. The health check fails, unless the alert is mild.
    CRITICAL = auto()
    #: Jobs have ended badly. The admin shows that in red, but the health check passes.
    ERROR = auto()
    WARNING = auto()


class AlertRule(NamedTuple):
    """The rules for all alerts with one code: their severity, audience and reporting."""

    severity: Severity
    #: The models that a user must be allowed to view, because the alert names their rows.
    audience: tuple[str, ...] = ("job", "queue", "pump", "schedule", "limit")
    #: Whether ``ALERTS`` reports it although the health check passes.
    is_reported: bool = False
    #: Whether a read-only database can cause this alert. Then ``read_only`` replaces it.
    is_read_only_symptom: bool = False


_CRITICAL, _ERROR, _WARNING = Severity
#: Severe alerts come first, and the others follow. Both have the order of this table.
ALERT_RULES: Final = {
    "environment": AlertRule(_CRITICAL, ()),
    "read_only": AlertRule(_CRITICAL, ()),
    "writers": AlertRule(_CRITICAL, ("pump",)),
    "early_purge": AlertRule(_CRITICAL, ("pump", "job")),
    "gone": AlertRule(_CRITICAL, ("pump",), is_reported=True, is_read_only_symptom=True),
    "stopped": AlertRule(_CRITICAL, ("pump",)),
    "no_success": AlertRule(_ERROR, ("job",), is_reported=True),
    "failing": AlertRule(_ERROR, ("job",), is_reported=True),
    "quarantined": AlertRule(_ERROR, ("job",), is_reported=True),
    "outage": AlertRule(_WARNING, ("limit",), is_reported=True),
    "erasure": AlertRule(_WARNING, ("job",), is_reported=True),
    "lost_dependent": AlertRule(_WARNING, ("job",), is_reported=True),
    "undelivered": AlertRule(_WARNING, ()),
    "retrying": AlertRule(_WARNING, ("job",)),
    "dying": AlertRule(_CRITICAL, ("pump", "job")),
    "unserved": AlertRule(_CRITICAL, ("queue",), is_read_only_symptom=True),
    "paused_all": AlertRule(_WARNING, ("queue",)),
    "paused": AlertRule(_WARNING, ("queue",)),
    "paused_type": AlertRule(_WARNING, ("jobtype",)),
    "held": AlertRule(_WARNING, ("limit", "job")),
    "stuck": AlertRule(_CRITICAL, ("queue", "limit")),
    "starved": AlertRule(_CRITICAL, ("queue", "job")),
    "unclaimed": AlertRule(_CRITICAL, ("queue",)),
    "backlog": AlertRule(_CRITICAL, ("queue", "job")),
    "hung": AlertRule(_CRITICAL, ("queue", "job")),
    "skipped": AlertRule(_CRITICAL, ("schedule", "job")),
    "unroutable": AlertRule(_CRITICAL, ("queue", "job")),
    "unreadable": AlertRule(_CRITICAL, ("queue", "limit")),
    "halted": AlertRule(_CRITICAL, ("pump",), is_reported=True),
    "degraded": AlertRule(_CRITICAL, ("pump",)),
    "maintenance": AlertRule(_WARNING, ("pump",), is_reported=True, is_read_only_symptom=True),
    "late": AlertRule(_WARNING, ("pump",), is_read_only_symptom=True),
    "lapsed": AlertRule(_WARNING, (), is_read_only_symptom=True),
    "schedule": AlertRule(_CRITICAL, ("schedule",)),
    "overdue": AlertRule(_CRITICAL, ("schedule",), is_read_only_symptom=True),
    "missed": AlertRule(_WARNING, ("schedule",), is_reported=True),
    # The dashboard never shows the following ones. They are from ``ALERTS`` and the doctor.
    "database": AlertRule(_CRITICAL),
    "migration": AlertRule(_CRITICAL),
    "clock": AlertRule(_WARNING),
    "snapshot": AlertRule(_WARNING),
    "standby": AlertRule(_WARNING),
    "killed": AlertRule(_WARNING),
    "unsynced": AlertRule(_WARNING),
    # Pumps of another release or project may know these jobs.
    "stranded": AlertRule(_WARNING),
    "leaseless": AlertRule(_WARNING),
    "orphan_lease": AlertRule(_WARNING),
    "dead_edge": AlertRule(_WARNING),
    "purge": AlertRule(_WARNING),
}


def new_alert(
    code: str, text: str, remedy: str, about: tuple[str, str] | None = None, *, mild: bool = False
) -> Alert:
    """Return an alert with the severity that its code has.

    A ``mild`` alert never fails the health check.
    """
    return Alert(
        code, text, remedy, ALERT_RULES[code].severity is Severity.CRITICAL and not mild, about
    )


def alert_sort_key(alert: Alert) -> tuple[bool, int]:
    """Return the key that sorts alerts by importance."""
    return not alert.severe, list(ALERT_RULES).index(alert.code)


def shorten_alerts(alerts: Sequence[Alert]) -> Iterator[Alert]:
    """Yield the first few alerts with each code for display, and one that counts the others."""
    totals = Counter(alert.code for alert in alerts)
    shown: Counter[str] = Counter()
    for alert in sorted(alerts, key=alert_sort_key):
        shown[alert.code] += 1
        if shown[alert.code] <= MAX_SHOWN_PER_CODE:
            yield alert
        elif shown[alert.code] == MAX_SHOWN_PER_CODE + 1:
            count = totals[alert.code] - MAX_SHOWN_PER_CODE
            text = ngettext(
                "There is %(count)d more problem of this kind.",
                "There are %(count)d more problems of this kind.",
                count,
            )
            remedy = _("To list all problems, run: python manage.py backwave_doctor")
            yield alert._replace(text=text % {"count": count}, remedy=remedy, about=None)


def get_alert_failure(alert: Alert) -> tuple[str, str]:
    """Return the job name and fingerprint of the failure that an alert is about, if any."""
    kind, query = alert.about or ("", "")
    conditions = dict(parse_qsl(query)) if kind == "jobs" else {}
    # The value of this filter has the form TYPE:FINGERPRINT.
    if failure := conditions.get("stopped_by"):
        wire_name, _colon, fingerprint = failure.rpartition(":")
        return wire_name, fingerprint
    return conditions.get("type", ""), conditions.get("fingerprint", "")
