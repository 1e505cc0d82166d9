"""A fixture for tests whose pumps run jobs that call ``ctx.spend``."""

import threading

import pytest

from backwave_django.pumps.attempts import expense_writer
from tests.support.waiting import until


@pytest.fixture(autouse=True)
def wait_for_idle_writer(monkeypatch):
    """Check that the writer's thread ends, so that no later test gets its connection."""
    monkeypatch.setattr(expense_writer, "_IDLE_SECONDS", 0.2)
    yield
    until(lambda: all(each.name != "backwave-spend" for each in threading.enumerate()))
