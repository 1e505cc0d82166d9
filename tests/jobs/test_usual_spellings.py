"""Spellings that Django and Python's own tools lead users to expect."""

import inspect
from datetime import UTC
from typing import get_args
from zoneinfo import ZoneInfo

import pytest
from django.db.models import IntegerChoices
from django.tasks import task

import backwave_django as backwave
from backwave_django.core.lifecycle.job import IfDuplicate, IfDuplicateName
from backwave_django.core.schedules.schedule import CatchUp, CatchUpName
from backwave_django.models import Job, Schedule


class Priority(IntegerChoices):
    HIGH = 5


@backwave.job("spellings.report")
def report(): ...


@task(priority=Priority.HIGH)
def urgent(): ...


@task
def plain(): ...


def test_signature_of_retry_has_its_parameters():
    parameters = inspect.signature(backwave.Retry).parameters
    assert list(parameters) == [
        "max_attempts",
        "initial",
        "multiplier",
        "maximum",
        "jitter",
        "max_age",
    ]
    assert parameters["max_attempts"].default is None  # It depends on max_age.
    assert backwave.Retry().max_attempts == 8


@pytest.mark.parametrize(
    ("names", "kind"), [(IfDuplicateName, IfDuplicate), (CatchUpName, CatchUp)]
)
def test_type_checkers_know_each_value_of_an_option(names, kind):
    assert set(get_args(names.__value__)) == {member.value for member in kind}


@pytest.mark.django_db
@pytest.mark.parametrize(("zone", "name"), [(ZoneInfo("Asia/Tokyo"), "Asia/Tokyo"), (UTC, "UTC")])
def test_schedule_takes_a_zone_object_and_cron_by_name(zone, name):
    backwave.save_schedule("report", cron="0 8 * * *", timezone=zone, job=report)
    assert Schedule.objects.values_list("cron", "timezone").get(name="report") == (
        "0 8 * * *",
        name,
    )


@pytest.mark.django_db
@pytest.mark.parametrize("priority", [Priority.HIGH, 5.0])
def test_priority_may_be_whatever_django_accepts(priority):
    urgent.enqueue()
    plain.using(priority=priority).enqueue()
    report.options(priority=priority).enqueue()
    assert list(Job.objects.values_list("priority", flat=True)) == [-5, -5, -5]
