import pytest

from backwave_django.testing import Harness
from tests.release.actions.world import World


@pytest.fixture
def world(db, admin_client):
    with Harness(raises=False, schedules=False) as harness:
        yield World(harness, admin_client)
