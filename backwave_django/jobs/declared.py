"""What this process declares: limits of job types and queues, and windows of queues."""

from __future__ import annotations

from backwave_django.conf import get_config
from backwave_django.core.limits import Declared, Limits, queue_key
from backwave_django.jobs.registry import registry


def declared() -> Declared:
    """Return what holds where no operator chose anything, as far as this process knows."""
    config = get_config()
    of_queues = {queue_key(queue): cap for queue, cap in config.limits.items()}
    return Declared(
        Limits({**registry.limits(), **of_queues}), config.windows, registry.limits_by_job_type()
    )
