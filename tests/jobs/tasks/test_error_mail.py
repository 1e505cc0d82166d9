"""What Django's own logging does with a failed task, in a project that has ``ADMINS``."""

import logging
import socket

import pytest
from cryptography.fernet import Fernet
from django.tasks import task
from django.tasks.signals import task_finished

import backwave_django as backwave
from backwave_django.models import Job, Outcome

PIN = "hunter2hunter2"


@pytest.fixture(autouse=True)
def _admins(settings):
    settings.ADMINS = ["ops@example.com"]
    settings.BACKWAVE = {**settings.BACKWAVE, "SECRET_KEYS": [Fernet.generate_key()]}


@pytest.fixture
def connect():
    receivers = []

    def connect(receiver):
        receivers.append(receiver)
        task_finished.connect(receiver)

    yield connect
    for receiver in receivers:
        task_finished.disconnect(receiver)


def log_in(pin):
    raise backwave.GiveUp(f"{pin} was refused")


def enqueue_log_in():
    task(backwave.job_options("error_mail.log_in", secret=["pin"])(log_in)).enqueue(PIN)


def test_mail_about_a_failed_task_has_the_masked_traceback(run, mailoutbox, caplog):
    enqueue_log_in()
    run()
    (mail,) = mailoutbox
    assert "GiveUp: ******** was refused" in mail.body
    assert "in log_in" in mail.body
    assert PIN not in mail.subject + mail.body + caplog.text


def test_filter_that_is_added_after_the_first_task_applies_too(run, mailoutbox, monkeypatch):
    enqueue_log_in()
    run()
    logger = logging.getLogger("django.tasks")
    monkeypatch.setattr(logger, "filters", [*logger.filters, lambda _record: False])
    enqueue_log_in()
    run()
    assert (Job.objects.filter(state="dead_lettered").count(), len(mailoutbox)) == (2, 1)


def test_record_that_an_earlier_filter_has_renamed_is_still_mailed(run, mailoutbox, monkeypatch):
    def rename(record):
        record.name = "django.jobs"
        return True

    enqueue_log_in()
    run()
    logger = logging.getLogger("django.tasks")
    monkeypatch.setattr(logger, "filters", [rename, *logger.filters])
    enqueue_log_in()
    run()
    assert len(mailoutbox) == 2


def test_mail_about_a_failed_receiver_is_masked_too(run, mailoutbox, connect):
    def broken(**_details):
        raise ValueError(f"could not report {PIN}")

    connect(broken)
    enqueue_log_in()
    run()
    _about_task, about_receiver = mailoutbox
    assert "could not report ********" in about_receiver.subject
    assert PIN not in about_receiver.subject + about_receiver.body


def test_mail_server_that_is_down_changes_no_outcome_and_skips_no_receiver(run, settings, connect):
    heard = []
    connect(lambda task_result, **_details: heard.append(task_result.status.name))
    with socket.socket() as unheard:
        unheard.bind(("127.0.0.1", 0))
        options = dict(zip(("host", "port"), unheard.getsockname(), strict=True))
        settings.MAILERS = {"default": {"OPTIONS": options}}
        enqueue_log_in()
        run()
    assert Job.objects.get().state == "dead_lettered"
    assert Outcome.objects.get().error_class.endswith("GiveUp")
    assert heard == ["FAILED"]
