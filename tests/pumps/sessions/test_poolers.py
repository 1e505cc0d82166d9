"""Which connections to PgBouncer attempts reuse, and what its other clients notice of that."""

from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from functools import partial
from threading import Barrier

import psutil
import psycopg
import pytest
from django.db import connection, connections

from backwave_django.core.groups import PumpStopConditions
from backwave_django.pumps.sessions import backoff, pool, poolers
from backwave_django.store.backends.postgresql.endpoints import verified_session_poolers
from backwave_django.store.sql.faults import is_transient
from testproject.devpgbouncer import POOL_SIZE
from tests.pumps.sessions.conftest import client_id, output_of, run_in_all_slots, setting
from tests.release.processes.faults.pausing import sleep_for
from tests.support.pumps.dirty_postgresql import (
    KEPT_WITHOUT_RESET,
    STATE_LEAKS,
    job_running_sql,
    snapshot_session,
)
from tests.support.pumps.running import RunningNode
from tests.support.waiting import until

pytestmark = [pytest.mark.slow, pytest.mark.database("postgresql")]
in_both_modes = pytest.mark.parametrize("mode", ["fresh", "persistent"])
persistent = pytest.mark.parametrize("mode", ["persistent"])


def count_connections(slot):
    """Return how many connections five attempts use, after one that may examine the pooler."""
    slot.output(client_id)
    return len({slot.output(client_id) for _ in range(5)})


@pytest.fixture
def state_session_mode(settings):
    """State that the pooler is in session mode, and let a pump verify that."""

    def state():
        settings.BACKWAVE = {"DIRECT_DATABASE": "default"}
        with RunningNode(stop=PumpStopConditions(when_idle=True)) as node:
            node.join()

    yield state
    verified_session_poolers.clear()


@pytest.mark.parametrize("lines", ["", "server_round_robin = 1", "server_reset_query_always = 1"])
def test_connection_to_a_transaction_pooler_is_reused(use_pooler, slot, lines):
    use_pooler(settings=lines)
    assert count_connections(slot) == 1


@in_both_modes
def test_slots_need_one_connection_each_and_none_when_idle(
    use_pooler, slots, sessions, monkeypatch
):
    pooler = use_pooler()

    def count_clients():
        sockets = psutil.Process().net_connections()
        return sum(each.raddr == ("127.0.0.1", pooler.port) for each in sockets)

    for _ in range(3):
        run_in_all_slots(slots, client_id)
        assert count_clients() <= len(slots)
    assert count_clients() > 0
    monkeypatch.setattr(pool, "MAX_IDLE_SECONDS", 0)
    sessions.close_idle()
    assert count_clients() == 0


def test_connection_to_a_session_pooler_is_not_reused(use_pooler, slot, set_up):
    use_pooler(mode="session")
    set_up(DISABLE_SERVER_SIDE_CURSORS=True)
    assert count_connections(slot) == 5


def test_connection_that_prepares_statements_is_not_reused(use_pooler, slot, set_up):
    use_pooler()
    set_up(OPTIONS={"server_side_binding": True, "prepare_threshold": 5})
    assert count_connections(slot) == 5


def test_reuse_ends_when_the_pooler_comes_back_in_session_mode(use_pooler, slot):
    pooler = use_pooler()
    assert count_connections(slot) == 1
    pooler._mode = "session"
    pooler.restart()
    assert count_connections(slot) == 5


def test_nothing_that_belongs_to_a_client_reaches_the_next_attempt(use_pooler, slot, set_up):
    use_pooler()
    set_up(OPTIONS={"application_name": "shop"})  # Without one, even new clients inherit another's.
    tracked = ("application_name = 'a'", "DateStyle = 'ISO, DMY'", "client_encoding = 'LATIN1'")
    leaks = {name: leak for name, leak in STATE_LEAKS.items() if name not in KEPT_WITHOUT_RESET}
    clean = slot.output(snapshot_session)
    for name, leak in (leaks | {each: job_running_sql(f"SET {each}") for each in tracked}).items():
        assert count_connections(slot) == 1
        slot.run_attempt(leak)
        assert slot.output(snapshot_session) == clean, name


@in_both_modes
@pytest.mark.parametrize("options", [{}, {"pool": {"min_size": 1, "max_size": 1}}], ids=list)
def test_first_attempt_after_a_restart_of_the_pooler_succeeds(use_pooler, slot, set_up, options):
    pooler = use_pooler()
    set_up(OPTIONS=options)
    try:
        count_connections(slot)
        pooler.restart()
        assert count_connections(slot) <= 2
    finally:
        connections.create_connection("default").close_pool()


@pytest.mark.parametrize("pool_mode", ["transaction", "session"])
def test_keepalives_are_not_set_on_a_poolers_sessions(use_pooler, slot, pool_mode):
    use_pooler(mode=pool_mode)
    assert slot.output(partial(setting, "tcp_keepalives_idle")) != "30"


@pytest.mark.parametrize("pool_mode", ["transaction", "session"])
def test_keepalives_are_set_only_if_the_stated_session_mode_is_true(
    use_pooler, slot, pool_mode, state_session_mode
):
    use_pooler(mode=pool_mode)
    state_session_mode()
    is_set = slot.output(partial(setting, "tcp_keepalives_idle")) == "30"
    assert is_set is (pool_mode == "session")


@in_both_modes
@pytest.mark.parametrize("pool_mode", ["transaction", "session"])
def test_pooler_is_noticed_and_other_clients_keep_their_locks(
    use_pooler, slot, pool_mode, state_session_mode
):
    pooler = use_pooler(mode=pool_mode)
    state_session_mode()  # Rightly or not.
    with psycopg.connect(pooler.url, autocommit=True) as other:
        other.execute("SELECT pg_advisory_lock(4711)")
        count_connections(slot)
        with connection.cursor() as cursor:
            cursor.execute(
                "SELECT count(*) FROM pg_locks l JOIN pg_database d ON d.oid = l.database "
                "WHERE l.objid = 4711 AND d.datname = current_database()"
            )
            assert cursor.fetchone() == (1,)


@persistent
def test_session_is_reset_behind_a_verified_session_pooler(
    use_pooler, slot, set_up, state_session_mode, monkeypatch
):
    monkeypatch.setattr(poolers, "_TURN_SECONDS", 600)
    use_pooler(mode="session")
    set_up(OPTIONS={"application_name": "it's 100% ours"})
    state_session_mode()
    clean = slot.output(snapshot_session)
    for name, leak in STATE_LEAKS.items():
        assert count_connections(slot) == 1
        slot.run_attempt(leak)
        assert slot.output(snapshot_session) == clean, name


@pytest.mark.parametrize(("mode", "lines"), [("persistent", ""), ("fresh", "server_reset_query =")])
def test_job_gets_a_turn_when_other_jobs_keep_a_session_pool_busy(use_pooler, slots, lines):
    use_pooler(mode="session", settings=lines)
    for _ in range(2):
        run_in_all_slots(slots[:POOL_SIZE], client_id)
    late = []

    def start_another_job():
        late.append(slots[-1].start(client_id))
        sleep_for(0.3)  # It finds no idle connection, and opens one.

    barrier = Barrier(POOL_SIZE, action=start_another_job, timeout=30)
    run_in_all_slots(slots[:POOL_SIZE], lambda: [client_id(), barrier.wait()])
    until(lambda: slots[0].output(client_id) and late[0].done())
    assert output_of(late[0].result())


@persistent
def test_website_gets_a_turn_when_busy_jobs_fill_a_session_pool(use_pooler, slots):
    pooler = use_pooler(mode="session")
    run_in_all_slots(slots[:POOL_SIZE], client_id)

    def request():
        with closing(psycopg.connect(pooler.url, autocommit=True)) as site:
            return site.execute("SELECT 1").fetchone()

    with ThreadPoolExecutor(1) as thread:
        response = thread.submit(request)
        until(lambda: run_in_all_slots(slots[:POOL_SIZE], client_id) and response.done())
    assert response.result() == (1,)


def test_session_that_the_server_ends_behind_a_pooler_is_a_temporary_fault(use_pooler):
    with closing(psycopg.connect(use_pooler().url)) as client:
        ((backend,),) = client.execute("SELECT pg_backend_pid()")
        job_running_sql(f"SELECT pg_terminate_backend({backend}, 5000)")()
        sleep_for(0.1)  # The pooler adds an error of its own to the server's.
        with pytest.raises(psycopg.Error) as caught:
            client.commit()
    assert is_transient(caught.value)


@persistent
def test_no_connection_is_kept_after_a_session_pooler_has_refused_one(
    use_pooler, slots, caplog, monkeypatch
):
    monkeypatch.setattr(backoff, "_wait_logger", backoff._ConnectionWaitLogger())
    use_pooler(mode="session", settings="max_client_conn = 1")
    late = []

    def start_another_job():
        client_id()
        late.append(slots[1].start(client_id))
        until(lambda: "refuses more connections" in caplog.text)

    slots[0].output(start_another_job)
    assert output_of(late[0].result(30))
    assert count_connections(slots[0]) == 5
