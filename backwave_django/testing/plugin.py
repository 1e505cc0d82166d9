"""A pytest fixture.

Load it with ``pytest_plugins = ["backwave_django.testing.plugin"]``.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import TYPE_CHECKING

import pytest

if TYPE_CHECKING:
    from backwave_django.testing.harness import Harness


@pytest.fixture
def backwave_harness(db: None) -> Iterator[Harness]:  # noqa: ARG001 - a fixture by its name
    """Return an open ``Harness`` inside the test's transaction (pytest-django's ``db``).

    Set its ``run_twice``, ``strict``, ``raises`` or ``schedules`` in a test, or for all tests in a
    fixture that overrides this one.
    """
    # Here, because this module is loaded before Django is set up.
    from backwave_django.testing.harness import Harness  # noqa: PLC0415

    with Harness() as harness:
        yield harness
