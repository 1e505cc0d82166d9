"""Celery's tasks have owners, as jobs do."""

import pytest
from celery import chord

import backwave_django as backwave
from backwave_django import operations
from backwave_django.models import Job
from backwave_django.testing import Harness
from tests.support.celery.mill import work
from tests.support.tables import find_columns_with

MARKER = "zq7marker"


@pytest.fixture
def harness(app, db):
    with Harness(raises=False) as harness:
        yield harness


def test_tasks_of_a_canvas_inherit_and_leave_nothing_after_an_erasure(harness):
    other = work.echo.delay("kept")
    with backwave.owned_by("acme"):
        result = (work.echo.s(MARKER) | work.add.s("!")).delay()
        chord([work.echo.s(MARKER), work.echo.s(MARKER)], work.echo.s()).delay()
        chord([work.echo.s(MARKER), work.add.s(MARKER, 1)], work.echo.s()).delay()
    harness.run_until_idle()
    assert result.get() == f"{MARKER}!"
    assert Job.objects.exclude(owner="acme").count() == 1
    assert {"backwave_celeryvalue.value", "backwave_celerypart.value"} <= find_columns_with(MARKER)

    operations.erase_owner("acme", actor="ada")
    harness.run_until_idle()
    assert (operations.owner_status("acme"), find_columns_with(MARKER)) == ("erased", set())
    assert other.get() == "kept"


def test_task_of_a_closed_owner_is_revoked(harness):
    with backwave.owned_by("acme"):
        result = work.note.delay("never")
    operations.close_owner("acme", actor="ada")
    harness.run_until_idle()
    assert (work.NOTES, result.state) == ([], "REVOKED")

    operations.erase_owner("acme", actor="ada")
    harness.run_until_idle()
    assert find_columns_with(result.id) == set()
