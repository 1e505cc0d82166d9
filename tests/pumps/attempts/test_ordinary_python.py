"""Job functions may use libraries, threads and transactions as any other code does."""

import asyncio
from concurrent.futures import ThreadPoolExecutor
from datetime import timedelta

import pytest
from async_lru import alru_cache
from django.contrib.auth.models import Group
from django.db import connection, connections, transaction
from django.utils import timezone
from psycopg_pool import AsyncConnectionPool

import backwave_django as backwave
from backwave_django.core.groups import PumpStopConditions
from backwave_django.models import Job, Outcome
from tests.support.pumps.attempts import temporary_job_type
from tests.support.pumps.running import RunningNode
from tests.support.pumps.shared_state import BEGUN, GO, SEEN
from tests.support.waiting import until

pytestmark = pytest.mark.django_db(transaction=True)

DRAIN = PumpStopConditions(when_idle=True)
ONCE = backwave.Retry(max_attempts=1)


def drain(**settings):
    with RunningNode(stop=DRAIN, **settings) as running:
        assert running.join() == 0


@pytest.mark.database("postgresql")
def test_pool_that_the_first_job_opens_serves_later_jobs(database_url):
    pool = AsyncConnectionPool(database_url, min_size=0, max_size=2, open=False, timeout=10)

    async def body(last: int) -> None:
        await pool.open()
        async with pool.connection() as first:
            await first.execute("SELECT 1")
            if last:
                async with pool.connection():  # Only a worker of the pool can open this one.
                    pass
        if last:
            await pool.close()

    with temporary_job_type(body, retry=ONCE) as job:
        job.enqueue_many([(0,), (1,)])
        drain(POOL_SIZE=1)
    assert [job.state for job in Job.objects.all()] == ["succeeded"] * 2


def test_cached_call_outlives_the_job_that_started_it():
    @alru_cache
    async def count() -> int:
        BEGUN.set()
        await asyncio.to_thread(GO.wait, 60)
        return await Group.objects.acount()

    async def body() -> int:
        SEEN.append("waiting")
        return await count()

    with temporary_job_type(body, retry=ONCE) as job, RunningNode():
        first = job.enqueue()
        BEGUN.wait(30)
        others = job.enqueue_many([()] * 3)
        until(lambda: len(SEEN) == 4)
        first.cancel(actor="test")
        until(lambda: first.refresh().state == "cancelled")
        GO.set()
        until(lambda: not Job.objects.filter(terminal_at=None).exists())
    assert [handle.refresh().output for handle in others] == [0, 0, 0]


@pytest.mark.database("postgresql")
def test_connections_of_the_threads_of_a_job_return_to_the_pool(monkeypatch):
    def body() -> int:
        with ThreadPoolExecutor(1) as threads:
            return threads.submit(Group.objects.count).result()

    connection.close()
    pool = {"min_size": 1, "max_size": 3, "timeout": 5}
    with monkeypatch.context() as patch, temporary_job_type(body, retry=ONCE) as job:
        patch.setitem(connection.settings_dict["OPTIONS"], "pool", pool)
        patch.setitem(connection.settings_dict, "CONN_MAX_AGE", 0)
        try:
            job.enqueue_many([()] * 6)
            drain(POOL_SIZE=1)
        finally:
            connections.close_all()
            connection.close_pool()
    assert [job.output for job in Job.objects.all()] == ["0"] * 6


@pytest.mark.database("sqlite")
def test_timeout_ends_a_job_whose_lock_the_pump_is_waiting_for():
    def locks() -> None:
        with transaction.atomic():
            Group.objects.create(name="held")
            BEGUN.set()
            backwave.current().wait(600)

    with (
        temporary_job_type(locks, retry=ONCE, timeout=1) as job,
        temporary_job_type(lambda: BEGUN.wait(30)) as other,
    ):
        handle = job.enqueue()
        other.enqueue()
        drain(LEASE_DURATION=6_000)  # The pump would wait a sixth of this.
    assert handle.refresh().cause == "timed_out"


def test_job_that_no_pump_could_run_starts_with_a_new_pump():
    with temporary_job_type(lambda: None) as job:
        waits, retries = job.enqueue(), job.enqueue()
        Job.objects.update(due_at=timezone.now() + timedelta(hours=1))
        since = timezone.now() - timedelta(minutes=1)
        Job.objects.filter(pk=waits.id).update(unroutable_since=since)
        drain()
    assert [outcome.job_id for outcome in Outcome.objects.all()] == [waits.id]
    assert Job.objects.get(pk=waits.id).due_at == since
    assert retries.refresh().state == "scheduled"
