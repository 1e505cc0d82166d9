"""The retention that ``JOB_OPTIONS`` gives to Celery's tasks."""

from datetime import timedelta

import pytest
from django.utils import timezone

from backwave_django import operations
from backwave_django.jobs.declare.registry import registry
from backwave_django.models import Job
from tests.jobs.test_retention import LONG, migrate


def work(): ...


@pytest.mark.parametrize("key", ["celery:books:bill", "celery:books:*"])
def test_process_without_the_task_obeys_its_period(make_app, harness, settings, key):
    settings.BACKWAVE = {"JOB_OPTIONS": {key: {"retention": LONG}}}
    app = make_app()
    bill = app.task(name="books:bill", shared=False)(work).delay()
    app.task(name="views:count", shared=False)(work).delay()
    harness.run_until_idle()
    assert migrate() == ["Retention of celery:books:bill, SUCCEEDED: set to 3,650 days"]
    settings.BACKWAVE = {}
    registry._by_name = {}
    operations.purge(now=timezone.now() + timedelta(days=100))
    assert list(Job.objects.values_list("about", "state")) == [(bill.id, "succeeded")]


def test_revoked_task_gets_its_result_although_its_period_is_zero(make_app, harness, settings):
    settings.BACKWAVE = {"JOB_OPTIONS": {"celery:*": {"retention": {"CANCELLED": 0}}}}
    result = make_app().task(name="books:bill", shared=False)(work).delay()
    operations.cancel([Job.objects.get().pk], actor="ada")
    operations.purge(now=timezone.now() + timedelta(seconds=1))
    harness.run_until_idle()
    assert result.state == "REVOKED"
