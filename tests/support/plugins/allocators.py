"""Gives the child processes of some tests the allocator that users have.

CI runs Python with mimalloc and huge pages, which is quicker. But that reserves a gigabyte at the
start, so the limits in a test marked ``about_memory`` would act differently. And the first use of
a huge page may stall a process, which a sensitive test cannot afford.
"""

import pytest


@pytest.fixture(autouse=True)
def _usual_allocator(request: pytest.FixtureRequest) -> None:
    is_sensitive = any(mark.kwargs.get("sensitive") for mark in request.node.iter_markers("cost"))
    if is_sensitive or request.node.get_closest_marker("about_memory"):
        request.getfixturevalue("monkeypatch").delenv("PYTHONMALLOC", raising=False)
