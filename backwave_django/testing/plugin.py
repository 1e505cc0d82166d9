"""A pytest fixture.

Load it with ``pytest_plugins = ["backwave_django.testing.plugin"]``.
"""

from __future__ import annotations

from collections.abc import Iterator

import pytest

# Not the harness itself: pytest reads each name of this module before Django is set up.
from backwave_django import testing


@pytest.fixture
def backwave_harness(db: None) -> Iterator[testing.Harness]:  # noqa: ARG001 - a fixture by its name
    """Return an open ``Harness`` inside the test's transaction (pytest-django's ``db``).

    Set its ``run_twice``, ``strict``, ``raises`` or ``schedules`` in a test, or for all tests in a
    fixture that overrides this one.
    """
    with testing.Harness() as harness:
        yield harness
