"""What an attempt leaves in its session of MySQL or MariaDB does not reach the next one."""

import pytest
from django.db import connection, connections

from tests.pumps.sessions.conftest import together
from tests.pumps.sessions.dirty_mysql import WAYS, look, number

pytestmark = pytest.mark.vendor("mysql")


@pytest.mark.parametrize("way", list(WAYS))
def test_nothing_reaches_the_next_attempt(slot, way):
    first, clean = slot.output(number), slot.output(look)
    assert (slot.output(look), slot.output(number)) == (clean, first)
    slot.ended(WAYS[way])
    assert slot.output(look) == clean


@pytest.mark.parametrize(
    ("options", "variable", "value"),
    [
        ({"init_command": "SET time_zone = '+01:00'"}, "time_zone", "+01:00"),
        ({"init_command": "DO 1; SET time_zone = '+01:00'"}, "time_zone", "+01:00"),
        (
            {"init_command": "SET NAMES utf8mb4 COLLATE utf8mb4_bin, wait_timeout = 99"},
            "wait_timeout",
            "99",
        ),
        ({"sql_mode": "STRICT_ALL_TABLES"}, "sql_mode", "STRICT_ALL_TABLES"),
        ({"collation": "utf8mb4_bin"}, "collation_connection", "utf8mb4_bin"),
    ],
)
def test_options_outlive_the_reset(monkeypatch, slot, options, variable, value):
    values = {**connection.settings_dict, "OPTIONS": options}
    monkeypatch.setitem(connections.settings, "default", values)
    first, new = slot.output(lambda: [number(), look()])
    assert dict(new["variables"])[variable] == value
    slot.ended(WAYS["session variables"])
    assert slot.output(lambda: [number(), look()]) == [first, new]


def test_session_is_kept_for_the_next_attempt(slots):
    assert len({slot.output(number) for slot in slots}) == 1


def test_first_attempts_succeed_after_all_sessions_were_cut(slots):
    cut = set(together(slots, number))
    assert len(cut) == len(slots)
    with connection.cursor() as cursor:
        for session in cut:
            cursor.execute("KILL %s", [session])
    assert cut.isdisjoint(slot.output(number) for slot in slots)
