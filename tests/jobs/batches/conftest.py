import pytest

from backwave_django.testing import Harness


@pytest.fixture
def harness(db):
    with Harness(raises=False) as opened:
        yield opened


@pytest.fixture
def calls():
    """The lists with which a test's function has been called."""
    return []
