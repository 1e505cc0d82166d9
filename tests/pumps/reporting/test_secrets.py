"""Errors that quote a job's secret, in Backwave's log and in the stored traceback."""

from contextlib import contextmanager

import pytest
import structlog
from django.db import transaction

import backwave_django as backwave
from backwave_django.models import Outcome
from tests.support.pumps.atomic import drained

pytestmark = pytest.mark.django_db(transaction=True)

CREDENTIAL = "sk4eC39HqLyjWD"


def refuse(token: str) -> None:
    raise ValueError(f"https://example.com/bot{token}/send was refused")


@backwave.job("secrets.after_commit", atomic=True)
def after_commit(token: str) -> None:
    transaction.on_commit(lambda: refuse(token))


@backwave.job("secrets.bad_delay", retry_delay=lambda _attempt, error: float(str(error)))
def bad_delay(token: str) -> None:
    refuse(token)


def format_error(record):
    """Return the traceback that loguru and structlog print. They know only ``exc_info``."""
    return structlog.processors.format_exc_info(None, "", {"exc_info": record.exc_info})[
        "exception"
    ]


@pytest.mark.parametrize(
    ("job", "line"),
    [(after_commit, "a step after the commit failed"), (bad_delay, "retry_delay of")],
    ids=["on_commit", "retry_delay"],
)
def test_an_error_outside_the_function_is_logged_without_the_secret(job, line, caplog):
    job.enqueue("hunter22")
    drained()
    assert "hunter22" not in caplog.text
    (stack,) = (format_error(record) for record in caplog.records if line in record.message)
    assert "https://example.com/bot********/send was refused" in stack


def test_a_traceback_keeps_the_files_and_functions_that_a_secret_happens_to_name(caplog):
    bad_delay.enqueue("reporting")
    drained()
    (stack,) = (
        format_error(each) for each in caplog.records if "failed on attempt 1" in each.message
    )
    assert "bot********/send" in stack
    assert f'File "{__file__}"' in stack
    assert "botreporting/send" in Outcome.objects.get().traceback


@pytest.mark.parametrize(
    ("quoted", "shown"),
    [
        ("https://example.com/?api_key={}&page=2", "https://example.com/?api_key=********&page=2"),
        ("https://ada:{}@example.com/", "https://********@example.com/"),
    ],
    ids=["query", "password"],
)
@pytest.mark.parametrize("place", ["function", "on_commit", "carried value"])
def test_a_credential_that_is_no_argument_is_masked_in_the_log(
    place, quoted, shown, *, caplog, settings, monkeypatch
):
    def fetch():
        raise OSError(f"401 for url: {quoted.format(CREDENTIAL)}")

    @contextmanager
    def applied(_value):
        yield
        fetch()

    def call_api():
        if place == "function":
            fetch()
        elif place == "on_commit":
            transaction.on_commit(fetch)

    if place == "carried value":
        monkeypatch.setitem(globals(), "applied", applied)
        carry = {"value": ("os.getpid", f"{__name__}.applied")}
        settings.BACKWAVE = {**settings.BACKWAVE, "CARRY": carry}
    backwave.job("secrets.call_api", atomic=True)(call_api).enqueue()
    drained()
    assert f"OSError: 401 for url: {shown}" in caplog.text
    assert CREDENTIAL not in caplog.text
