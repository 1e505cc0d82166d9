"""The form for an event offers what the job takes, and suggests nothing else."""

import asyncio
from enum import Enum

import pytest
from django.urls import reverse

import backwave_django as backwave
from backwave_django.testing import Harness
from tests.admin.conftest import VIEW_PERMISSIONS, checked_html
from tests.support.admin.forms import Form, log_in

pytestmark = [pytest.mark.slow, pytest.mark.django_db]


class Verdict(Enum):
    KEEP = 1
    DROP = 2


@pytest.fixture
def harness():
    with Harness(raises=False) as opened:
        yield opened


def start(harness, choices):
    @backwave.job("choices.ask", retry=backwave.Retry(max_attempts=1))
    def ask() -> Verdict | str | None:
        return backwave.current().wait_for("approval", timeout="1 day", choices=choices)

    handle = ask.enqueue()
    harness.run_until_idle()
    return handle


def url(handle, page="send_event"):
    return reverse(f"admin:backwave_job_{page}", args=[handle.id])


@pytest.mark.parametrize(
    ("choices", "label", "value"),
    [
        (["approved", "refused"], "refused", "refused"),
        (["1.10", "true"], "true", "true"),
        ([True, False, None], "false", False),
        (Verdict, "DROP", Verdict.DROP),
    ],
)
def test_job_gets_exactly_the_chosen_value(admin_client, harness, choices, label, value):
    handle = start(harness, choices)
    form = Form(admin_client, url(handle))
    assert form.text.count('type="radio"') == len(choices)
    assert not {"choice", "value"} & form.values.keys()
    for mistake in ({}, {"choice": "yes"}, {"value": "true"}):
        assert "takes only one of these" in form.send_mistake(**mistake).text
    form.send(choice=label)
    assert repr(handle.wait(5).output) == repr(value)


@pytest.mark.parametrize("choices", ["yes", [], ["1", 1], [1.5], [""], {"a": "A"}])
def test_unusable_choices_fail_the_job(harness, choices):
    failure = start(harness, choices).history().attempts[-1].failure
    assert failure.error_class.endswith("InvalidOption")


def test_code_may_still_send_any_value(harness):
    handle = start(harness, ["approved"])
    assert handle.send("approval", "other").accepted
    assert handle.wait(5).output == "other"


def test_form_suggests_no_value_without_choices(admin_client, harness):
    text = Form(admin_client, url(start(harness, None))).send_mistake(value="yes").text
    assert "The job's code decides what the value means" in text
    assert 'in quotes: "yes"' not in text


def test_latecomer_sees_the_decision_only_with_the_permission(admin_client, login_with, harness):
    handle = start(harness, ["approved", "refused"])
    late = Form(log_in("bob"), url(handle))
    Form(admin_client, url(handle)).send(choice="refused")
    assert 'with the value "refused"' in late.send_mistake(choice="approved").text
    assert "Send event" not in checked_html(admin_client.get(url(handle, "change")))
    text = Form(login_with(*VIEW_PERMISSIONS, "send_job_event"), url(handle)).text
    assert ("was received" in text, "refused" in text) == (True, False)


@pytest.mark.django_db(transaction=True)
def test_each_of_several_events_has_its_own_choices(admin_client, harness):
    @backwave.job("choices.both")
    async def both():
        ctx = backwave.current()
        return await asyncio.gather(
            ctx.await_for("size", timeout="1 day", choices=["S", "L"]),
            ctx.await_for("note", timeout="1 day"),
        )

    handle = both.enqueue()
    harness.run_until_idle()
    form = Form(admin_client, url(handle))
    assert "Enter the value" in form.send_mistake(name="note", choice="S").text
    form.send(name="note", value='"fragile"')
    harness.run_until_idle()
    Form(admin_client, url(handle)).send(choice="L")
    assert handle.wait(5).output == ["L", "fragile"]
