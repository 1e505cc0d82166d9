"""A fixture that holds a folder's tests to what ``Harness(strict=True)`` demands."""

import pytest

from backwave_django.testing.mistakes import MistakeCollector


@pytest.fixture(autouse=True)
def no_likely_mistakes():
    """Fail on any warning of a likely mistake in this process, with or without a harness."""
    collector = MistakeCollector(is_enabled=True)
    with collector.listen():
        yield
    collector.raise_if_any()
