"""A job's page and the list of jobs promise no attempt that will not come."""

import pytest
from django.urls import reverse

import backwave_django as backwave
from backwave_django.testing import Harness

pytestmark = pytest.mark.django_db

RETRIES_ITS_ERROR = {"at_most_once": True, "retry_on": ConnectionError}


def charge():
    raise ConnectionError


def assert_pages_show(client, handle, attempt):
    page = client.get(reverse("admin:backwave_job_change", args=[handle.id])).text
    assert page.partition("<dt>Attempt</dt><dd>")[2].partition("<")[0] == attempt
    page = client.get(reverse("admin:backwave_job_changelist"), {"type": "charge"}).text
    assert page.partition('field-attempt">')[2].partition("<")[0] == attempt


@pytest.mark.parametrize(
    ("options", "days", "attempt"),
    [
        ({"at_most_once": True}, 0, "1"),
        ({"give_up_on": ConnectionError}, 0, "1"),
        (RETRIES_ITS_ERROR, 0, "next: 2/8"),
        (RETRIES_ITS_ERROR, 2, "8/8"),
        ({}, 0, "next: 2/8"),
    ],
)
def test_failed_job_shows_its_maximum_only_if_that_applies(admin_client, options, days, attempt):
    with Harness(raises=False, schedules=False) as harness:
        handle = backwave.job("charge", **options)(charge).enqueue()
        harness.advance(days=days)
    assert_pages_show(admin_client, handle, attempt)


@pytest.mark.parametrize(("at_most_once", "attempt"), [(True, "1"), (False, "1/8")])
def test_running_job_shows_its_maximum_only_if_that_applies(admin_client, at_most_once, attempt):
    with Harness(schedules=False) as harness:
        handle = backwave.job("charge", at_most_once=at_most_once)(charge).enqueue()
        harness.crash_pump()
    assert_pages_show(admin_client, handle, attempt)
