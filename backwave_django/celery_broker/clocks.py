"""Puts the real times in Celery's messages on the virtual clock of a test ``Harness``."""

from datetime import datetime, timedelta

from django.utils import timezone

from backwave_django.celery_broker.connections import is_test_harness_active
from backwave_django.jobs import ports


def virtual_clock_offset() -> timedelta:
    """Return what to add to a time from Celery. Without a harness, that is nothing."""
    if not is_test_harness_active():
        return timedelta(0)
    return ports.get_ports().now() - timezone.now()


def time_until(due_at: datetime) -> timedelta:
    """Return the time until a job is due, by the virtual clock if there is one."""
    now = ports.get_ports().now() if is_test_harness_active() else timezone.now()
    return due_at - now
