"""What an attempt leaves in its PostgreSQL session does not reach the next one."""

from contextlib import nullcontext, suppress
from typing import Any

import pytest
from django.contrib.auth.models import Group
from django.db import IntegrityError, connection, connections, transaction

from tests.pumps.sessions.conftest import run_in_all_slots
from tests.support.pumps.dirty_postgresql import STATE_LEAKS, pid, snapshot_session

pytestmark = pytest.mark.database("postgresql")

#: Where sessions come from, and what Django is told for it.
OPTIONS: dict[str, dict[str, Any]] = {
    "kept": {},
    "kept and prepared": {"server_side_binding": True, "prepare_threshold": 0},
    "pooled by Django": {"pool": {"min_size": 1, "max_size": 1, "timeout": 20}},
}


@pytest.fixture(params=list(OPTIONS))
def options(request, monkeypatch, transactional_db):
    # Not in the dict of the test's own connection: that was not opened so.
    values = {**connection.settings_dict, "OPTIONS": OPTIONS[request.param]}
    monkeypatch.setitem(connections.settings, "default", values)
    yield request.param
    ours: Any = connections.create_connection("default")
    ours.close_pool()


@pytest.mark.parametrize("way", list(STATE_LEAKS))
def test_nothing_reaches_the_next_attempt(options, slot, way):
    if (options, way) == ("kept and prepared", "PREPARE"):
        pytest.skip("what is prepared stays, which is what the option is for")
    slot.run_attempt(pid)  # the first session is not kept, and differs in its keepalives
    clean = slot.output(snapshot_session)
    assert slot.output(snapshot_session) == clean
    slot.run_attempt(STATE_LEAKS[way])
    assert slot.output(snapshot_session) == clean


def test_session_is_kept_for_the_next_attempt(options, slot):
    slot.output(pid)
    assert slot.output(pid) == slot.output(pid)


def test_sessions_are_as_many_as_attempts_at_the_same_time(slots):
    slots[0].output(pid)
    assert len({slot.output(pid) for slot in slots}) == 1


def test_first_attempts_succeed_after_all_sessions_were_cut(slots):
    for _ in range(2):
        run_in_all_slots(slots, pid)
    pids = run_in_all_slots(slots, pid)
    assert len(set(pids)) == len(slots)
    with connection.cursor() as cursor:
        cursor.execute(
            "SELECT count(pg_terminate_backend(pid, 5000)) FROM pg_stat_activity "
            "WHERE pid = ANY(%s)",
            [pids],
        )
        assert cursor.fetchone() == (len(slots),)
    for slot in slots:
        slot.output(pid)


@pytest.mark.parametrize("block", [nullcontext, transaction.atomic])
def test_caught_integrity_error_costs_no_connection(slot, block):
    def create_duplicate():
        with suppress(IntegrityError), block():
            Group.objects.create(name="twice")
        return pid()

    slot.output(create_duplicate)
    assert len({slot.output(create_duplicate) for _ in range(5)}) == 1
