"""The admin's dashboard, and problems for it to show."""

from datetime import timedelta

from django.urls import reverse
from django.utils import timezone

from backwave_django.models import FailureGroup
from tests.admin.conftest import VIEW_PERMISSIONS
from tests.support.factories import (
    FailureGroupFactory,
    JobFactory,
    OutcomeFactory,
    PumpFactory,
)

PAGE = reverse("admin:app_list", args=["backwave"])
EVERYTHING = (*VIEW_PERMISSIONS, "view_schedule", "view_failuregroup")


def fail(wire_name, *, state="dead_lettered", **values):
    """A job whose last attempt failed just now."""
    now = timezone.now()
    ended = {"terminal_at": now} if state == "dead_lettered" else {"due_at": now + timedelta(1)}
    known = {"wire_name": wire_name, "fingerprint": "cause"}
    job = JobFactory.create(**known, state=state, run=1, spent=1, failed_at=now, **ended, **values)
    if not FailureGroup.objects.filter(**known).exists():
        FailureGroupFactory.create(**known, error_class="TimeoutError", first_at=now, last_at=now)
    OutcomeFactory.create(job=job, state=state, finished_at=now, message="hunter2")
    return job


def pump(**values):
    return PumpFactory.create(seen_at=timezone.now() + timedelta(minutes=1), **values)
