"""Error reports with variables do not show the arguments of jobs."""

import logging

import pytest
from cryptography.fernet import Fernet
from django.db import transaction
from django.tasks import task
from django.views.debug import ExceptionReporter
from django.views.decorators.debug import sensitive_variables

import backwave_django as backwave
from tests.jobs.tasks.conftest import run, run_with_a_pump  # noqa: F401 - a fixture

TOKEN = "".join(reversed("2retnuh"))  # Reports show source lines too.
ONCE = backwave.Retry(max_attempts=1)


def fail(token):
    shop = "".join(reversed("emca"))
    try:
        {}[len(token) + len(shop)]
    except KeyError as error:
        raise ExceptionGroup("failed", [error]) from error


def fail_while_handling(token):
    try:
        {}[len(token)]
    except KeyError:
        raise ValueError("failed")  # noqa: B904 - the first error is only its context


@sensitive_variables("token")
def marked(token):
    fail(token)


@sensitive_variables("token")
async def on_loop(token):
    raise ValueError(len(token))


@task
@sensitive_variables("token")
def marked_task(token):
    fail(token)


#: These are declared in their test, because the checks of all others would ask for keys.
WITH_SECRETS = {"secret": fail, "both": marked, "context": fail_while_handling}
JOBS = {
    "marked": backwave.job("variables.marked", retry=ONCE)(marked),
    "atomic": backwave.job("variables.atomic", atomic=True, retry=ONCE)(marked),
    "async": backwave.job("variables.async", retry=ONCE)(on_loop),
    "delay": backwave.job("variables.delay", retry_delay=lambda _n, _error: 1 / 0)(marked),
    "task": marked_task,
}


@pytest.fixture
def reports(settings):
    """What ``AdminEmailHandler(include_html=True)`` would attach to its mails."""
    settings.BACKWAVE = {**settings.BACKWAVE, "SECRET_KEYS": [Fernet.generate_key()]}
    found = []

    class Reporter(logging.Handler):
        def emit(self, record):
            if record.exc_info:
                found.append(ExceptionReporter(None, *record.exc_info).get_traceback_html())

    handler = Reporter()
    loggers = [logging.getLogger(name) for name in ("backwave", "django.tasks", "django_tasks")]
    for logger in loggers:
        logger.addHandler(handler)
    yield found
    for logger in loggers:
        logger.removeHandler(handler)


@pytest.mark.parametrize("kind", [*WITH_SECRETS, *JOBS])
def test_report_has_the_lines_of_the_failure_but_not_the_token(kind, reports, run):  # noqa: F811
    declare = backwave.job(f"variables.{kind}", secret=["token"], retry=ONCE)
    (JOBS.get(kind) or declare(WITH_SECRETS[kind])).enqueue(TOKEN)
    run()
    assert reports
    assert [report.count(TOKEN) for report in reports] == [0] * len(reports)
    assert "test_variables.py" in reports[0]
    assert ("&#x27;acme&#x27;" in reports[0]) == (kind not in {*WITH_SECRETS, "async"})


@pytest.mark.django_db(transaction=True)
def test_report_of_a_failed_commit_callback_has_no_secret(reports):
    @backwave.job("variables.callback", secret=["token"], atomic=True)
    def commit(token):
        transaction.on_commit(lambda: fail(token))

    commit.enqueue(TOKEN)
    run_with_a_pump()
    assert [report.count(TOKEN) for report in reports] == [0]
