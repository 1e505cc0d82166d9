"""The time limits of a Celery task: those of its call, or else its own, or else the settings'.

Celery 5.7 copies the settings to each task, but earlier versions leave them to the worker's pool.
They are not copied here, because ``delay()`` would then refuse a task whose own hard limit is below
the soft limit of the settings.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, NamedTuple


class TimeLimits(NamedTuple):
    """A hard and a soft limit in seconds, in the order of Celery's header ``timelimit``."""

    hard: float | None
    soft: float | None


def get_time_limits(task: Any, of_call: Sequence[Any] | None = None) -> TimeLimits:
    """Return the limits of a task, or of one call of it. Each limit falls back separately."""
    hard, soft = of_call or (None, None)
    conf = task.app.conf
    soft = soft or task.soft_time_limit or conf.task_soft_time_limit
    return TimeLimits(
        hard=hard or task.time_limit or conf.task_time_limit or None,
        # A setting from the environment is a string. A job's timeout accepts that, but no timer.
        soft=(float(soft) if isinstance(soft, str) else soft) or None,
    )
