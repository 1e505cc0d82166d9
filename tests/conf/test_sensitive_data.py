"""``HISTORY`` and ``EXPOSE_SENSITIVE`` keep data out of the database and the admin."""

import logging

import pytest
from django.urls import reverse

from backwave_django import conf
from backwave_django.models import Outcome
from backwave_django.testing import Harness
from tests.support.pumps.attempts import temporary_job_type

pytestmark = pytest.mark.django_db


@pytest.mark.parametrize(("history", "message"), [("outcomes", "secret"), ("off", "")])
def test_history_keeps_details_out_of_the_database(settings, history, message):
    def body():
        logging.getLogger("shop").warning("secret")
        raise ValueError("secret")

    settings.BACKWAVE = {"HISTORY": history}
    with temporary_job_type(body) as job, Harness(raises=False) as harness:
        job.enqueue()
        harness.run_until_idle()
    outcome = Outcome.objects.get()
    assert (outcome.message or "", outcome.traceback or "", outcome.log or "") == (message, "", "")


def test_sensitive_data_stays_hidden_from_superusers(settings, admin_client):
    settings.BACKWAVE = {"EXPOSE_SENSITIVE": False}
    with temporary_job_type(lambda card: card) as job:
        handle = job.enqueue({"holder_marker": "value_marker"})
    for page in (reverse("admin:backwave_job_change", args=[handle.id]), "/admin/backwave/job/"):
        assert b"_marker" not in admin_client.get(page, follow=True).content


@pytest.mark.parametrize(("key", "check"), [("HISTORY", "E058"), ("EXPOSE_SENSITIVE", "E059")])
def test_wrong_value_is_refused(key, check):
    config, (problem,) = conf.read({key: "never"})
    assert (config, problem.check) == (None, check)
