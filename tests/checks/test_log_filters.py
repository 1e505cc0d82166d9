"""The check of filters that protect a project's log handlers, but not the stored logs."""

import json
import logging
import re
from logging.handlers import MemoryHandler

import pytest
from django.core import checks
from django.utils.log import CallbackFilter, RequireDebugFalse

from backwave_django.pumps.joblog import JobFilter


def redact(_record):
    return True


def find_errors():
    return [each for each in checks.run_checks(tags=["backwave"]) if each.id == "backwave.E102"]


@pytest.fixture
def add_handler(monkeypatch):
    def add_handler(logger_name, log_filter, *, wrap=lambda handler: handler, formatter=None):
        handler = logging.NullHandler()
        handler.name = "console"
        handler.addFilter(log_filter)
        handler.setFormatter(formatter)
        logger = logging.getLogger(logger_name)
        monkeypatch.setattr(logger, "handlers", [*logger.handlers, wrap(handler)])

    return add_handler


@pytest.mark.parametrize("log_filter", [redact, CallbackFilter(redact)])
@pytest.mark.parametrize("logger", ["", "tests.checks", "payments"])
def test_filter_fails_the_check_until_stored_logs_have_one(
    add_handler, monkeypatch, logger, log_filter
):
    add_handler(logger, log_filter)
    (error,) = find_errors()
    assert error.level == checks.ERROR
    assert "'console'" in error.msg
    monkeypatch.setattr(logging.getLogger("backwave.stored_logs"), "filters", [redact])
    assert find_errors() == []


def test_handler_behind_another_one_counts(add_handler):
    add_handler("", redact, wrap=lambda handler: MemoryHandler(1, target=handler))
    assert find_errors()


@pytest.mark.parametrize("log_filter", [JobFilter(), RequireDebugFalse(), logging.Filter("shop")])
def test_filters_that_are_known_to_redact_nothing_pass(add_handler, log_filter):
    add_handler("", log_filter)
    assert find_errors() == []


def test_handler_of_a_library_passes(add_handler):
    add_handler("django.server", redact)
    assert find_errors() == []


def test_project_that_stores_no_logs_passes(add_handler, settings):
    settings.BACKWAVE = {"HISTORY": "outcomes"}
    add_handler("", redact)
    assert find_errors() == []


class Formatter(logging.Formatter):
    def __init__(self, change, fields="%(job_id)s %(message)s"):
        super().__init__(fields)
        self.change = change

    def format(self, record):
        return self.change(super().format(record))


@pytest.mark.parametrize("pattern", [r"\b\d{16}\b", r"\S+@\S+", r"(?<=password=)\S+"])
def test_formatter_that_redacts_fails_the_check(add_handler, pattern):
    add_handler("", JobFilter(), formatter=Formatter(lambda line: re.sub(pattern, "***", line)))
    (error,) = find_errors()
    assert "'console'" in error.msg


@pytest.mark.parametrize(
    "formatter",
    [
        Formatter(json.dumps),
        Formatter(str.upper),
        Formatter(lambda line: re.sub(r"\d+", "\x1b[36m\\g<0>\x1b[0m", line)),
        Formatter(str, "%(levelname)s"),
        Formatter(str, "%(request)s %(message)s"),
    ],
    ids=["JSON", "capitals", "colours", "no message", "unknown field"],
)
def test_formatter_that_redacts_nothing_passes(add_handler, formatter):
    add_handler("", JobFilter(), formatter=formatter)
    assert find_errors() == []
