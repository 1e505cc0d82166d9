"""A mail through a job equals a direct one, or ``send()`` refuses it."""

import json
import re
from pathlib import Path

import pytest
from anymail.message import AnymailMessage
from django.core import mail
from django.core.mail.backends.base import BaseEmailBackend
from django.core.mail.backends.smtp import EmailBackend as SMTPBackend
from django.utils import timezone, translation
from hypothesis import event, given

import backwave_django as backwave
from backwave_django.mail.backend import get_delivery_backend, send_mail
from backwave_django.mail.messages import serialize_message
from backwave_django.models import Job, Outcome
from tests.mail.conftest import (
    FakeSmtpServer,
    example_budget,
    running_smtp_server,
    send_through_jobs,
)
from tests.support.mail.strategies import DjoserStyleMessage, messages

pytestmark = [
    pytest.mark.slow,
    pytest.mark.filterwarnings("ignore:MIMEBase attachments are deprecated"),
]
#: What Django makes up for each send.
MADE_UP = re.compile(
    rb"={15}\d+==(\.\d+)?|Message-ID:\s+<\d+\.\d+\.\d+@.*>|Date: \w+, \d+ \w+ 20(?!40).*"
)


def compare(message, harness, take):
    """Send in both ways. ``take`` returns what has arrived since its last call."""
    with translation.override("de"), timezone.override("America/Lima"):
        try:
            message.send()
        except Exception as error:
            refusal = error
        else:
            refusal = None
        with translation.override("en"), timezone.override("UTC"):
            harness.run_until_idle()
        queued = take()
        try:
            get_delivery_backend(None).send_messages([message])
        except Exception:
            assert queued == [], "a job sent what Django or Anymail refuses"
    direct = take()
    states = set(Job.objects.values_list("state", flat=True))
    Job.objects.all().delete()
    if refusal is not None:
        assert (queued, states) == ([], set())
        assert not direct or is_unwritable(message), refusal
    else:
        assert queued == direct
        assert states == {"succeeded"} if direct else "succeeded" not in states
    event("refused by send()" if refusal else "arrived twice" if direct else "arrived never")


def is_unwritable(message):
    """Return whether Django has no MIME form of the message. Providers take some of those."""
    try:
        message.message()
    except Exception:
        return True
    return False


@example_budget(60)
@given(message=messages())
def test_smtp_server_gets_the_same_bytes(smtp, harness, message):
    def take():
        found, smtp.envelopes = smtp.envelopes, []
        return [(each.mail_from, each.rcpt_tos, MADE_UP.sub(b"", each.content)) for each in found]

    compare(message, harness, take)


@pytest.mark.long
@pytest.mark.parametrize("provider", ["mailgun", "mandrill"], indirect=True)
@example_budget(60)
@given(message=messages())
def test_provider_gets_the_same_request(provider, harness, message):
    def take():
        found, provider.requests = provider.requests, []
        return found

    compare(message, harness, take)


def test_personal_mails_stay_personal(provider, harness, caplog):
    message = AnymailMessage(to=["a@example.org", "b@example.org"], template_id="shipped")
    message.subject = message.from_email = None
    days = map(translation.gettext_lazy, ("Monday", "Friday"))
    message.merge_data = {to: {"day": day} for to, day in zip(message.to, days, strict=True)}
    with translation.override("de"):
        message.send()
    harness.run_until_idle()
    ((_path, body),) = provider.requests
    sent = json.loads(body)["message"]
    assert [each["vars"][0]["content"] for each in sent["merge_vars"]] == ["Montag", "Freitag"]
    assert (sent["preserve_recipients"], {"subject", "from_email"} & sent.keys()) == (False, set())
    assert "cannot store" not in caplog.text


@pytest.mark.parametrize("name", ["merge_global_data", "metadata", "esp_extra"])
def test_value_that_cannot_be_stored_is_refused_with_its_place(provider, db, name):
    message = mail.EmailMessage(to=["a@example.org"])
    setattr(message, name, {"user": object()})
    with pytest.raises(backwave.UnserializableValue) as refusal:
        message.send()
    assert f"message.{name}['user']" in str(refusal.value)
    assert not Job.objects.exists()


class Curious(BaseEmailBackend):
    def send_messages(self, messages):
        assert not hasattr(messages[0], "request")
        mail.outbox.append(getattr(messages[0], "context", None))
        return 1


def test_mail_does_not_go_out_without_an_attribute_that_its_backend_reads(harness, settings):
    send_through_jobs(settings, f"{__name__}.Curious")
    message = DjoserStyleMessage()
    message.to = ["a@example.org"]
    message.send()
    harness.run_until_idle()
    assert (Job.objects.get().state, mail.outbox) == ("dead_lettered", [])
    assert "reads message.context" in Outcome.objects.get().message


class Choosing(SMTPBackend):
    def send_messages(self, messages):
        self.port = messages[0].port
        return super().send_messages(messages)


def test_subclass_chooses_its_server(smtp, harness, settings):
    send_through_jobs(settings, f"{__name__}.Choosing", host="127.0.0.1", port=smtp.port)
    message = mail.EmailMessage(to=["a@example.org", "unknown@example.org"])
    with running_smtp_server(FakeSmtpServer()) as other:
        message.port = other.port
        message.send()
        harness.run_until_idle()
    assert (smtp.recipients, other.recipients) == ([], [["a@example.org"]])
    assert "unknown@example.org" in Job.objects.get().output


@pytest.mark.parametrize("address", ["a@example.org, b@example.org", "a@b@c", "<"])
def test_address_that_django_refuses_is_raised_to_the_caller(smtp, db, address):
    with pytest.raises((ValueError, IndexError)):
        mail.send_mail("Hello", "", "shop@example.org", ["b@example.org", address])
    assert not Job.objects.exists()


def test_mail_that_an_earlier_release_stored_goes_out(smtp, harness):
    mail.send_mail("", "", None, ["a@example.org"])
    Job.objects.update(payload=Path(__file__).with_name("stored_by_341cac7.json").read_text())
    smtp.replies = ["451 busy"]
    harness.advance(hours=1)
    first, received = smtp.offered
    assert (first["Date"], first["Message-ID"]) == (received["Date"], received["Message-ID"])
    assert (received["Subject"], received["X-Order"]) == ("Grüezi", "42")
    assert smtp.recipients == [["a@example.org", "hidden@example.org"]]
    assert [
        (part.get_content_type(), part.get_payload(decode=True).rstrip())
        for part in received.walk()
        if not part.is_multipart()
    ] == [
        ("text/plain", b"nul\0"),
        ("text/html", b"<p>Hi</p>"),
        ("application/pdf", b"\xff\x00"),
        ("image/png", b"\x89PNG"),
        ("text/plain", b"inner"),
    ]


def test_mail_that_was_stored_as_packed_goes_out(smtp, harness):
    fields = serialize_message(mail.EmailMessage("Hello", "nul\0", to=["a@example.org"]))
    job = send_mail.enqueue(None, fields, packed=True)
    harness.run_until_idle()
    assert job.refresh().state == "succeeded"
