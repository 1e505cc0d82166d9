"""The order, severity and audience of each alert code, in one table."""

from enum import Enum, auto
from typing import Final, NamedTuple

from backwave_django.jobs.ports import Alert


class Severity(Enum):
    """How an alert affects the health check and its colour in the admin."""

    #: Work is not being done. The health check fails, unless the alert is mild.
    FAILS = auto()
    #: Jobs have ended badly. The admin shows that in red, but the health check passes.
    HARMS = auto()
    WARNS = auto()


class Finding(NamedTuple):
    """The rules for all alerts with one code: their severity, audience and reporting."""

    severity: Severity
    #: The models that a user must be allowed to view, because the alert names their rows.
    audience: tuple[str, ...] = ("job", "queue", "pump", "schedule", "limit")
    #: Whether ``ALERTS`` reports it although the health check passes.
    is_reported: bool = False
    #: Whether a read-only database can cause this alert. Then ``read_only`` replaces it.
    hides_read_only: bool = False


_FAILS, _HARMS, _WARNS = Severity
#: Severe alerts come first, and the others follow. Both have the order of this table.
FINDINGS: Final = {
    "read_only": Finding(_FAILS, ()),
    "writers": Finding(_FAILS, ("pump",)),
    "gone": Finding(_FAILS, ("pump",), is_reported=True, hides_read_only=True),
    "failing": Finding(_HARMS, ("job",), is_reported=True),
    "quarantined": Finding(_HARMS, ("job",), is_reported=True),
    "retrying": Finding(_WARNS, ("job",)),
    "dying": Finding(_FAILS, ("pump", "job")),
    "unserved": Finding(_FAILS, ("queue",), hides_read_only=True),
    "paused_all": Finding(_WARNS, ("queue",)),
    "paused": Finding(_WARNS, ("queue",)),
    "paused_type": Finding(_WARNS, ("jobtype",)),
    "starved": Finding(_FAILS, ("queue", "job")),
    "unclaimed": Finding(_FAILS, ("queue",)),
    "backlog": Finding(_FAILS, ("queue", "job")),
    "hung": Finding(_FAILS, ("queue", "job")),
    "skipped": Finding(_FAILS, ("schedule", "job")),
    "unroutable": Finding(_FAILS, ("queue", "job")),
    "unreadable": Finding(_FAILS, ("queue", "limit")),
    "halted": Finding(_FAILS, ("pump",), is_reported=True),
    "degraded": Finding(_FAILS, ("pump",)),
    "maintenance": Finding(_WARNS, ("pump",), is_reported=True, hides_read_only=True),
    "outdated": Finding(_WARNS, ("pump", "limit"), is_reported=True),
    "late": Finding(_WARNS, ("pump",), hides_read_only=True),
    "lapsed": Finding(_WARNS, (), hides_read_only=True),
    "schedule": Finding(_FAILS, ("schedule",)),
    "overdue": Finding(_FAILS, ("schedule",), hides_read_only=True),
    "missed": Finding(_WARNS, ("schedule",), is_reported=True),
    # The admin never shows the following ones. They are from ``ALERTS`` and the doctor.
    "database": Finding(_FAILS),
    "migration": Finding(_FAILS),
    "environment": Finding(_FAILS),
    "clock": Finding(_WARNS),
    "snapshot": Finding(_WARNS),
    "standby": Finding(_WARNS),
    # Pumps of another release or project may know these jobs.
    "stranded": Finding(_WARNS),
    "leaseless": Finding(_WARNS),
    "orphan_lease": Finding(_WARNS),
    "dead_edge": Finding(_WARNS),
    "purge": Finding(_WARNS),
}


def new_alert(
    code: str, text: str, remedy: str, about: tuple[str, str] | None = None, *, mild: bool = False
) -> Alert:
    """Return an alert with the severity that its code has.

    A ``mild`` alert never fails the health check.
    """
    return Alert(code, text, remedy, FINDINGS[code].severity is Severity.FAILS and not mild, about)


def rank(alert: Alert) -> tuple[bool, int]:
    """Return the key that sorts alerts by importance."""
    return not alert.severe, list(FINDINGS).index(alert.code)
