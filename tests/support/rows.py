"""A table of visits, and helpers that declare schedules over it."""

from collections.abc import Iterator
from datetime import UTC, datetime, timedelta
from typing import Any

import pytest
from django.apps.registry import Apps
from django.db import connection, models

import backwave_django as backwave
from backwave_django.jobs.declare.registry import registry
from backwave_django.jobs.schedules import schedules
from backwave_django.models import Job, Schedule
from backwave_django.models.ledger import Ledger
from backwave_django.store import default_store
from backwave_django.store.declared_schedules import sync_schedules

#: A Monday.
START = datetime(2027, 3, 1, tzinfo=UTC)
MINUTE, HOUR, DAY = timedelta(minutes=1), timedelta(hours=1), timedelta(days=1)


class Visit(models.Model):
    starts_at = models.DateTimeField(null=True, db_index=True)
    day = models.DateField(null=True)
    zone = models.CharField(max_length=40, default="")
    step = models.IntegerField(default=1)
    is_active = models.BooleanField(default=True)
    changed_at = models.DateTimeField(auto_now=True)

    class Meta:
        apps = Apps()  # Neither migrations nor the admin see this model.
        app_label = "rows"

    def __str__(self) -> str:
        return f"visit {self.pk}"


def active() -> models.QuerySet[Visit]:
    return Visit.objects.filter(is_active=True)


@pytest.fixture(scope="module")
def visit_table(django_db_setup: None, django_db_blocker: Any) -> Iterator[None]:
    with django_db_blocker.unblock(), connection.schema_editor() as editor:
        editor.create_model(Visit)
    yield
    with django_db_blocker.unblock(), connection.schema_editor() as editor:
        editor.delete_model(Visit)


@pytest.fixture
def own_schedules(visit_table: None, db: None, monkeypatch: pytest.MonkeyPatch) -> None:
    """Give a test no visits, and let it declare schedules and job types of its own."""
    monkeypatch.setattr(schedules, "_declared", [])
    monkeypatch.setattr(registry, "_by_name", dict(registry._by_name))
    Visit.objects.all().delete()


def deploy(job: Any, cron: str | None = None, *, name: str = "visits", **options: Any) -> None:
    """Replace the declared schedules with this one, and store it."""
    schedules._declared.clear()
    backwave.add_schedule(name, cron, job=job, **{"each": active, **options})
    store_schedules()


def store_schedules() -> None:
    store = default_store()
    sync_schedules(store, now=store.clock())


def count_missed(name: str = "visits") -> int:
    return Schedule.objects.get(name=name).skipped


def read_ledger(name: str = "visits") -> Ledger:
    return Ledger.objects.get(name=name)


def list_cancel_reasons() -> list[str | None]:
    jobs = Job.objects.filter(state="cancelled").order_by("pk")
    return [job.tags.get("backwave.cancelled") for job in jobs]
