"""However a connection returns to Django's pool, the next attempt gets a clean session."""

from concurrent.futures import ThreadPoolExecutor

import pytest
from django.db import close_old_connections, connection, connections, transaction

from backwave_django.pumps.sessions.threads import close_connections_on_thread_exit
from tests.support.pumps.dirty_postgresql import job_running_sql, pid, snapshot_session

pytestmark = [pytest.mark.slow, pytest.mark.database("postgresql")]

leave_state = job_running_sql("SET search_path = 'tenant'; SELECT pg_advisory_lock(4712)")


@pytest.fixture(autouse=True)
def _pool_of_one(set_up, slot):
    set_up(OPTIONS={"pool": {"min_size": 1, "max_size": 1}})
    yield
    connections.create_connection("default").close_pool()


def close():
    connection.close()


def close_in_transaction():
    with transaction.atomic():
        connection.close()


@pytest.mark.parametrize("mode", ["fresh", "persistent", "new_session"])
@pytest.mark.parametrize("end", [close, close_in_transaction, close_old_connections])
def test_closed_connection_leaks_nothing(slot, end):
    clean = slot.output(snapshot_session)
    assert slot.output(lambda: [leave_state(), end(), snapshot_session()])[-1] == clean
    slot.output(lambda: [leave_state(), end()])
    assert slot.output(snapshot_session) == clean


def test_closed_connection_is_still_reused(slot):
    assert len({slot.output(lambda: [pid(), close()])[0] for _ in range(3)}) == 1


@pytest.mark.parametrize("end", [close, list])
def test_thread_of_a_job_leaks_nothing(slot, end):
    def use_thread():
        with ThreadPoolExecutor(1) as thread:
            thread.submit(lambda: [leave_state(), end()]).result()

    close_connections_on_thread_exit()
    clean = slot.output(snapshot_session)
    slot.output(use_thread)
    assert slot.output(snapshot_session) == clean
