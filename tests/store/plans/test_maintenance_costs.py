"""Maintenance reads a bounded number of rows for each row that it handles."""

from datetime import timedelta

import pytest
from django.db import connection

from backwave_django.jobs.ids import new_id
from backwave_django.models import Job, Lease
from backwave_django.store.sql.statements import Statement
from tests.support.builders import T0
from tests.support.factories import JobFactory, LeaseFactory

pytestmark = pytest.mark.django_db(transaction=True)
postgres = pytest.mark.vendor("postgresql")

LATER = T0 + timedelta(days=365)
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


def test_purge_looks_past_the_jobs_of_an_unfinished_workflow(open_store):
    unfinished = new_id()
    ended(25, workflow=unfinished)
    JobFactory.create(workflow=unfinished)
    ended(15)
    store = open_store()
    assert [store.purge(limit=10, now=LATER).count for _ in range(3)] == [10, 5, 0]
    assert Job.objects.filter(workflow=unfinished).count() == 26


@postgres
@pytest.mark.ci
def test_a_batch_of_expired_leases_does_not_read_the_whole_backlog(open_store):
    jobs = Job.objects.bulk_create(JobFactory.build_batch(600, state="leased", run=1))
    Lease.objects.bulk_create(LeaseFactory.build(job=job, expires_at=T0) for job in jobs)
    store = open_store()
    store.exact = False
    store.expire_leases(limit=10, now=LATER)
    assert rows_read(store, lambda: store.expire_leases(limit=10, now=LATER)) < 1_000
    while store.expire_leases(limit=250, now=LATER).full:
        pass
    assert not Lease.objects.exists()
