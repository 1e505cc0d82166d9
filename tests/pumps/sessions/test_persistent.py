"""Sessions that ``CONNECTIONS = "persistent"`` keeps, although it cannot reset them."""

from functools import partial
from itertools import count

import psycopg
import pytest
from asgiref.sync import sync_to_async
from django.contrib.auth.models import Group
from django.db import connection, connections
from prometheus_client import REGISTRY

import backwave_django as backwave
from backwave_django.pumps.sessions import pool
from testproject.devmysql import PrivateMySQL
from tests.pumps.sessions.conftest import client_id, setting
from tests.release.processes.faults.pausing import sleep_for
from tests.support.pumps import dirty_mysql
from tests.support.pumps.dirty_postgresql import job_running_sql
from tests.support.pumps.running import RunningNode

pytestmark = [pytest.mark.slow, pytest.mark.database("postgresql", "mysql")]
on_mysql = pytest.mark.database("mysql")
on_postgresql = pytest.mark.database("postgresql")


@pytest.fixture
def mode(set_up):
    pytest.importorskip("django_prometheus")
    set_up(ENGINE=f"django_prometheus.db.backends.{connection.vendor}")
    return "persistent"


def test_metrics_count_one_connection_and_every_query(slot):
    def read_metrics():
        labels = {"alias": "default", "vendor": connection.vendor}
        names = ("django_db_new_connections_total", "django_db_execute_total")
        return [REGISTRY.get_sample_value(name, labels) for name in names]

    slot.output(Group.objects.count)
    opened, executed = read_metrics()
    for _ in range(5):
        slot.output(Group.objects.count)
    assert read_metrics() == [opened, executed + 5]


def test_transaction_that_django_does_not_know_ends_with_its_attempt(slot):
    slot.output(job_running_sql("BEGIN", "INSERT INTO auth_group (name) VALUES ('open')"))
    assert slot.output(Group.objects.count) == 0


def test_connection_that_the_server_has_closed_is_replaced(slot):
    kill = "KILL %d" if connection.vendor == "mysql" else "SELECT pg_terminate_backend(%d, 5000)"
    first = slot.output(client_id)
    job_running_sql(kill % first)()
    assert slot.output(client_id) != first


def test_idle_and_expired_connections_are_closed(slot, sessions, set_up, monkeypatch):
    first = slot.output(client_id)
    monkeypatch.setattr(pool, "MAX_IDLE_SECONDS", 0)
    sessions.close_idle()
    set_up(CONN_MAX_AGE=1e-9)
    assert len({first, slot.output(client_id), slot.output(client_id)}) == 3


def test_receiver_that_can_run_only_once_per_session_keeps_working(slot, on_connect):
    on_connect(job_running_sql("CREATE TEMPORARY TABLE scratch (a int)"))
    assert [slot.output(Group.objects.count) for _ in range(3)] == [0] * 3


def test_new_password_keeps_the_connection(slot, set_up):
    first = slot.output(client_id)
    set_up(PASSWORD="rotated")  # noqa: S106 - not a real one
    assert slot.output(client_id) == first


@on_postgresql
def test_what_the_engine_sets_up_serves_each_attempt(slot, monkeypatch):
    engine, numbers = type(connections.create_connection("default")), count(1)
    original = engine.get_new_connection

    def get_new_connection(self, parameters):
        raw, self.number = original(self, parameters), next(numbers)
        raw.execute("SET app.region = 'north'")
        raw.commit()
        return raw

    monkeypatch.setattr(engine, "get_new_connection", get_new_connection)
    found = [slot.output(lambda: [setting("app.region"), connection.number]) for _ in range(3)]
    assert found == [["north", 1]] * 3


@on_postgresql
def test_each_attempt_assumes_the_role(slot, set_up):
    set_up(OPTIONS={"assume_role": "pg_read_all_data"})
    slot.output(job_running_sql("RESET ROLE"))
    assert slot.output(partial(setting, "role")) == "pg_read_all_data"


@on_postgresql
def test_connection_to_a_postgresql_that_became_read_only_is_replaced(
    slot, set_up, postgres_server
):
    set_up(NAME="postgres", HOST="127.0.0.1", PORT=postgres_server.port, USER="postgres")
    first = slot.output(client_id)
    with psycopg.connect(postgres_server.url(), autocommit=True) as admin:
        admin.execute("SET default_transaction_read_only = off")
        try:
            admin.execute("ALTER SYSTEM SET default_transaction_read_only = on")
            admin.execute("SELECT pg_reload_conf()")
            sleep_for(0.5)
            assert len({first, slot.output(client_id), slot.output(client_id)}) == 3
        finally:
            admin.execute("ALTER SYSTEM RESET default_transaction_read_only")
            admin.execute("SELECT pg_reload_conf()")


@on_mysql
def test_connection_to_a_mysql_that_became_read_only_is_replaced(slot, set_up):
    with PrivateMySQL("mariadb" if connection.mysql_is_mariadb else "mysql") as server:
        set_up(NAME="mysql", HOST="127.0.0.1", PORT=server.port, USER="root", PASSWORD="")
        first = slot.output(client_id)
        with server.connect() as admin:
            admin.query("SET GLOBAL read_only = ON")
        sleep_for(0.1)
        assert len({first, slot.output(client_id), slot.output(client_id)}) == 3


@on_mysql
def test_mysql_keeps_only_what_django_keeps_between_requests(slot):
    clean = slot.output(dirty_mysql.snapshot_session)
    for name in dirty_mysql.STATE_LEAKS.keys() - dirty_mysql.KEPT_WITHOUT_RESET:
        slot.run_attempt(dirty_mysql.STATE_LEAKS[name])
        assert slot.output(dirty_mysql.snapshot_session) == clean, name


def create_table_and_fail():
    job_running_sql("CREATE TEMPORARY TABLE scratch (a int)")()
    raise ValueError("before the cleanup")


async def acreate_table_and_fail():
    await sync_to_async(create_table_and_fail)()


@pytest.mark.parametrize("function", [create_table_and_fail, acreate_table_and_fail])
def test_session_ends_with_code_that_fails_before_its_cleanup(transactional_db, mode, function):
    job = backwave.job("persistent.fail", retry=backwave.Retry(1))(function)
    with RunningNode(POOL_SIZE=1, CONNECTIONS=mode):
        attempts = [each.wait(30).history().attempts[0] for each in job.enqueue_many([()] * 2)]
    assert [attempt.failure.message for attempt in attempts] == ["before the cleanup"] * 2
