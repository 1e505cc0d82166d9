"""Whether the workers of a group may be absent, and how long work may wait for them."""

from collections.abc import Sequence
from datetime import timedelta

from backwave_django.conf import get_config
from backwave_django.monitor.health.stall_thresholds import (
    DEFAULT_STALL_THRESHOLD,
    get_queue_max_wait,
)
from backwave_django.monitor.pumps import PumpView
from backwave_django.monitor.remedies import find_group_for_queue


def may_group_be_absent(group: str) -> bool | None:
    """Return what ``WORKERS_MAY_BE_ABSENT`` says about a group, or ``None`` if it is not set."""
    setting = get_config().workers_may_be_absent
    return group in setting if isinstance(setting, tuple) else setting


def get_allowed_wait_for_worker(queue: str) -> timedelta:
    """Return how long a queue's due work may wait for a worker to start before that is an alert.

    Zero means that a worker should always be running. Callers still allow for the gap in a deploy.
    """
    config = get_config()
    if config.workers_may_be_absent is None:
        # The project has not said, so only a ``MAX_WAIT`` shows that it expects jobs to wait.
        return get_queue_max_wait(queue) or timedelta(0)
    groups = [group.name for group in config.groups.values() if queue in group.queues]
    if groups and all(map(may_group_be_absent, groups)):
        # Workers start on demand, so some wait is normal, even without a ``MAX_WAIT``.
        return get_queue_max_wait(queue) or DEFAULT_STALL_THRESHOLD
    return timedelta(0)


def find_last_group_of_queue(queue: str, pumps: Sequence[PumpView]) -> str | None:
    """Return the group that served a queue most recently, or else the first that should."""
    groups = (view.pump.group for view in pumps if queue in view.pump.queues)
    return next(groups, None) or find_group_for_queue(queue)
