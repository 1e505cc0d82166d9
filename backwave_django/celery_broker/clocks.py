"""Puts the real times in Celery's messages on the virtual clock of a test ``Harness``."""

from datetime import datetime, timedelta

from django.utils import timezone

from backwave_django.celery_broker.connections import is_test_harness_active
from backwave_django.jobs import ports


def shift_to_virtual_clock(real_times: list[datetime | None]) -> list[datetime | None]:
    """Shift times from Celery to the virtual clock, if there is one, all by the same amount."""
    if not is_test_harness_active():
        return real_times
    virtual_now, real_now = ports.get_ports().now(), timezone.now()
    return [None if each is None else virtual_now + (each - real_now) for each in real_times]


def time_until(due_at: datetime) -> timedelta:
    """Return the time until a job is due, by the virtual clock if there is one."""
    now = ports.get_ports().now() if is_test_harness_active() else timezone.now()
    return due_at - now
