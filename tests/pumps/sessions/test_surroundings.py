"""Kept PostgreSQL sessions among servers that hang and restart, poolers, receivers and forks."""

import os
import warnings
from functools import partial

import pytest
from django.contrib.auth.models import Group
from django.db.backends.signals import connection_created

from backwave_django.core.driver import events as e
from backwave_django.pumps.sessions import pool
from tests.pumps.sessions.conftest import setting
from tests.support.pumps.dirty_postgresql import job_running_sql, pid

pytestmark = [pytest.mark.slow, pytest.mark.database("postgresql")]


@pytest.fixture
def own_server(set_up, postgres_server):
    """Let attempts use a server that is not the test's, and may be stopped."""
    set_up(
        NAME="postgres", HOST="127.0.0.1", PORT=postgres_server.port, USER="postgres", PASSWORD=""
    )
    return postgres_server


def test_server_that_hangs_holds_up_no_outcome(own_server, slot, long_reset_timeout):
    slot.output(pid)
    before = slot.output(pid)

    def suspend() -> None:
        pid()
        own_server.suspend()

    long_reset_timeout.undo()
    assert isinstance(slot.run_attempt(suspend), e.AttemptSucceeded)
    own_server.resume()
    assert slot.output(pid) != before


def test_first_attempt_after_a_restart_succeeds(own_server, slot):
    before = [slot.output(pid) for _ in range(2)]
    own_server.restart()
    assert slot.output(pid) not in before


def test_settings_of_a_receiver_apply_in_each_attempt(slot, settings):
    told = []

    def choose_schema(sender: type, connection: object, **_: object) -> None:
        told.append(sender)
        job_running_sql("SET search_path TO information_schema")()

    connection_created.connect(choose_schema)
    try:
        found = [slot.output(partial(setting, "search_path")) for _ in range(4)]
    finally:
        connection_created.disconnect(choose_schema)
    assert found == ["information_schema"] * 4
    assert len(told) == 4


def test_custom_settings_are_empty_and_not_absent(slot):
    slot.output(pid)
    assert slot.output(partial(setting, "app.tenant")) is None
    slot.output(job_running_sql("SET app.tenant = 7"))
    assert slot.output(partial(setting, "app.tenant")) == ""


@pytest.mark.platform("posix")
def test_child_of_a_job_function_has_sessions_of_its_own(slot):
    slot.output(pid)
    waiting = slot.output(pid)

    def fork() -> list[int]:
        with warnings.catch_warnings():
            warnings.simplefilter("ignore", DeprecationWarning)  # the test's process has threads
            child = os.fork()
        if not child:
            os._exit(0 if Group.objects.count() == 0 and pid() != waiting else 1)
        code = os.waitstatus_to_exitcode(os.waitpid(child, 0)[1])
        return [code, pid()]

    assert slot.output(fork) == [0, waiting]


def test_session_ends_with_its_age_and_without_work(slot, sessions, set_up, monkeypatch):
    slot.output(pid)
    kept = slot.output(pid)
    sessions.close_idle()
    assert slot.output(pid) == kept
    monkeypatch.setattr(pool, "MAX_IDLE_SECONDS", 0)
    sessions.close_idle()
    assert slot.output(pid) != kept
    set_up(CONN_MAX_AGE=1e-9)
    sessions.close_idle()
    assert len({slot.output(pid) for _ in range(3)}) == 3


def test_session_keeps_the_options_of_the_project(slot, set_up, monkeypatch):
    with monkeypatch.context() as patch:
        patch.setenv("PGOPTIONS", "-c search_path=information_schema")
        found = [slot.output(partial(setting, "search_path")) for _ in range(3)]
    set_up(OPTIONS={"options": "-c search_path=pg_catalog"})
    found += [slot.output(partial(setting, "search_path")) for _ in range(3)]
    assert found == ["information_schema"] * 3 + ["pg_catalog"] * 3


@pytest.mark.parametrize(("options", "seconds"), [("", "30"), ("-c tcp_keepalives_idle=77", "77")])
def test_server_has_keepalives_from_the_first_attempt_on(slot, set_up, options, seconds):
    set_up(OPTIONS={"options": options})
    found = [slot.output(partial(setting, "tcp_keepalives_idle")) for _ in range(3)]
    assert found == [seconds] * 3
