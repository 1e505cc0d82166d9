"""Under ``run_twice``, the outbox has the mail that production would send."""

import logging
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager

import pytest
from django.core import mail
from django.db import transaction
from django.test import override_settings
from django.test.utils import setup_test_environment, teardown_test_environment

import backwave_django as backwave
from backwave_django.mail import EmailBackend
from backwave_django.testing import Harness
from tests.mail.conftest import BACKWAVE_BACKEND, SMTP_BACKEND

pytestmark = pytest.mark.django_db


class ProjectBackend(EmailBackend):
    pass


class MailHandler(logging.Handler):
    def emit(self, _record):
        send()


@contextmanager
def project_with(backend):
    """Set the tests up again, as Django's runner does for a project with this email backend."""
    mailers = {"default": {"BACKEND": backend}, "direct": {"BACKEND": SMTP_BACKEND}}
    values = {"MAILERS": mailers}
    teardown_test_environment()
    try:
        with override_settings(**values):
            setup_test_environment(debug=False)
            try:
                yield
            finally:
                teardown_test_environment()
    finally:
        setup_test_environment(debug=False)


def send(subject="Receipt", **options):
    mail.send_mail(subject, "", "shop@example.com", ["ada@example.com"], **options)


def send_from_thread():
    with ThreadPoolExecutor() as pool:
        pool.submit(send).result()


def count_receipts(function, *, backend=BACKWAVE_BACKEND, atomic=True):
    with project_with(backend), Harness(run_twice=True, strict=True) as harness:
        outbox = mail.outbox  # pytest-django's fixture holds on to the list too.
        send("Welcome")
        backwave.job("receipt", atomic=atomic)(function).enqueue()
        assert harness.run_until_idle() == 2
        assert outbox[0].subject == "Welcome"
        return len(outbox) - 1


@pytest.mark.parametrize("backend", [BACKWAVE_BACKEND, f"{__name__}.ProjectBackend"])
def test_queued_mail_is_rolled_back_with_its_job(backend):
    assert count_receipts(send, backend=backend) == 1


def test_mail_after_the_commit_is_sent_once():
    assert count_receipts(lambda: transaction.on_commit(send)) == 1


@pytest.mark.parametrize(
    ("function", "options"),
    [
        (send, {"backend": SMTP_BACKEND}),
        (send, {"backend": "only_in_production.EmailBackend"}),
        (send, {"atomic": False}),
        (send_from_thread, {}),
        (lambda: MailHandler().emit(None), {}),
    ],
)
def test_real_duplicate_still_shows(function, options):
    assert count_receipts(function, **options) == 2


def test_duplicate_from_a_mailer_that_does_not_queue_still_shows():
    assert count_receipts(lambda: send(using="direct")) == 2
