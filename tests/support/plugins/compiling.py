"""Lets only one process at a time collect a test file.

All workers collect the same files in the same order. In a new checkout, each of them would compile
every file and what it imports. With the lock, the first one does so, and the others use its cache.
"""

import os
from collections.abc import Iterator
lazy import fcntl

import pytest


@pytest.hookimpl(wrapper=True)
def pytest_make_collect_report(collector: pytest.Collector) -> Iterator[None]:
    if os.name != "posix" or not isinstance(collector, pytest.Module):
        return (yield)
    with collector.path.open("rb") as file:
        fcntl.flock(file, fcntl.LOCK_EX)
        return (yield)
