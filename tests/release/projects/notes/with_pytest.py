"""A user's tests for pytest-django."""

import pytest
from django.contrib.auth.models import Group
from notes.jobs import create_group

pytest_plugins = ["backwave_django.testing.plugin"]


def test_rolled_back(backwave_harness):
    create_group.enqueue("editors")
    backwave_harness.run_until_idle()
    assert Group.objects.get().name == "editors"


@pytest.mark.parametrize("_turn", range(3))
def test_flushed(transactional_db, backwave_harness, _turn):
    test_rolled_back(backwave_harness)
