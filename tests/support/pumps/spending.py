"""A fixture for tests whose pumps run jobs that call ``ctx.spend``."""

import threading

import pytest

from tests.support.waiting import until


@pytest.fixture(autouse=True)
def wait_for_idle_writer():
    """Check that the writer's thread ends, so that no later test gets its connection."""
    yield
    until(lambda: all(each.name != "backwave-spend" for each in threading.enumerate()))
