"""Mail through jobs."""

import logging
import os
import socket
import subprocess
import sys
from email.message import MIMEPart

import pytest
from cryptography.fernet import Fernet
from django.contrib.auth.forms import PasswordResetForm
from django.contrib.auth.models import User
from django.core import mail
from django.core.mail.backends.base import BaseEmailBackend
from django.db import transaction
from django.urls import include, path
from django.utils.log import AdminEmailHandler
from django.utils.translation import gettext_lazy

import backwave_django as backwave
from backwave_django import monitor, operations
from backwave_django.checks.mail import check_email_backend_settings
from backwave_django.mail import EmailBackend
from backwave_django.mail.backend import get_delivery_backend
from backwave_django.models import Checkpoint, Job, Outcome
from tests.mail.conftest import BACKWAVE_BACKEND, DROP_CONNECTION, SMTP_BACKEND, send_through_jobs

LOCMEM = "django.core.mail.backends.locmem.EmailBackend"
PNG = b"\x89PNG\r\n\x1a\n" + bytes(range(256))
urlpatterns = [path("", include("django.contrib.auth.urls"))]


def hello(to="ada@example.com", kind=mail.EmailMultiAlternatives, **more):
    return kind(**{"subject": "Hello", "body": "Grüezi", "to": [to], **more})


def inline_image():
    image = MIMEPart()
    image.set_content(PNG, "image", "png", disposition="inline", cid="<logo>", filename="logo.png")
    return image


def described(message):
    varies = {"date", "message-id", "content-type", "mime-version"}
    return [
        (
            part.get_content_type(),
            {name: str(value) for name, value in part.items() if name.lower() not in varies},
            part.get_payload(decode=True),
        )
        for part in message.walk()
    ]


def test_password_reset_is_sent_by_a_job_unless_its_transaction_rolls_back(smtp, run, settings):
    settings.ROOT_URLCONF = __name__
    User.objects.create_user("ada", "ada@example.com", "secret")
    form = PasswordResetForm({"email": "ada@example.com"})
    assert form.is_valid()
    with transaction.atomic():
        form.save(domain_override="rolled-back.example")
        transaction.set_rollback(True)
    form.save(domain_override="shop.example")
    assert (smtp.offered, Job.objects.get().queue) == ([], "mail")
    run()
    (received,) = smtp.accepted
    assert "http://shop.example/reset/" in received.get_content()


@pytest.mark.parametrize("size", [10, 1_500_000])
def test_server_gets_what_it_would_get_without_jobs(smtp, run, size):
    message = hello(
        subject=gettext_lazy("Password reset"),
        from_email="Zoë <zoe@example.com>",
        cc=["cc@example.com"],
        bcc=["bcc@example.com"],
        reply_to=["help@example.com"],
        headers={"X-Order": gettext_lazy("Yes")},
    )
    message.attach_alternative('<img src="cid:logo">', "text/html")
    message.attach(inline_image())
    message.attach("größe.pdf", os.urandom(size), "application/pdf")
    message.attach("wide.csv", "a,b".encode("utf-16-le"), "text/csv")
    message.attach("forwarded.eml", hello(), "message/rfc822")
    html = hello(kind=mail.EmailMessage, body="<p>Hello</p>")
    html.content_subtype = "html"
    for each in (message, html):
        smtp.accepted.clear()
        assert each.send() == 1
        run()
        get_delivery_backend(None).send_messages([each])
        queued, direct = smtp.accepted
        assert described(queued) == described(direct)
        assert smtp.recipients[-1] == smtp.recipients[-2]


def test_refusals_and_dropped_connections_are_retried_with_one_message_id(smtp, harness):
    smtp.replies = ["451 busy", DROP_CONNECTION]
    hello().send()
    harness.advance(hours=1)
    assert (len(smtp.offered), len(smtp.accepted)) == (3, 1)
    assert len({each["Message-ID"] for each in smtp.offered}) == 1


def test_closed_port_is_retried(harness, settings):
    with socket.socket() as closed:
        closed.bind(("127.0.0.1", 0))
        send_through_jobs(
            settings, SMTP_BACKEND, host="127.0.0.1", port=closed.getsockname()[1], timeout=1
        )
        hello().send()
        harness.run_until_idle()
    assert Job.objects.values_list("state", "spent").get() == ("scheduled", 1)


@pytest.mark.parametrize(
    ("to", "replies", "state"),
    [
        ("unknown@example.com", [], "dead_lettered"),
        ("ada@example.com", ["554 spam"], "dead_lettered"),
        ("grey@example.com", [], "scheduled"),
        ("ada@example.com", ["530 log in first"], "scheduled"),
    ],
)
def test_only_a_permanent_refusal_ends_the_job(smtp, harness, to, replies, state):
    smtp.replies = list(replies)
    hello(to).send()
    harness.run_until_idle()
    assert Job.objects.values_list("state", "run").get() == (state, 1)


def test_recipient_who_is_refused_for_now_is_not_forgotten(smtp, harness):
    mail.send_mail("Hello", "", "shop@example.com", ["ada@example.com", "grey@example.com"])
    harness.run_until_idle()
    assert (Job.objects.get().state, smtp.recipients) == ("scheduled", [["ada@example.com"]])
    harness.advance(days=1)
    assert (Job.objects.get().state, smtp.recipients) == ("dead_lettered", [["ada@example.com"]])


def test_unknown_recipient_does_not_keep_the_mail_from_others(smtp, harness, caplog):
    mail.send_mail("Hello", "", "shop@example.com", ["unknown@example.com", "ada@example.com"])
    harness.run_until_idle()
    assert (Job.objects.get().state, smtp.recipients) == ("succeeded", [["ada@example.com"]])
    assert "refused the mail permanently for 1 of 2 recipients (550)" in caplog.text
    assert "unknown@" not in caplog.text


class Silent(BaseEmailBackend):
    def send_messages(self, _messages):
        return 0


def test_backend_that_sends_nothing_has_failed(harness, settings):
    send_through_jobs(settings, f"{__name__}.Silent")
    hello().send()
    harness.run_until_idle()
    assert "did not send" in Outcome.objects.get().message


@pytest.mark.parametrize("size", [1, 200_000])
def test_mail_of_any_size_is_found_by_its_recipients_and_subject(smtp, harness, size):
    addressed = {"to": ["Zoë <ada@example.com>"], "cc": ["bob@example.com"], "bcc": ["c@d.org"]}
    mail.EmailMessage("Invoice INV-7", "x " * size, **addressed).send()
    harness.run_until_idle()
    texts = ("ada@example.com", "bob@example.com", "c@d.org", "Zoë", "INV-7", "eve@example.com")
    assert [len(backwave.find_jobs(search=text)) for text in texts] == [1, 1, 1, 1, 1, 0]
    assert len(smtp.accepted) == 1


def test_large_encrypted_mail_outlasts_a_requeue_from_the_beginning(smtp, harness, settings):
    settings.BACKWAVE = {**settings.BACKWAVE, "SECRET_KEYS": [Fernet.generate_key()]}
    smtp.replies = ["554 spam"]
    hello(attachments=[("big.txt", "Grüezi 😀\n" * 50_000, "text/plain")]).send()
    harness.run_until_idle()
    hello().send()
    stored = str([*Job.objects.values("payload"), *Checkpoint.objects.values("value")])
    assert ("Grüezi" in stored, "example.com" in stored) == (False, False)
    (failed,) = backwave.find_jobs(state="dead_lettered")
    failed.requeue(from_beginning=True, actor="ada")
    assert not monitor.find_unrunnable_work()[0]
    harness.run_until_idle()
    big = next(part for each in smtp.accepted for part in each.iter_attachments())
    assert big.get_content().count("😀") == 50_000


def test_api_backends_get_fields_and_extra_attributes(harness, settings, caplog):
    class Tagged(mail.EmailMessage):
        track_opens = True

    send_through_jobs(settings, LOCMEM)
    message = hello(kind=Tagged)
    message.metadata, message.client = {"order": 42}, object()
    message.send()
    harness.run_until_idle()
    (sent,) = mail.outbox
    assert (sent.metadata, sent.track_opens, sent.extra_headers) == ({"order": 42}, True, {})
    assert "Tagged.client, because jobs cannot store" in caplog.text


def test_logged_failure_is_mailed_directly_and_enqueues_nothing(smtp, harness, settings):
    settings.ADMINS = ["ops@example.com"]
    logger, handler = logging.getLogger("backwave"), AdminEmailHandler()
    handler.setLevel(logging.ERROR)
    logger.addHandler(handler)
    try:
        hello("unknown@example.com").send()
        harness.run_until_idle()
    finally:
        logger.removeHandler(handler)
    assert (Job.objects.count(), smtp.recipients) == (1, [["ops@example.com"]])


class Signed(mail.EmailMessage):
    def message(self, **options):
        return super().message(**options)


@pytest.mark.parametrize(
    ("bad", "error"),
    [
        (lambda: hello(subject="a\nBcc: eve@example.com"), ValueError),
        (lambda: hello(kind=Signed), backwave.InvalidOption),
        (lambda: hello(attachments=[("a.bin", bytes(26 * 2**20))]), backwave.PayloadTooLarge),
    ],
)
def test_bad_message_raises_at_once_and_enqueues_no_other(db, bad, error):
    with pytest.raises(error):
        EmailBackend(fail_silently=True).send_messages([hello(), bad()])
    assert not Job.objects.exists()


def test_credentials_of_a_call_are_refused_without_showing_them():
    with pytest.raises(backwave.InvalidOption, match="password") as refusal:
        EmailBackend(username=None, password="hunter2")  # noqa: S106
    assert "hunter2" not in str(refusal.value)


@pytest.mark.parametrize(
    ("backend", "queue", "found"),
    [
        (SMTP_BACKEND, "mail", set()),
        (BACKWAVE_BACKEND, "mail", {"backwave.E056"}),
        (SMTP_BACKEND, "post", {"backwave.W022"}),
    ],
)
def test_checks_report_mail_that_would_never_be_sent(settings, backend, queue, found):
    send_through_jobs(settings, backend, queue=queue)
    assert {each.id for each in check_email_backend_settings()} == found


BEFORE_ANY_MAIL = """
import django
from django.conf import settings
settings.configure(
    INSTALLED_APPS=["django.contrib.contenttypes", "django.contrib.auth", "backwave_django"],
    DATABASES={"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": ":memory:"}},
    BACKWAVE={"JOB_OPTIONS": {"backwave.send_*": {"priority": 7}}},
)
django.setup()
from django.core.management import call_command
from django.utils import timezone
from backwave_django.checks.job_options import check_job_options_match_types
from backwave_django.monitor.stats.attempts import read_job_type_view
assert check_job_options_match_types() == []
call_command("migrate", verbosity=0)
assert read_job_type_view("backwave.send_mail", clock=timezone.now()).declared.priority == 7
"""


def test_options_reach_the_mail_type_before_its_first_use():
    subprocess.run([sys.executable, "-c", BEFORE_ANY_MAIL], check=True)


@pytest.mark.parametrize("size", [1, 200_000])
def test_encrypted_mail_is_erased_with_the_person_it_is_about(smtp, harness, settings, size):
    settings.BACKWAVE = {**settings.BACKWAVE, "SECRET_KEYS": [Fernet.generate_key()]}
    ada, message = User.objects.create(username="ada"), hello(body="x" * size)
    message.backwave_about = ada

    @backwave.job("mail.greet")
    def greet():
        hello("staff@example.com").send()
        message.send()
        mails = backwave.find_jobs(about=ada, type="backwave.send_mail")
        operations.delete(mails, unfinished=True, actor="erasure")

    greet.options(about=ada).enqueue()
    harness.run_until_idle()
    assert smtp.recipients == [["staff@example.com"]]


@pytest.mark.filterwarnings("ignore::django.utils.deprecation.RemovedInDjango70Warning")
def test_project_without_mailers_sends_through_jobs(smtp, harness, settings):
    del settings.MAILERS
    settings.EMAIL_BACKEND = "backwave_django.mail.EmailBackend"
    settings.EMAIL_HOST, settings.EMAIL_PORT = "127.0.0.1", smtp.port
    settings.BACKWAVE = {**settings.BACKWAVE, "MAIL": {"QUEUE": "letters"}}
    mail.send_mail("Hello", "Hello", "shop@example.com", ["ada@example.com"])
    assert (Job.objects.get().queue, smtp.accepted) == ("letters", [])
    harness.advance(seconds=1)
    assert smtp.recipients == [["ada@example.com"]]
