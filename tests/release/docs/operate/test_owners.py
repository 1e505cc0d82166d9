from types import SimpleNamespace

import pytest
from django.contrib.auth.models import User
from django.core import mail

from backwave_django import operations
from backwave_django.models import Job
from tests.mail.conftest import send_through_jobs
from tests.release.docs.pages import Guide, assert_shows, manage

GUIDE = Guide("operate/owners.md")


@pytest.fixture
def customer(project, harness, settings):
    send_through_jobs(settings, "django.core.mail.backends.locmem.EmailBackend", queue="default")
    project.module("accounts.models", Customer=User)
    return User.objects.create(pk=42, username="ada", email="ada@example.com")


def test_customer_gets_a_farewell_and_a_refund_and_is_then_forgotten(project, harness, customer):
    refunds = []
    project.module(
        "accounts", billing=SimpleNamespace(refund=lambda job_id, **_key: refunds.append(job_id))
    )
    project.run(GUIDE.block("def send_report"))
    jobs = project.run(GUIDE.block("def refund_report"))
    project.run(GUIDE.block("def cancel_account"))
    offboarding = project.run(GUIDE.block("def forget"))

    jobs.send_report.enqueue(42)
    unsent = jobs.send_report.options(delay="1 day").enqueue(42)
    harness.run_until_idle()
    offboarding.cancel_account(customer, "maria")
    offboarding.forget(customer, "maria")
    harness.advance(days=2)
    assert [message.subject for message in mail.outbox] == ["Your report", "Goodbye"]
    assert (refunds, operations.owner_status(customer)) == ([str(unsent.id)], "erasing")
    harness.advance(days=28)
    assert (operations.owner_status(customer), Job.objects.count()) == ("erased", 0)


def test_command_plans_the_erasure(project, customer):
    project.run(GUIDE.block("def send_report")).send_report.enqueue(42)
    command = GUIDE.command("backwave_owner erase")
    assert_shows(command.shown, manage(command))
    assert operations.owner_status(customer) == "erasing"
