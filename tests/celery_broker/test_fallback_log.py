"""Which of Celery's errors reach standard error if the project has no handler for them."""

import io
import logging
import sys

import pytest
from celery.utils.log import get_task_logger

from backwave_django.celery_broker.fallback_log import add_fallback_handler


@pytest.fixture
def printed_by(monkeypatch):
    """A function that logs an error in a project without handlers, and returns the output."""

    def log(logger):
        with monkeypatch.context() as patch:
            patch.setattr(sys, "__stderr__", output := io.StringIO())
            for name in (None, "celery", "celery.task"):
                patch.setattr(logging.getLogger(name), "handlers", [logging.NullHandler()])
            add_fallback_handler()
            logger.error("no oil")
        return output.getvalue()

    return log


@pytest.mark.parametrize("is_silenced", [False, True])
def test_error_of_celery_is_printed_unless_it_is_silenced(printed_by, monkeypatch, is_silenced):
    monkeypatch.setattr(logging.getLogger("celery"), "propagate", not is_silenced)
    output = printed_by(logging.getLogger("celery.utils.dispatch.signal"))
    assert ("no oil" in output) is not is_silenced


def test_error_that_a_task_logs_is_not_printed(printed_by):
    assert printed_by(get_task_logger("forge.tasks")) == ""
