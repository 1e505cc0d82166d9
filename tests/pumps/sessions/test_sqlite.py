"""What an attempt leaves in its SQLite connection does not reach the next one."""

import pytest
from django.contrib.auth.models import Group

from tests.support.pumps.dirty_sqlite import (
    STATE_LEAKS,
    connection_number,
    snapshot_session,
    unread_select,
)

pytestmark = pytest.mark.database("sqlite")


@pytest.mark.parametrize("way", list(STATE_LEAKS))
def test_nothing_reaches_the_next_attempt(slot, way):
    clean = slot.output(snapshot_session)
    assert slot.output(snapshot_session) == clean
    slot.run_attempt(STATE_LEAKS[way])
    assert slot.output(snapshot_session) == clean
    assert slot.output(Group.objects.count) == 0


def test_connection_is_kept_for_the_next_attempt(slots):
    assert {slot.output(connection_number) for slot in slots} == {
        slots[0].output(connection_number)
    }


def test_connection_with_an_unread_select_is_closed(slot):
    before = slot.output(connection_number)
    slot.output(unread_select)
    assert slot.output(connection_number) != before
