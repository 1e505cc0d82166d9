"""What an attempt leaves in its session of MySQL or MariaDB does not reach the next one."""

import pytest

from tests.support.pumps.dirty_mysql import STATE_LEAKS, connection_number, snapshot_session

pytestmark = pytest.mark.database("mysql")


@pytest.mark.parametrize("way", list(STATE_LEAKS))
def test_nothing_reaches_the_next_attempt(slot, way):
    clean = slot.output(snapshot_session)
    slot.run_attempt(STATE_LEAKS[way])
    assert slot.output(snapshot_session) == clean


def test_each_attempt_has_a_new_session(slot):
    assert slot.output(connection_number) != slot.output(connection_number)
