"""Galera: one writer keeps each promise through a failover, and several writers are reported."""

from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, suppress
from datetime import timedelta

import pytest
from django.db import connection, transaction

from backwave_django import monitor
from backwave_django.models import Job, Pump
from backwave_django.monitor.database import database_clock
from backwave_django.store.backends import DATABASES
from backwave_django.store.sql.faults import database_errors
from backwave_django.store.sql.statements import Statement
from tests.release.processes.clusters import jobs, servers

pytestmark = [pytest.mark.database("mysql"), pytest.mark.long]
LOGIN = {"NAME": "shop", "HOST": servers.HOST, "USER": "root", "PASSWORD": ""}


@pytest.fixture
def nodes(need_program):
    need_program("mariadbd")
    if not servers.GALERA.exists():
        pytest.skip("needs the package galera-4, which is not installed")
    if not connection.mysql_is_mariadb:
        pytest.skip("the cluster is one of MariaDB")
    with servers.galera_cluster() as nodes:
        yield nodes


def codes():
    return [alert.code for alert in monitor.compute_alerts(clock=database_clock())]


def test_writer_behind_a_proxy_is_killed_under_load(transactional_db, nodes, shop, need_program):
    with servers.haproxy(need_program("haproxy"), nodes) as port:
        shop.open(**LOGIN, PORT=port)
        for _ in range(3):
            shop.serve()
        shop.order_until(lambda: len(shop.ledger.of("charged")) >= 100)
        nodes[0].stop(crash=True)
        before = len(shop.confirmed)
        shop.order_until(lambda: len(shop.confirmed) > before)
        assert "writers" not in codes()
        shop.order_until(lambda: len(shop.confirmed) >= before + 100)
        shop.audit()
        assert "writers" not in codes()


def test_transaction_of_a_pump_commits_whole_or_raises(transactional_db, nodes):
    add = Statement("UPDATE counter SET n = n + 1 WHERE id = %(id)s")
    rows = [{"id": number} for number in range(1, 21)]

    def count_commits(node):
        connection.settings_dict = connection.settings_dict | LOGIN | {"PORT": node.port}
        options = {"application_name": "", "lease_duration": timedelta(minutes=1), "pooler": False}
        commits = 0
        with closing(DATABASES["mysql"].open_pump_connection("default", **options)) as executor:
            for _ in range(700):
                with suppress(*database_errors()):
                    with executor.transaction():
                        executor.execute_many(add, rows)
                    commits += 1
        return commits

    with nodes[0].connect(database="shop", autocommit=True) as session:
        cursor = session.cursor()
        cursor.execute("CREATE TABLE counter (id int PRIMARY KEY, n int)")
        cursor.executemany("INSERT INTO counter VALUES (%(id)s, 0)", rows)
        with ThreadPoolExecutor(3) as threads:
            commits = sum(threads.map(count_commits, nodes))
        cursor.execute("SET wsrep_sync_wait = 1")
        cursor.execute("SELECT n FROM counter")
        counters = [n for (n,) in cursor]
    print(f"audit: {commits} of 2100 commits, counters {min(counters)} to {max(counters)}")  # noqa: T201
    assert 0 < commits < 2100
    assert counters == [commits] * len(rows)


def test_three_writers_start_no_job_twice_and_are_reported(transactional_db, nodes, shop):
    shop.open(**LOGIN, PORT=nodes[0].port)
    pumps = [shop.serve(slots=20, PORT=node.port) for node in nodes]
    shop.until(lambda: Pump.objects.count() == 3)
    with transaction.atomic():
        for _ in range(3000):
            jobs.charge.enqueue()
    shop.wait_for_all_jobs()
    starts = Counter(entry.job_id for entry in shop.ledger.of("charged"))
    aborts = sum(int(servers.read_status_variable(node, "wsrep_local_bf_aborts")) for node in nodes)
    print(f"audit: {starts.total()} starts of {len(starts)} jobs, {aborts} aborts")  # noqa: T201
    assert aborts
    assert max(starts.values()) == 1
    succeeded = set(Job.objects.filter(state="succeeded").values_list("pk", flat=True))
    print(f"audit: {len(succeeded)} succeeded")  # noqa: T201
    assert succeeded == set(starts)
    assert all("backwave.W064" in each.log for each in pumps)

    shop.until(lambda: "writers" in codes())
    assert "several database servers" in shop.run("backwave_doctor", exits=1)
    assert shop.stop(*pumps[1:]) == [0, 0]
    assert "writers" not in codes()
