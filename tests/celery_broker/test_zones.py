"""An entry of ``beat_schedule`` runs when the installed version of Celery's beat would run it."""

from datetime import UTC, datetime, timedelta
from zoneinfo import ZoneInfo

import pytest
from celery.schedules import crontab

from backwave_django.jobs.declare.registry import registry
from backwave_django.models import Job
from backwave_django.store import default_store
from backwave_django.store.declared_schedules import sync_schedules
from backwave_django.testing import Harness

pytestmark = pytest.mark.slow

SUNDAY = datetime(2026, 11, 1, 12, tzinfo=UTC)


def test_a_nowfun_gives_a_crontab_the_zone_that_it_has_in_celery(app, db, monkeypatch):
    tokyo, now = ZoneInfo("Asia/Tokyo"), SUNDAY
    rule = crontab(0, 6, "mon", nowfun=lambda: now.astimezone(tokyo), app=app)
    entry = {"task": "mill.note", "schedule": rule, "args": ["morning"]}
    monkeypatch.setitem(app.conf.beat_schedule, "monday", entry)
    with Harness(now=SUNDAY) as harness:
        registry.load()
        sync_schedules(default_store(), now=harness.now)
        harness.advance(hours=18)
    due_at = Job.objects.get(wire_name="celery:mill.note").due_at
    assert due_at == SUNDAY + timedelta(hours=17)
    answers = []
    for seconds in (-1, 1):
        now = due_at + timedelta(seconds=seconds)
        answers.append(rule.is_due(SUNDAY.astimezone(tokyo)).is_due)
    assert answers == [False, True]
