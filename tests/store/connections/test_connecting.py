"""Pumps connect as Django does: through the project's engine, and past its receivers."""

from concurrent.futures import ThreadPoolExecutor
from threading import Event, Thread

import pytest
from django.db import connection, connections
from django.db.backends.signals import connection_created

import backwave_django as backwave
from backwave_django.core.errors import StoreUnavailable
from backwave_django.core.groups import PumpStopConditions
from backwave_django.pumps.node.listeners import PostgresListener
from backwave_django.store.sql.statements import Statement
from tests.support.builders import T0, claim_request
from tests.support.pumps.running import RunningNode
from tests.support.store.token_engine.base import OUTAGES

pytestmark = pytest.mark.django_db(transaction=True)


@backwave.job("connecting.show", retry=backwave.Retry(max_attempts=1))
def show(setting: str) -> str:
    with connection.cursor() as cursor:
        cursor.execute("SELECT current_setting(%s)", [setting])
        return cursor.fetchone()[0]


@backwave.job("connecting.add_one")
def add_one(number: int) -> int:
    return number + 1


def outputs_of_four(setting):
    """Run jobs in turn, so that the later ones get a session that was kept."""
    handles = [show.enqueue(setting) for _ in range(4)]
    with RunningNode(stop=PumpStopConditions(when_idle=True), POOL_SIZE=1) as node:
        node.join()
    return [handle.refresh().output for handle in handles]


@pytest.fixture
def on_connect():
    """Run a statement on each new connection, as receivers do that ignore their argument."""
    statements = []

    def receive(**_):
        with connection.cursor() as cursor:
            for statement in statements:
                cursor.execute(statement)

    connection_created.connect(receive)
    yield statements.append
    connection_created.disconnect(receive)
    connection.close()


@pytest.fixture
def token_engine(monkeypatch):
    """Let threads that start from now on use another engine."""
    now = connections.settings["default"]
    changed = {
        "ENGINE": "tests.support.store.token_engine",
        "USER": "nobody",
        "FETCHED": now["USER"],
    }
    monkeypatch.setitem(connections.settings, "default", now | changed)


@pytest.mark.database("postgresql")
def test_jobs_run_in_the_schema_that_a_receiver_chooses(on_connect):
    with connection.cursor() as cursor:
        cursor.execute("ALTER SCHEMA public RENAME TO chosen")
    try:
        on_connect("SET search_path TO chosen")
        connection.close()
        assert outputs_of_four("search_path") == ["chosen"] * 4
    finally:
        with connection.cursor() as cursor:
            cursor.execute("ALTER SCHEMA chosen RENAME TO public")


@pytest.mark.database("sqlite")
def test_pragmas_of_a_receiver_hold_but_not_its_timeout(on_connect, open_store):
    on_connect("PRAGMA synchronous = FULL")
    on_connect("PRAGMA busy_timeout = 99000")
    asked = Statement("SELECT * FROM pragma_synchronous, pragma_busy_timeout")
    assert open_store().executor.fetch(asked, {}) == [(2, 10_000)]


@pytest.mark.database("postgresql")
def test_engine_sets_up_the_sessions_of_the_pump_and_of_each_attempt(token_engine):
    assert outputs_of_four("app.region") == ["north"] * 4


@pytest.mark.database("postgresql")
def test_pump_outlasts_an_engine_that_gets_no_token(token_engine, open_store):
    OUTAGES.append(TimeoutError("no token"))
    store = open_store()
    with ThreadPoolExecutor(1) as thread:
        with pytest.raises(StoreUnavailable, match="no token"):
            thread.submit(store.claim, claim_request(), now=T0).result()
        assert not thread.submit(store.claim, claim_request(), now=T0).result().jobs


@pytest.mark.database("postgresql")
def test_listener_connects_through_the_engine_once_it_gets_a_token(token_engine):
    OUTAGES.append(TimeoutError("no token"))
    listener, is_back = PostgresListener(using="default"), Event()
    thread = Thread(target=listener.run, args=[lambda _hint: is_back.set()], daemon=True)
    thread.start()
    try:
        assert is_back.wait(20)
    finally:
        listener.close()
        thread.join(20)


@pytest.mark.database("mysql")
def test_pump_reads_all_rows_whatever_limit_its_session_begins_with(monkeypatch):
    handles = [add_one.enqueue(number) for number in range(4)]
    options = {**connection.settings_dict["OPTIONS"], "init_command": "SET sql_select_limit = 1"}
    monkeypatch.setitem(connection.settings_dict, "OPTIONS", options)
    with RunningNode(stop=PumpStopConditions(when_idle=True)) as node:
        node.join()
    assert [handle.refresh().output for handle in handles] == [1, 2, 3, 4]
