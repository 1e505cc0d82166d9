"""The command, the filters and the admin's pages for owners."""

import pytest
from django.core.management import CommandError
from django.urls import reverse

from backwave_django import operations, owned_by
from backwave_django.models import Job, OperatorAction
from tests.jobs.owners.conftest import owner_of
from tests.support.management.commands import run
from tests.support.tasks import declared

OWNER = "auth.user:42"


@pytest.fixture
def handle(note):
    note.enqueue()
    return note.options(owner=OWNER, delay=60).enqueue()


def test_command_closes_erases_and_reopens(harness, handle):
    def command(*arguments):
        return run("backwave_owner", *arguments), operations.owner_status(OWNER)

    assert command("status", OWNER) == (f"{OWNER} is open.\n", "open")
    assert command("close", " auth.User:42 ", "--reason=unpaid")[1] == "closed"
    text, status = command("erase", OWNER, "--after=30d")
    assert ("will be erased" in text, (status.erase_at - harness.now).days) == (True, 30)
    assert command("reopen", OWNER)[1] == "open"
    command("erase", OWNER)
    harness.run_until_idle()
    assert f"{OWNER} was erased" in command("status", OWNER)[0]
    assert list(OperatorAction.objects.order_by("id").values_list("action", "reason")) == [
        ("close", "unpaid"),
        *((action, "") for action in ("erase", "reopen", "erase")),
    ]


@pytest.mark.parametrize(
    ("arguments", "message"),
    [
        (("close", "auth.user:43"), "Check its spelling, or pass --new-owner"),
        (("erase", "42"), "Check its spelling, or pass --new-owner"),
        (("reopen", "auth.user:43"), "Check its spelling"),
        (("erase", "auth.usr:42"), "did you mean auth.user"),
        (("erase", OWNER, "--after=30"), "has no unit"),
        (("erase", OWNER, "--after=soon"), "soon"),
        (("close", OWNER, "--after=30d"), "applies only to erase"),
    ],
)
def test_wrong_input_changes_nothing(handle, arguments, message):
    with pytest.raises(CommandError, match=message):
        run("backwave_owner", *arguments)
    assert not OperatorAction.objects.exists()


def test_owner_without_jobs_can_be_closed_on_request(harness):
    run("backwave_owner", "close", "acme", "--new-owner")
    assert operations.owner_status("acme") == "closed"


def test_owner_stays_valid_after_its_model_is_gone(handle):
    Job.objects.filter(pk=handle.id).update(owner="auth.member:42")
    assert operations.close_owner("auth.member:42", actor="ada") == "closed"


def test_commands_filter_by_owner_and_explain_a_closed_one(handle):
    operations.close_owner(OWNER, actor="ada")
    assert f"Its owner, {OWNER}, is closed" in " ".join(run("backwave_why", handle.id).split())
    run("backwave_cancel", "--owner=auth.User:42")
    assert list(Job.objects.filter(state="cancelled").values_list("id", flat=True)) == [handle.id]


@pytest.mark.slow
def test_admin_shows_the_owner_as_text_and_filters_by_it(note, admin_client):
    other = note.enqueue()
    handle = note.options(owner="<b>&co").enqueue()
    operations.close_owner("<b>&co", actor="ada")
    page = admin_client.get(reverse("admin:backwave_job_change", args=[handle.id])).text
    assert '?owner=%3Cb%3E%26co">&lt;b&gt;&amp;co</a>' in page
    assert "&lt;b&gt;&amp;co was closed" in page
    jobs = admin_client.get(reverse("admin:backwave_job_changelist"), {"owner": "<b>&co"}).text
    assert (str(handle.id) in jobs, str(other.id) in jobs) == (True, False)
    log = admin_client.get(reverse("admin:backwave_operatoraction_changelist")).text
    assert "&lt;b&gt;&amp;co" in log


def test_task_of_django_inherits(harness):
    with owned_by("acme"):
        result = declared.anything.enqueue()
    assert owner_of(result) == "acme"
