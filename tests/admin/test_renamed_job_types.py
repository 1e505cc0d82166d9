"""Selecting jobs by type when they are stored under several names."""

from io import StringIO

import pytest
from django.core.management import call_command
from django.urls import reverse

import backwave_django as backwave
from backwave_django.logs import warn_once
from tests.support.factories import JobFactory

pytestmark = pytest.mark.django_db

NEW, OLD = "parcels.dispatch", "parcel_shop.ship"


@backwave.job(NEW, aliases=[OLD, "post.unused"])
def dispatch() -> None:
    pass


@pytest.fixture(autouse=True)
def jobs():
    return {name: JobFactory.create(wire_name=name, state="dead_lettered") for name in (NEW, OLD)}


def warnings_of_requeue(job_type):
    errors = StringIO()
    call_command("backwave_requeue", type=job_type, stdout=StringIO(), stderr=errors)
    return errors.getvalue()


@pytest.mark.parametrize(("typed", "other"), [(NEW, OLD), (OLD, NEW), ("parcels.*", OLD)])
def test_command_warns_of_jobs_under_another_name(jobs, typed, other):
    assert f"separately: {other}." in warnings_of_requeue(typed)
    assert backwave.JobHandle(jobs[other].pk).refresh().state == "dead_lettered"


def test_command_is_quiet_if_no_other_name_has_jobs():
    assert warnings_of_requeue("parcel*") == ""


def test_find_jobs_warns_of_jobs_under_another_name(jobs, caplog):
    warn_once.cache_clear()
    assert [job.id for job in backwave.find_jobs(type=NEW)] == [jobs[NEW].pk]
    assert f"separately: {OLD}." in caplog.text


def test_confirmation_page_warns_of_jobs_under_another_name(admin_client):
    response = admin_client.post(
        f"{reverse('admin:backwave_job_changelist')}?type={NEW}",
        {"action": "requeue", "everything": "1"},
    )
    assert f"separately: {OLD}." in response.text
