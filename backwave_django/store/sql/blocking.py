"""The rules that keep a job from starting, as SQL conditions. No other module repeats them.

Limits and windows have no condition, because the claim decides them in ``core``. For what operators
are told about all of these, see ``monitor.blockers``.
"""

from datetime import datetime
from typing import Final

from backwave_django.core.bounds import ALL_QUEUES
from backwave_django.store.sql.own_environment import IS_OWN

_NOW: Final = "%(now)s"


def is_pause_active(until: datetime | None, *, now: datetime) -> bool:
    """Return whether a pause that lasts ``until`` then, or until it is resumed, is in force."""
    return until is None or until > now


def _is_pause_active_sql(pause: str, now: str = _NOW) -> str:
    return f"({pause}.paused_until IS NULL OR {pause}.paused_until > {now})"


def may_any_job_start_sql(now: str = _NOW) -> str:
    """Return SQL that is false during ``backwave_pause --all``, and in a copy of the database."""
    return (
        f"NOT EXISTS (SELECT 1 FROM {{queue}} a WHERE a.name = '{ALL_QUEUES}'"  # noqa: S608 - constants
        f" AND a.paused AND {_is_pause_active_sql('a', now)})\n    AND {IS_OWN}"
    )


#: Whether jobs may start in the queue whose row, if it has one, is joined as ``q``.
MAY_QUEUE_START: Final = (
    f"(q.name IS NULL OR NOT (q.paused AND {_is_pause_active_sql('q')}))"
    f"\n    AND {may_any_job_start_sql()}"
)
#: Whether a job type is paused, or still has jobs that its last pause has postponed.
HAS_UNFINISHED_TYPE_PAUSE: Final = (
    "EXISTS (SELECT 1 FROM {type_pause} u WHERE u.is_finished = {false})"
)
#: Whether the parameter ``paused`` lists all job types that are paused.
KNOWS_ALL_PAUSED_TYPES: Final = (
    "NOT EXISTS (SELECT 1 FROM {type_pause} u WHERE u.is_finished = {false}"  # noqa: S608 - constants
    f"\n      AND {_is_pause_active_sql('u')} AND (u.name {{any:paused}}) IS NOT TRUE)"
)


def is_before_deadline_sql(job: str) -> str:
    """Return SQL that is true unless the deadline of the row ``job`` has passed."""
    return f"({job}.deadline IS NULL OR {job}.deadline > {_NOW})"


def is_claimable_sql(job: str) -> str:
    """Return SQL that is true if nothing about the due job ``job`` itself keeps a pump from it.

    The parameter ``others`` lists the types and versions that the pump leaves to other pumps, and
    ``paused`` the paused types. An empty list may be passed as NULL. Hence IS NOT TRUE, because NOT
    would then exclude every job.
    """
    return (
        f"{is_before_deadline_sql(job)}"
        f"\n      AND ({{type_and_version:{job}}} {{any:others}}) IS NOT TRUE"
        f"\n      AND ({job}.wire_name {{any:paused}}) IS NOT TRUE"
    )
