"""The times in Celery's messages keep their instant in an hour that the clocks repeat."""

from datetime import UTC, datetime

import pytest

from backwave_django.models import Job
from tests.celery_broker.test_effects import declare, note


@pytest.mark.django_db
def test_naive_time_keeps_its_instant_when_summer_time_ends(make_app):
    app = make_app()
    app.conf.timezone = "Europe/Berlin"
    # Celery reads a naive time as UTC. In Berlin, this is the second 02:30 of that night.
    instant = datetime(2040, 10, 28, 1, 30, tzinfo=UTC)
    declare(app, note).apply_async(eta=instant.replace(tzinfo=None))
    assert Job.objects.get().due_at == instant
