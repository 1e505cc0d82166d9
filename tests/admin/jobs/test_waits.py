"""What operators see of a job that waits, and how they send its event."""

from datetime import timedelta

import pytest
from django.urls import reverse

import backwave_django as backwave
from backwave_django.models import OperatorAction
from backwave_django.testing import Harness
from tests.admin.conftest import VIEW, confirm, text_of, told
from tests.pumps.attempting import body_of


def order():
    ctx = backwave.current()
    ctx.remember("reserve", int)
    ctx.snooze("pause", 0)
    ctx.gather("checks", [])
    return ctx.wait_for("<b>approval", timeout=timedelta(days=3))


@pytest.fixture
def waiting(db):
    with Harness() as harness, body_of(order) as job:
        handle = job.enqueue()
        harness.run_until_idle()
        yield handle


def url(handle, view="change"):
    return reverse(f"admin:backwave_job_{view}", args=[handle.id])


def test_page_names_the_wait_and_the_finished_steps(person, waiting):
    text = text_of(person().get(url(waiting)))
    assert "waiting for the event “&lt;b&gt;approval”" in text
    assert "does not shorten the wait" in text
    assert "<dt>Stored answers</dt><dd>reserve</dd>" in text
    assert "<dt>Finished waits</dt><dd>pause (slept), checks (gathered)</dd>" in text
    assert "Send event" not in text


def test_operator_sends_the_event_once(person, waiting):
    client, action = person(*VIEW, "send_job_event"), url(waiting, "send_event")
    assert "Send event" in text_of(client.get(url(waiting)))
    name = client.get(action).context["form"].initial["name"]
    assert "Not valid JSON" in text_of(confirm(client, action, name=name, value="no"))
    answers = [told(confirm(client, action, name=name, value=f' "{word}" ')) for word in "ab"]
    assert answers[0] == ["Sent the event “<b>approval”."]
    assert "sent before" in answers[1][0]
    assert waiting.wait(60).output == "a"
    assert OperatorAction.objects.get(result="done").after == {"event": name}
    assert "approval (event received)" in text_of(client.get(url(waiting)))
