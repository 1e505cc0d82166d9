"""Skips the tests whose ``platform`` mark names another kind of system."""

import os
import sys

import pytest

IS_AVAILABLE = {"posix": os.name == "posix", "linux": sys.platform == "linux"}


def pytest_itemcollected(item: pytest.Item) -> None:
    for name in {mark.args[0] for mark in item.iter_markers("platform")}:
        if not IS_AVAILABLE[name]:
            item.add_marker(pytest.mark.skip(reason=f"needs a {name} system"))
