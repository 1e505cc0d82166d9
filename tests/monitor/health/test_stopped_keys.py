"""Jobs under a full limit, a limit of 0 or a hold hide no others from the health check."""

from datetime import timedelta

import pytest
from django.utils import timezone

from backwave_django import operations, views
from backwave_django.models import Job
from backwave_django.models.queue import Bucket, Hold
from backwave_django.monitor.stats.counts import COUNT_LIMIT
from tests.support import factories as f

pytestmark = pytest.mark.django_db


def add_jobs(keys, *, minutes):
    at = timezone.now() - timedelta(minutes=minutes)
    Job.objects.bulk_create(
        f.JobFactory.build(limit_key=key, due_at=at, created_at=at) for key in keys
    )


@pytest.mark.parametrize(
    ("keys", "minutes"),
    [
        pytest.param([f"off:{n}" for n in range(200)], 50, id="many-keys"),
        pytest.param([f"held:{n}" for n in range(200)], 50, id="many-holds"),
        pytest.param(
            ["off:1"] * (COUNT_LIMIT + 2), 1, id="many-recent-jobs", marks=pytest.mark.long
        ),
    ],
)
def test_stopped_jobs_neither_cause_nor_hide_a_backlog(settings, rf, keys, minutes):
    settings.BACKWAVE = {"MAX_WAIT": {"default": 300}}
    now, day = timezone.now(), timedelta(days=1)
    operations.set_limit("off:*", number=0, actor="maria", now=now - day)
    Hold.objects.bulk_create(
        Hold(key=key, until=now + day, job_id=f.uuid7(1)) for key in keys if "held" in key
    )
    add_jobs(keys, minutes=minutes)
    f.PumpFactory.create(started_at=now - day, seen_at=timezone.now())
    assert views.health(rf.get("/")).status_code == 200
    add_jobs([f"on:{n}" for n in range(49)], minutes=20)
    assert views.health(rf.get("/")).status_code == 503


@pytest.mark.parametrize(
    "keys",
    [
        pytest.param([f"busy:{n}" for n in range(200)], id="200-keys"),
        pytest.param([f"busy:{n}" for n in range(501)], id="501-keys"),
        pytest.param(["busy:0", *["busy:1"] * COUNT_LIMIT], id="many-jobs", marks=pytest.mark.long),
    ],
)
def test_busy_keys_neither_cause_nor_hide_a_backlog(settings, rf, keys):
    settings.BACKWAVE = {"MAX_WAIT": {"default": 300}}
    now, day = timezone.now(), timedelta(days=1)
    operations.set_limit("busy:*", rate="1/day", actor="maria", now=now - day)
    Bucket.objects.bulk_create(Bucket(key=key, full_at=now + day) for key in set(keys))
    add_jobs(keys, minutes=50)
    f.PumpFactory.create(started_at=now - day, seen_at=timezone.now())
    assert views.health(rf.get("/")).status_code == 200
    add_jobs(["on:1"], minutes=20)
    assert views.health(rf.get("/")).status_code == 503
