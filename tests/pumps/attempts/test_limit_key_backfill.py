"""A limit that is deployed reaches the jobs that were stored without it."""

import asyncio
import threading
from contextvars import ContextVar
from datetime import timedelta

import pytest
from django.db import connection

import backwave_django as backwave
from backwave_django import operations
from backwave_django.core.groups import PumpStopConditions
from backwave_django.models import Job, Lease, Outcome, Pump
from backwave_django.store import default_store
from backwave_django.testing import Harness
from tests.conformance.subjects import locked_row
from tests.support.builders import ACTOR, DAY, pump_info
from tests.support.pumps.running import RunningNode
from tests.support.waiting import PATIENCE_SECONDS, until

VENDOR = backwave.Limit("refiled", 1)
HOURLY = backwave.Limit("refiled", rate="1/hour", strict=False)
gate = threading.Event()
started = []
tenant = ContextVar("tenant", default=None)


def call(customer, number=0):
    started.append(customer)
    assert gate.wait(PATIENCE_SECONDS)


async def acall(customer, number=0):
    await asyncio.to_thread(call, customer)


def read_tenant():
    return tenant.get()


class ApplyTenant:
    def __init__(self, value):
        self.value = value

    def __enter__(self):
        self.reset = tenant.set(self.value)

    def __exit__(self, *_):
        tenant.reset(self.reset)


@pytest.fixture(autouse=True)
def _fresh():
    started.clear()
    gate.set()


def deploy(function=call, **options):
    return backwave.job("refiled.call", **options)(function)


def keys():
    return sorted(Job.objects.values_list("limit_key", flat=True), key=str)


@pytest.mark.django_db(transaction=True)
@pytest.mark.parametrize("function", [call, acall])
def test_stored_jobs_run_one_at_a_time(function):
    deploy(function).enqueue_many([(n,) for n in range(12)])
    deploy(function, limit=VENDOR, at_most_once=True)
    gate.clear()
    with RunningNode(POOL_SIZE=6):
        until(lambda: started and keys() == ["refiled"] * 12 and Lease.objects.count() == 1)
        assert len(started) == 1
        gate.set()
        until(lambda: Job.objects.filter(state="succeeded", spent=0).count() == 12)
    assert sorted(started) == list(range(12))


@pytest.mark.database("postgresql", "mysql")
@pytest.mark.django_db(transaction=True)
def test_job_whose_row_is_locked_for_a_moment_gets_its_key_before_it_is_released():
    is_claimed, has_met_the_lock = threading.Event(), threading.Event()

    def notice_lock(execute, sql, *arguments):
        result = execute(sql, *arguments)
        if "SKIP LOCKED" in sql:
            has_met_the_lock.set()
        return result

    def by(customer):
        connection.execute_wrappers.append(notice_lock)
        is_claimed.set()
        assert gate.wait(PATIENCE_SECONDS)
        return customer

    job = deploy().enqueue(1)
    deploy(limit=backwave.Limit("refiled:*", 1, by=by))
    gate.clear()
    with RunningNode():
        assert is_claimed.wait(PATIENCE_SECONDS)
        with locked_row(Job, id=job.id):
            gate.set()
            assert has_met_the_lock.wait(PATIENCE_SECONDS)
        until(lambda: started)
    assert Outcome.objects.filter(kind="released").count() == 1


@pytest.mark.django_db(transaction=True)
def test_refiled_jobs_do_not_count_for_max_jobs():
    deploy().enqueue_many([(n,) for n in range(5)])
    deploy(limit=VENDOR)
    with RunningNode(stop=PumpStopConditions(max_jobs=3)) as node:
        node.join()
    assert len(started) == 3


@pytest.mark.django_db
@pytest.mark.parametrize("before", [{}, {"share": "customer"}, {"limit": backwave.Limit("old", 9)}])
def test_most_jobs_are_never_claimed_in_vain(before):
    with Harness() as harness:
        deploy(**before).enqueue_many([(n % 3,) for n in range(600)])
        deploy(**before | {"limit": HOURLY})
        harness.run_until_idle()
    assert (len(started), keys()) == (1, ["refiled"] * 600)
    assert Outcome.objects.filter(kind="released").count() <= 8


@pytest.mark.django_db
def test_jobs_that_become_due_later_are_limited_too():
    with Harness() as harness:
        old = deploy()
        later = old.options(delay=timedelta(minutes=5)).enqueue("later")
        old.options(after=later).enqueue("child")
        ended = old.enqueue("requeued")
        ended.cancel(actor="test")
        deploy(limit=VENDOR)
        operations.set_limit("refiled", number=0, actor=ACTOR, now=harness.now)
        harness.advance(hours=1)
        ended.requeue(actor="test")
        old.enqueue("from an old process")
        later.cancel(actor="test")
        later.requeue(actor="test")
        harness.advance(hours=1)
        assert started == []
        operations.set_limit("refiled", number=None, actor=ACTOR, now=harness.now)
        harness.run_until_idle()
    assert (len(started), keys()) == (4, ["refiled"] * 4)


@pytest.mark.django_db
def test_each_job_gets_its_own_key_and_a_failing_one_spoils_no_other(caplog):
    def by(customer):
        return {"a": "a", "b": "b", "free": None}[customer]

    with Harness() as harness:
        deploy().enqueue_many([(name,) for name in ["a", "b", "free", "private"] * 5])
        deploy(limit=backwave.Limit("refiled:*", rate="1/hour", by=by, strict=False))
        harness.run_until_idle()
    assert sorted(started) == ["a", "b", *["free"] * 5, "private"]
    assert set(keys()) == {"refiled:a", "refiled:b", None, "refiled:*"}
    assert "by= raised KeyError" in caplog.text
    assert "private" not in caplog.text


@pytest.mark.django_db
def test_key_is_computed_with_the_values_that_each_job_carries(settings):
    carry = {"tenant": (f"{__name__}.read_tenant", f"{__name__}.ApplyTenant")}
    settings.BACKWAVE = {**settings.BACKWAVE, "CARRY": carry}
    with Harness() as harness:
        for name in ("acme", None, "zeta"):
            with ApplyTenant(name):
                deploy().enqueue(1)
        deploy(limit=backwave.Limit("refiled:*", 1, by=read_tenant))
        harness.run_until_idle()
    assert keys() == [None, "refiled:acme", "refiled:zeta"]


@pytest.mark.django_db
def test_limit_from_the_settings_reaches_stored_jobs(settings):
    deploy().enqueue_many([(1,), (2,)])
    settings.BACKWAVE = {**settings.BACKWAVE, "JOB_OPTIONS": {"refiled.*": {"limit": HOURLY}}}
    with Harness() as harness:
        harness.run_until_idle()
    assert len(started) == 1


@pytest.mark.django_db
def test_job_with_the_key_of_its_limit_is_claimed_once():
    with Harness():
        assert deploy(limit=VENDOR).enqueue(1).wait(1).record.run == 1


@pytest.mark.django_db(transaction=True)
def test_workers_give_back_the_tokens_of_jobs_that_they_refile():
    quota = backwave.Limit("refiled.quota", rate="8/day", strict=False)
    each = backwave.Limit("refiled:*", 1, by=lambda customer: customer)
    deploy(limit=[quota, each]).enqueue_many([(n,) for n in range(6)])
    deploy(limit=[quota, each, VENDOR])
    with RunningNode(POOL_SIZE=6):
        until(lambda: len(started) == 6)


@pytest.mark.django_db
@pytest.mark.parametrize(("suffix", "by"), [("", None), (":*", "customer")])
def test_two_deploys_do_not_undo_each_others_keys(suffix, by):
    old, new = (
        backwave.Limit(name + suffix, rate="1/hour", by=by, strict=False) for name in ("old", "new")
    )
    with Harness() as harness:
        deploy(limit=old).enqueue_many([(1,)] * 30)
        default_store().register(pump_info(lease_duration=DAY), now=harness.now)
        Pump.objects.update(limit_keys={"refiled.call": [old.key]})
        seen = set()
        for limit in (new, old, new, old):
            deploy(limit=limit)
            harness.advance(hours=1)
            seen.update(Job.objects.filter(state="scheduled").values_list("limit_key"))
    assert (len(seen), len(started)) == (1, 8)


@pytest.mark.django_db
def test_former_key_is_dropped_if_all_running_pumps_have_the_new_one():
    with Harness() as harness:
        deploy(limit=backwave.Limit("old", 1)).enqueue_many([(1,)] * 3)
        peer = pump_info(limit_keys={"refiled.call": ("refiled",), "other.type": ("old",)})
        default_store().register(peer, now=harness.now)
        deploy(limit=HOURLY)
        harness.run_until_idle()
    assert keys() == ["refiled"] * 3
