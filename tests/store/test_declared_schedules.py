"""Schedules that code declares take effect with ``migrate``."""

import shlex
from datetime import timedelta
from io import StringIO

import pytest
from django.core.management import call_command
from django.test import override_settings

import backwave_django as backwave
from backwave_django.core.errors import InvalidDeclaration
from backwave_django.jobs.schedules import schedules
from backwave_django.models import Job, Schedule
from backwave_django.store import default_store
from backwave_django.store.declared_schedules import sync_schedules
from tests.support.builders import T0
from tests.support.factories import JobFactory, ScheduleFactory

pytestmark = pytest.mark.django_db

HOUR = timedelta(hours=1)


@backwave.job("tests.sync.work")
def work(number: int = 0) -> None:
    """A body that never runs here."""


@pytest.fixture(autouse=True)
def _fresh(monkeypatch):
    monkeypatch.setattr(schedules, "_declared", [])


def declare(*names, every=HOUR):
    schedules._declared.clear()
    for name in names:
        backwave.add_schedule(name, every=every, job=work)


def migrate(*arguments):
    """Run migrate; return what it says about schedules."""
    out = StringIO()
    call_command("migrate", *arguments, stdout=out)
    lines = (line.strip() for line in out.getvalue().splitlines())
    return [line for line in lines if line.startswith("Schedule ")]


def test_migrate_creates_updates_and_retires():
    declare("a", "b")
    assert migrate() == ["Schedule a: created", "Schedule b: created"]
    declare("b", "c", every=2 * HOUR)
    assert migrate() == [
        "Schedule b: updated (rule)",
        "Schedule c: created",
        "Schedule a: retired",
    ]
    assert migrate() == []
    assert Schedule.objects.get(name="a").retired_at is not None
    assert Schedule.objects.get(name="b").every_seconds == 7200.0


@pytest.mark.parametrize("still_declared", [(), ("it's on",)])
def test_migrate_says_how_to_cancel_the_waiting_runs_of_a_changed_schedule(still_declared):
    declare("it's on")
    migrate()
    JobFactory.create_batch(14, schedule="it's on")
    other = JobFactory.create(schedule="other")
    declare(*still_declared, every=2 * HOUR)
    out = StringIO()
    call_command("migrate", stdout=out)
    note = out.getvalue().splitlines()[-1]
    assert "14 runs of this schedule are waiting" in note
    call_command(*shlex.split(note.partition("manage.py ")[2]), stdout=out)
    assert list(Job.objects.exclude(state="cancelled")) == [other]


def test_migrate_retires_the_last_schedule_of_a_project():
    declare("a")
    migrate()
    declare()
    assert migrate() == ["Schedule a: retired"]


def test_migrate_of_another_app_brings_schedules_in_line_too():
    declare("a")
    assert migrate("contenttypes") == ["Schedule a: created"]


def test_projects_that_share_a_database_leave_each_other_alone():
    declare("a")
    with override_settings(BACKWAVE={"SCHEDULE_OWNER": "crm"}):
        migrate()
    ScheduleFactory.create(name="by hand", owner=None)
    with override_settings(BACKWAVE={"SCHEDULE_OWNER": "shop"}):
        declare("b")
        assert migrate() == ["Schedule b: created"]
        assert set(Schedule.objects.filter(retired_at=None).values_list("name", "owner")) == {
            ("a", "crm"), ("b", "shop"), ("by hand", None),
        }  # fmt: skip
        declare("a", "by hand")
        assert migrate() == [
            "Schedule a: refused (it belongs to 'crm')",
            "Schedule by hand: refused (an operator created it)",
            "Schedule b: retired",
        ]


def test_a_wrong_declaration_changes_nothing():
    declare("a", "a")
    with pytest.raises(InvalidDeclaration, match="two schedules are named 'a'"):
        sync_schedules(default_store(), now=T0)
    assert not Schedule.objects.exists()


@pytest.mark.django_db(transaction=True)
def test_flush_leaves_the_schedules_of_the_code(capsys):
    declare("a")
    ScheduleFactory.create(name="by hand", owner=None)
    call_command("flush", interactive=False)
    assert [schedule.name for schedule in Schedule.objects.all()] == ["a"]
    assert "Schedule a: created" in capsys.readouterr().out
