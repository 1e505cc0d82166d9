"""Pages and commands mask the secrets that a pump or an enqueue has stored as plain text."""

from io import StringIO

import pytest
from cryptography.fernet import Fernet
from django.core.management import call_command
from django.db import connection
from django.test.utils import CaptureQueriesContext

import backwave_django as backwave
from backwave_django.jobs.payload.codec import encode_call
from backwave_django.models import Job, Outcome
from tests.admin.conftest import checked_html
from tests.support.admin.dashboard import PAGE, fail
from tests.support.factories import JobFactory, WorkflowFactory
from tests.support.pumps.attempts import temporary_job_type
from tests.tools.admin_tour.pages import url

pytestmark = [pytest.mark.slow, pytest.mark.django_db]


def test_a_password_in_an_error_is_masked_but_the_source_line_is_not(admin_client):
    flow = WorkflowFactory.create()
    job = fail("shop.sync", workflow=flow.pk)
    message = "no route to postgres://shop:hunter2@db/shop"
    frame = '  File "jobs.py", line 3, in sync\n    connect(password=password)\n'
    traceback = f"Traceback (most recent call last):\n{frame}OSError: {message}\n"
    Outcome.objects.update(message=message, traceback=traceback, log=message)
    call_command("backwave_failures", stdout=(printed := StringIO()))
    addresses = (url("job_change", job.pk), url("failuregroup_changelist"), PAGE)
    addresses += (url("job_changelist"), url("workflow_change", flow.pk))
    outputs = [*(checked_html(admin_client.get(each)) for each in addresses), printed.getvalue()]
    assert [("no route" in text, "hunter2" in text) for text in outputs] == [(True, False)] * 6
    assert all("connect(password=password)" in text for text in outputs[:2])
    assert backwave.find_jobs(search="hunter2") == []


def test_an_argument_is_masked_by_its_declaration_and_by_its_position(admin_client):
    def call(password: str, /, login: str, user: str) -> None:
        """``login`` became a secret after its job was enqueued."""

    payload = encode_call(["hunter2"], {"login": "hunter3", "user": "visible"})
    with temporary_job_type(call, secret=["login"]) as job_type:
        job = JobFactory.create(wire_name=job_type.wire_name, payload=payload)
        for page in ("job_change", "job_download_payload"):
            text = admin_client.get(url(page, job.pk)).content.decode()
            assert ("visible" in text, "hunter" in text) == (True, False)
        assert "hunter" not in checked_html(admin_client.get(url("job_changelist")))
        assert backwave.find_jobs(search="hunter2") == backwave.find_jobs(search="hunter3") == []


def test_a_refresh_of_the_failures_page_masks_errors_without_reading_payloads(admin_client):
    fail("shop.sync")
    Job.objects.update(payload=encode_call([], {"password": "swordfish"}))
    Outcome.objects.update(message="refused swordfish", traceback="OSError: refused swordfish")
    for reads_payloads in (True, False):
        with CaptureQueriesContext(connection) as queries:
            text = admin_client.get(url("failuregroup_changelist")).content.decode()
        assert ("refused ********" in text, "swordfish" in text) == (True, False)
        assert any("payload" in query["sql"] for query in queries) is reads_payloads


def test_an_error_that_was_shown_is_masked_once_its_secret_is_known(admin_client, settings):
    def call(login: str, motto: str) -> None:
        """Is declared after its failure was first shown."""

    def shown():
        text = admin_client.get(url("failuregroup_changelist")).content.decode()
        return [word for word in ("swordfish", "rosebud") if word in text]

    fail("tests.late")
    Job.objects.update(payload=encode_call([], {"login": "swordfish", "motto": "rosebud"}))
    Outcome.objects.update(message="refused swordfish and rosebud")
    assert shown() == ["swordfish", "rosebud"]
    backwave.job("tests.late", secret=["login"])(call)
    assert shown() == ["rosebud"]
    settings.BACKWAVE = {**settings.BACKWAVE, "MASKS": {"HIDE": ["motto"]}}
    assert shown() == []


def test_the_form_that_runs_a_job_shows_no_secret(admin_client, settings):
    def call(days: int, login: str, api_key: str = "hunter2") -> None:
        """Has a secret as a default."""

    settings.BACKWAVE = {**settings.BACKWAVE, "SECRET_KEYS": [Fernet.generate_key()]}
    with temporary_job_type(call, secret=["login"], schedulable=True) as job_type:
        address = url("jobtype_run", job_type.wire_name)
        opened = checked_html(admin_client.get(address))
        refused = checked_html(admin_client.post(address, {"argument-login": "hunter3", "seen": 0}))
    assert "This field is required" in refused
    assert "hunter" not in opened + refused
