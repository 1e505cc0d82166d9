"""The condition with which claims and schedules obey ``backwave_pause --all``."""

from backwave_django.core.bounds import ALL_QUEUES


def not_globally_paused_sql(now: str = "%(now)s") -> str:
    """Return SQL that is true unless all queues are paused.

    ``now`` is the SQL expression for the current time.
    """
    return (
        f"NOT EXISTS (SELECT 1 FROM {{queue}} a WHERE a.name = '{ALL_QUEUES}'"  # noqa: S608 - constants
        f" AND a.paused AND (a.paused_until IS NULL OR a.paused_until > {now}))"
    )
