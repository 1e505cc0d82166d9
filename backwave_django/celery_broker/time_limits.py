"""The time limits of a Celery task: those of its call, or else its own, or else the settings'."""

from collections.abc import Sequence
from typing import Any, NamedTuple

from backwave_django.core.durations import MAX_DURATION


class TimeLimits(NamedTuple):
    """A hard and a soft limit in seconds, in the order of Celery's header ``timelimit``."""

    hard: float | None
    soft: float | None


def get_time_limits(task: Any, of_call: Sequence[Any] | None = None) -> TimeLimits:
    """Return the limits of a task, or of one call of it. Each limit falls back separately."""
    hard, soft = of_call or (None, None)
    conf = task.app.conf
    return TimeLimits(
        hard=hard or task.time_limit or _to_seconds(conf.task_time_limit),
        soft=_to_seconds(soft or task.soft_time_limit or conf.task_soft_time_limit),
    )


def _to_seconds(value: Any) -> float | None:
    """Return a limit in seconds, or ``None`` if it is zero or too large to be meant as one."""
    seconds = float(value or 0) if isinstance(value, str) else value  # as from the environment
    return seconds if seconds and seconds <= MAX_DURATION.total_seconds() else None
