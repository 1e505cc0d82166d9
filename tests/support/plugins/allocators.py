"""Gives the child processes of a test marked ``about_memory`` the allocator that users have.

CI runs Python with mimalloc, which is quicker. But it reserves a gigabyte at its start, so a limit
on a process's memory would act differently.
"""

import pytest


@pytest.fixture(autouse=True)
def _usual_allocator(request: pytest.FixtureRequest) -> None:
    if request.node.get_closest_marker("about_memory"):
        request.getfixturevalue("monkeypatch").delenv("PYTHONMALLOC", raising=False)
