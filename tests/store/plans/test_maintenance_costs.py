"""Maintenance reads a bounded number of rows for each row that it handles."""

from datetime import timedelta
from unittest.mock import patch

import environ
import pytest
from django.core.management import call_command
from django.db import connection

from backwave_django.core.bounds import SWEEP_BATCH
from backwave_django.jobs.ids import new_id
from backwave_django.models import Dependency, Job, Lease, SettleQueue
from backwave_django.store.endings.settling import settle_dependents
from backwave_django.store.sql.statements import Statement
from tests.support.builders import PUMP, T0, heartbeat_request
from tests.support.databases import database_server
from tests.support.factories import DependencyFactory, JobFactory, LeaseFactory
from tests.support.store import maintenance_costs, production

pytestmark = pytest.mark.django_db(transaction=True)
postgres = pytest.mark.database("postgresql")

LATER = T0 + timedelta(days=365)
#: The buffers on PostgreSQL, or rows on MySQL, that each unit of maintenance may read.
BUDGETS = {
    "heartbeat": 400,
    "start of a pump": 100,
    "lease of a dead pump": 80,
    "expired lease": 60,
    "settled parent or late job": 160,
    "purged job": 120,
    "run of a schedule": 50,
    "idle round of sweeps": 5_000,
    "job kept past its retention": 20,
}
ROWS_READ = Statement(
    "SELECT sum(seq_tup_read + idx_tup_fetch)::int FROM pg_stat_xact_user_tables"
    " WHERE relname IN ('backwave_job', 'backwave_lease')"
)


def rows_read(store, act):
    with store.executor.transaction():
        ((before,),) = store.executor.fetch(ROWS_READ, {})
        act()
        ((after,),) = store.executor.fetch(ROWS_READ, {})
    return after - before


def ended(count, **fields):
    Job.objects.bulk_create(JobFactory.build_batch(count, state="succeeded", **fields))


@postgres
@pytest.mark.parametrize("has_statistics", [False, True])
def test_purge_reads_a_workflow_once_and_not_for_each_of_its_jobs(open_store, has_statistics):
    ended(600, workflow=new_id())
    JobFactory.create(workflow=new_id())
    if has_statistics:
        with connection.cursor() as cursor:
            cursor.execute("ANALYZE backwave_job")
    store = open_store()
    assert rows_read(store, lambda: store.purge(limit=300, now=LATER)) < 15 * 600
    assert Job.objects.count() == 301


@postgres
@pytest.mark.slow
@pytest.mark.parametrize("has_join", [False, True])
def test_later_batches_of_a_purge_do_not_read_the_workflow_again(open_store, has_join):
    workflow = new_id()
    ended(1_000, workflow=workflow, terminal_at=T0 - timedelta(days=1))
    if has_join:
        parents = list(Job.objects.all())
        join = JobFactory.create(state="succeeded", workflow=workflow)
        Dependency.objects.bulk_create(
            DependencyFactory.build(parent=parent, child=join, settled=True) for parent in parents
        )
    store = open_store()
    store.purge(limit=10, now=LATER)
    assert rows_read(store, lambda: store.purge(limit=10, now=LATER)) < 500
    assert Job.objects.count() == 980 + has_join


def test_purge_looks_past_the_jobs_of_an_unfinished_workflow(open_store):
    unfinished = new_id()
    ended(25, workflow=unfinished)
    JobFactory.create(workflow=unfinished)
    ended(15)
    store = open_store()
    assert [store.purge(limit=10, now=LATER).count for _ in range(3)] == [10, 5, 0]
    assert Job.objects.filter(workflow=unfinished).count() == 26


@postgres
@pytest.mark.slow
def test_a_batch_of_expired_leases_does_not_read_the_whole_backlog(open_store):
    jobs = Job.objects.bulk_create(JobFactory.build_batch(600, state="leased", run=1))
    Lease.objects.bulk_create(
        LeaseFactory.build(job=job, pump_id=PUMP, expires_at=T0) for job in jobs
    )
    store = open_store()
    store.expire_leases(limit=10, now=LATER)
    assert rows_read(store, lambda: store.expire_leases(limit=10, now=LATER)) < 1_000
    while store.expire_leases(limit=250, now=LATER).full:
        pass
    assert not Lease.objects.exists()


@pytest.fixture
def leases_after_idle_time():
    """Many leases in tables that had pages but no rows when they were analysed."""
    production.truncate()
    LeaseFactory.create()
    production.delete_all()
    production.analyze()
    jobs = Job.objects.bulk_create(JobFactory.build_batch(600, state="leased", run=1))
    leases = [LeaseFactory.build(job=job, pump_id=PUMP, expires_at=LATER) for job in jobs]
    return [lease.pk for lease in Lease.objects.bulk_create(leases)]


@postgres
@pytest.mark.slow
@pytest.mark.parametrize("orphans", [0, 100])
def test_sweep_does_not_read_all_leases_for_each_job(store, leases_after_idle_time, orphans):
    Lease.objects.filter(pk__in=leases_after_idle_time[:orphans]).delete()
    assert rows_read(store, lambda: store.expire_leases(limit=250, now=T0)) < 10 * 600
    assert Job.objects.filter(state="leased").count() == 600 - orphans


@postgres
@pytest.mark.slow
def test_heartbeat_does_not_read_all_leases_for_each_lease(store, leases_after_idle_time):
    request = heartbeat_request(*leases_after_idle_time)
    assert rows_read(store, lambda: store.heartbeat(request, now=T0)) < 10 * 600
    assert not Lease.objects.filter(expires_at=LATER).exists()


@pytest.mark.database("mysql")
@pytest.mark.long
def test_mysql_does_not_sort_the_whole_backlog_for_a_batch_of_expired_leases(open_store):
    jobs = Job.objects.bulk_create(JobFactory.build_batch(600, state="leased", run=1))
    Lease.objects.bulk_create(
        LeaseFactory.build(job=job, pump_id=PUMP, expires_at=T0) for job in jobs
    )
    store = open_store()
    store.expire_leases(limit=10, now=LATER)
    meter = maintenance_costs.ReadMeter(store)
    expired = store.expire_leases(limit=10, now=LATER).count
    assert meter.take(expired).per_unit < BUDGETS["expired lease"]


def test_each_batch_of_a_purge_starts_after_the_jobs_that_must_stay(open_store):
    unfinished = new_id()
    ended(25, workflow=unfinished, terminal_at=T0 - timedelta(days=1))
    last = JobFactory.create(workflow=unfinished)
    ended(25)
    store = open_store()
    assert store.purge(limit=10, now=LATER).count == 10
    last.delete()
    assert store.purge(limit=10, now=LATER).count == 10
    assert Job.objects.filter(workflow=unfinished).count() == 25
    # The backlog does not end before it has looked at them again.
    assert [store.purge(limit=10, now=LATER).count for _ in range(4)] == [10, 10, 10, 0]


@pytest.fixture
def swept(open_store):
    """A store that has swept a settle queue of three pages, whose parent has not ended."""
    parent = JobFactory.create()
    SettleQueue.objects.bulk_create(
        SettleQueue(parent_id=parent.pk) for _ in range(3 * SWEEP_BATCH)
    )
    store = open_store()
    assert store.settle(limit=SWEEP_BATCH, now=T0).count == 0
    return store


def test_the_next_sweep_finds_children_that_were_left_over_behind_a_long_queue(swept):
    edge = DependencyFactory.create(parent__state="succeeded")
    SettleQueue.objects.filter(pk=SettleQueue.objects.order_by("pk")[SWEEP_BATCH + 9].pk).update(
        parent_id=edge.parent_id
    )
    with swept.executor.transaction():
        settle_dependents(swept, [edge.parent_id], now=T0, bound=0)
    assert swept.settle(limit=SWEEP_BATCH, now=T0).count == 1
    assert Job.objects.get(pk=edge.child_id).state == "scheduled"


@pytest.mark.parametrize("page", [0, 1, 2])
def test_sweeps_find_an_old_row_whose_parent_has_ended_within_one_walk(swept, page):
    edge = DependencyFactory.create(parent__state="succeeded")
    row = SettleQueue.objects.order_by("pk")[page * SWEEP_BATCH + 9]
    SettleQueue.objects.filter(pk=row.pk).update(parent_id=edge.parent_id)
    assert sum(swept.settle(limit=SWEEP_BATCH, now=T0).count for _ in range(2)) == 1
    assert Job.objects.get(pk=edge.child_id).state == "scheduled"


@pytest.fixture
def own_postgresql_server(transactional_db, monkeypatch):
    """Keep other tests' transactions away. In any database, they make reads pass more dead rows."""
    if connection.vendor != "postgresql":
        yield
        return
    monkeypatch.delenv("DATABASE_URL")
    connection.close()
    with (
        database_server("postgresql") as server,
        patch.dict(connection.settings_dict, environ.Env.db_url_config(server.url)),
    ):
        call_command("migrate", verbosity=0)
        yield
        connection.close()


@pytest.mark.long
@pytest.mark.database("postgresql", "mysql")
@pytest.mark.usefixtures("own_postgresql_server")
@pytest.mark.parametrize("statistics", maintenance_costs.STATISTICS)
def test_no_step_of_maintenance_walks_over_a_large_table(statistics):
    costs = maintenance_costs.measure(40_000, statistics=statistics, workflow_size=200, scale=4)
    over = {
        step: (cost.per_unit, cost.reads.most_common(2))
        for step, cost in costs.items()
        if not 0 < cost.per_unit < BUDGETS[step]
    }
    assert over == {}
