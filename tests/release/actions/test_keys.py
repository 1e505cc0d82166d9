"""Cancelling, superseding and requeuing jobs that have a unique key."""

from concurrent.futures import ThreadPoolExecutor
from contextlib import closing

import pytest
from django.db import connections, transaction

import backwave_django as backwave
from backwave_django import operations
from backwave_django.core import bounds
from backwave_django.models import Job
from backwave_django.store import default_store
from tests.release.actions.world import WAYS, give_up, manage
from tests.support.builders import claim_request, failed


@pytest.mark.parametrize("policy", ["allow_after_failure", "allow", "replace"])
def test_successor_of_a_cancelled_running_job_runs(world, policy):
    job, states = world.start("unique", if_duplicate=policy), []

    def cancel_and_enqueue():
        job.cancel(actor="ada")
        states.append(world.subject.enqueue("second").state)
        give_up()

    world.hooks["first"] = cancel_and_enqueue
    world.finish()
    assert (states, world.done) == (["awaiting"], ["second"])


def test_commands_say_what_to_do_about_a_cancelled_job_that_hangs(world):
    job, outputs = world.start("plain"), []
    world.hooks["first"] = lambda: outputs.extend(
        manage(name, job.id) for name in ("backwave_cancel", "backwave_why")
    )
    world.finish()
    assert ["restart its worker" in output for output in outputs] == [True, True]


@pytest.mark.parametrize("way", WAYS)
def test_dead_line_is_requeued_in_its_order_across_batches(world, monkeypatch, way):
    monkeypatch.setattr(bounds, "MAX_BATCH", 2)
    world.hooks = dict.fromkeys(range(5), give_up)
    jobs = [world.helper.options(unique="key", if_duplicate="wait").enqueue(n) for n in range(5)]
    world.finish()
    if way == "handle":
        operations.requeue(jobs[::-1], actor="ada")
    elif way == "command":
        manage("backwave_requeue", "--state=dead-lettered")
    else:
        values = {"action": "requeue", "seen": 0, "everything": 1}
        world.client.post("/admin/backwave/job/", values)
    world.finish()
    assert world.done == [0, 1, 2, 3, 4]


def test_superseding_cancels_the_parts(world):
    job = world.start("gathering", unique="key", if_duplicate="supersede")
    world.subject.enqueue("second")
    world.finish()
    assert (job.refresh().cause, world.done) == ("superseded", ["part of second", "second"])


def test_superseded_job_gathers_nothing_before_its_pump_hears_of_it(world):
    @backwave.job("actions.late", unique="key", if_duplicate="supersede")
    def late(version):
        if version == 1:
            late.enqueue(2)
        backwave.current().gather("parts", [world.helper.s(version)])

    job = late.enqueue(1)
    world.finish()
    assert (job.refresh().state, world.done) == ("cancelled", [2])


def test_superseding_is_rolled_back_with_its_transaction(world):
    world.start("gathering", unique="key", if_duplicate="supersede")
    with transaction.atomic():
        world.subject.enqueue("second")
        transaction.set_rollback(True)
    world.finish()
    assert world.done == ["part of first", "first"]


@pytest.mark.django_db(transaction=True)
@pytest.mark.parametrize("is_pump_running", [False, True])
def test_of_concurrent_enqueues_the_last_to_commit_is_left(is_pump_running):
    @backwave.job("actions.latest", unique="key", if_duplicate="supersede")
    def latest(): ...

    committed = []

    def enqueue(_thread):
        with closing(connections["default"]):
            for _ in range(10):
                with transaction.atomic():
                    committed.append(latest.enqueue().id)

    store = default_store()
    with ThreadPoolExecutor(4) as threads:
        enqueuers = [threads.submit(enqueue, number) for number in range(4)]
        while is_pump_running and not all(enqueuer.done() for enqueuer in enqueuers):
            for job in store.claim(claim_request("default"), now=store.clock()).jobs:
                assert Job.objects.filter(state="leased").count() == 1
                while Job.objects.filter(state="leased").exists():  # A report skips locked rows.
                    store.report([failed(job, due_at=store.clock())], now=store.clock())
            store.settle(limit=100, now=store.clock())
    assert [enqueuer.exception() for enqueuer in enqueuers] == [None] * 4
    store.settle(limit=100, now=store.clock())
    left = Job.objects.exclude(state="cancelled").get()
    assert (left.pk, left.state, len(committed)) == (committed[-1], "scheduled", 40)


@pytest.mark.parametrize(("policy", "payments"), [("allow_after_failure", 1), ("allow", 2)])
def test_key_still_counts_a_cancelled_job_that_succeeds(world, policy, payments):
    @backwave.job("actions.pay", unique="key", if_duplicate=policy)
    def pay():
        world.work("pay")
        return len(world.done)

    job, successors = pay.enqueue(), []

    def cancel_and_enqueue():
        job.cancel(actor="ada")
        successors.append(pay.enqueue())
        world.helper.options(after=successors).enqueue("ship")

    world.hooks["pay"] = cancel_and_enqueue
    world.finish()
    assert world.done == ["pay"] * payments + ["ship"]
    assert successors[0].refresh().output == payments
    assert ("did not run" in world.page(successors[0])) == (payments == 1)


def test_superseded_running_job_names_its_successor(world):
    job, successors = world.start("unique", if_duplicate="supersede"), []

    def supersede():
        successors.append(world.subject.enqueue("second"))
        give_up()

    world.hooks["first"] = supersede
    world.finish()
    assert f"Job {successors[0].id} superseded" in manage("backwave_why", job.id)
