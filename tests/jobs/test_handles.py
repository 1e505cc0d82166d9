"""A job as its caller sees it."""

import asyncio
import threading
import time
from datetime import timedelta
from typing import Any
from uuid import UUID

import pytest
from asgiref.sync import async_to_sync, sync_to_async
from django.db import connection, transaction

import backwave_django as backwave
from backwave_django.core.actions import ActionResult
from backwave_django.core.errors import InsideTransaction, InvalidOption, JobGone, WaitTimeout
from backwave_django.core.lifecycle.states import Cause, JobState
from backwave_django.models import Job, OperatorAction
from backwave_django.monitor.database import database_clock
from backwave_django.store import default_store
from tests.support.builders import claim_request, succeeded, uid


@backwave.job("tests.handle.send", queue="tests.handle")
def send(order_id: int, password: str = "") -> Any:
    """A body that never runs here."""


def run_one(output):
    """Claim the oldest job and report it succeeded, as a pump does."""
    store = default_store()
    now = database_clock() + timedelta(seconds=1)
    (leased,) = store.claim(claim_request("tests.handle", limit=1), now=now).jobs
    store.report([succeeded(leased, output=output)], now=now)


@pytest.mark.django_db
def test_handle_reports_the_current_state_of_the_job():
    handle = send.enqueue(1)
    assert (handle.state, handle.cause, handle.output) == (JobState.SCHEDULED, None, None)
    run_one('{"paid":{"$decimal":"0.10"}}')
    assert handle.state is JobState.SCHEDULED
    assert handle.refresh() is handle
    assert (handle.state, handle.cause) == (JobState.SUCCEEDED, Cause.SUCCEEDED)
    assert str(handle.output["paid"]) == "0.10"
    assert (handle.record.run, handle.record.spent) == (1, 0)
    assert handle.record.terminal_at is not None


@pytest.mark.django_db
def test_it_can_be_made_of_an_id():
    first = send.options(priority=5, tags={"tenant": "acme"}).enqueue(1)
    for handle in (backwave.JobHandle(first.id), backwave.JobHandle(str(first.id))):
        assert handle == first
        assert hash(handle) == hash(first)
        assert handle.state is JobState.SCHEDULED
        assert (handle.record.priority, handle.record.tags) == (5, {"tenant": "acme"})
    with pytest.raises(ValueError, match="job_id='42': use all 36 characters"):
        backwave.JobHandle("42")


@pytest.mark.django_db
def test_a_job_that_is_not_there_is_gone():
    handle = backwave.JobHandle(uid(1))
    for look in (handle.refresh, lambda: handle.state, lambda: handle.output):
        with pytest.raises(JobGone, match=str(uid(1))):
            look()


@pytest.mark.django_db
def test_no_text_of_a_handle_shows_the_payload():
    handle = send.enqueue(1, password="hunter2")  # noqa: S106 - what must not be seen
    handle.refresh()
    assert "hunter2" not in f"{handle!r} {handle} {handle.record!r} {send!r}"
    assert repr(handle) == f"<JobHandle {handle.id}>"


@pytest.mark.django_db
def test_cancelling_records_the_actor():
    handle = send.enqueue(1)
    answer = handle.cancel(actor="support", reason="paid by cash")
    assert (answer.result, answer.state) == (ActionResult.DONE, JobState.CANCELLED)
    assert handle.refresh().cause is Cause.OPERATOR
    action = OperatorAction.objects.get(target=str(handle.id))
    assert (action.actor_name, action.reason) == ("support", "paid by cash")
    assert handle.cancel(actor="support").result is ActionResult.REFUSED


@pytest.mark.django_db
@pytest.mark.parametrize(
    ("given", "option", "hint"),
    [
        ({"actor": ""}, "actor", "a name of 1 to 150 characters"),
        ({"actor": "a" * 151}, "actor", "a name of 1 to 150 characters"),
        ({"actor": "a\0"}, "actor", "a name of 1 to 150 characters"),
        ({"actor": backwave.Actor(name="ada")}, "actor", "a name of 1 to 150 characters"),
        ({"actor": "ada", "reason": "\ud800"}, "reason", "without NUL or lone surrogates"),
        ({"actor": "ada", "reason": None}, "reason", "without NUL or lone surrogates"),
    ],
)
def test_actor_and_reason_must_be_storable_text(given, option, hint):
    handle = send.enqueue(1)
    for of in (handle, backwave.WorkflowHandle(uid(1))):
        with pytest.raises(InvalidOption, match=hint) as refusal:
            of.cancel(**given)
        assert refusal.value.option == option
    assert handle.refresh().state is JobState.SCHEDULED


@pytest.mark.django_db
def test_it_explains_why_the_job_stands_where_it_stands():
    handle = send.options(delay=timedelta(hours=1)).enqueue(1, password="hunter2")  # noqa: S106
    reasons = handle.explain()
    assert [(reason.code, reason.blocks) for reason in reasons] == [
        ("not_due", True),
        ("no_pump", True),
    ]
    assert all(isinstance(reason, backwave.Reason) for reason in reasons)
    assert "hunter2" not in str(reasons)
    handle.cancel(actor="support")
    (ended,) = handle.explain()
    assert (ended.code, ended.text) == ("ended", "An operator cancelled the job.")


@pytest.mark.django_db
def test_it_explains_which_job_replaced_it():
    first = send.options(unique="tests.handle.explain", if_duplicate="allow_after_failure").enqueue(
        1
    )
    second = send.options(unique="tests.handle.explain", if_duplicate="replace").enqueue(2)
    ended, duplicate = first.explain()
    assert ended.text == "A newer job with the same unique key replaced this one."
    assert str(second.id) in duplicate.text


@pytest.mark.django_db
def test_a_job_that_is_gone_is_not_explained():
    with pytest.raises(JobGone, match=str(uid(1))):
        backwave.JobHandle(uid(1)).explain()


@pytest.mark.django_db
def test_async_code_reads_explains_and_cancels():
    async def view():
        handle = await send.aenqueue(1)
        (why,) = await handle.aexplain()
        await handle.acancel(actor="support")
        return why, await handle.arefresh()

    why, handle = async_to_sync(view)()
    assert (why.code, handle.state) == ("no_pump", JobState.CANCELLED)


@pytest.mark.django_db(transaction=True)
def test_waiting_returns_when_the_job_has_ended():
    handle = send.enqueue(1)

    def pump():
        try:
            run_one('"done"')
        finally:
            connection.close()

    thread = threading.Thread(target=pump, daemon=True)
    thread.start()
    assert handle.wait(timeout=60).output == "done"
    thread.join(30)


@pytest.mark.django_db(transaction=True)
def test_async_code_waits_without_holding_up_others():
    handle = send.enqueue(1)

    async def view():
        waiting = asyncio.create_task(handle.await_(timeout=60))
        await asyncio.sleep(0.05)
        assert not waiting.done()
        await sync_to_async(run_one)('"done"')
        return await waiting

    assert async_to_sync(view)().output == "done"
    assert async_to_sync(handle.await_)(0) is handle


@pytest.mark.django_db(transaction=True)
@pytest.mark.parametrize(
    ("timeout", "lasted"), [(0, "0 s"), (0.05, "0.05 s"), (timedelta(milliseconds=50), "0.05 s")]
)
def test_waiting_ends_in_time(timeout, lasted):
    handle = send.enqueue(1)
    with pytest.raises(
        WaitTimeout, match=f"job {handle.id} has not finished after {lasted}: it is scheduled"
    ):
        handle.wait(timeout)


@pytest.mark.django_db(transaction=True)
@pytest.mark.parametrize("is_async", [False, True])
@pytest.mark.parametrize("is_workflow", [False, True])
def test_slow_reads_count_against_the_timeout(monkeypatch, is_workflow, is_async):
    handle = backwave.chain(send.s(1)).enqueue() if is_workflow else send.enqueue(1)
    refresh = type(handle).refresh
    read_seconds = []

    def refresh_slowly(self):
        read_seconds.append(0.4)
        return refresh(self)

    monkeypatch.setattr(type(handle), "refresh", refresh_slowly)
    monkeypatch.setattr(time, "perf_counter", lambda: sum(read_seconds))
    wait = async_to_sync(handle.await_) if is_async else handle.wait
    with pytest.raises(WaitTimeout):
        wait(1)
    assert len(read_seconds) == 3


@pytest.mark.django_db(transaction=True)
def test_waiting_ends_although_a_test_has_frozen_the_clock(monkeypatch):
    handle = send.enqueue(1)
    monkeypatch.setattr(time, "perf_counter", lambda: 0.0)
    with pytest.raises(WaitTimeout):
        handle.wait(0.05)


@pytest.mark.django_db(transaction=True)
def test_waiting_inside_the_transaction_is_refused_immediately():
    with transaction.atomic():
        handle = send.enqueue(1)
        with pytest.raises(InsideTransaction, match="wait after the block"):
            handle.wait(timeout=60)
    assert Job.objects.filter(pk=handle.id).exists()


@pytest.mark.django_db(transaction=True)
def test_waiting_for_a_job_that_is_gone_ends_immediately():
    with pytest.raises(JobGone):
        backwave.JobHandle(uid(1)).wait(timeout=60)


@pytest.mark.django_db
def test_a_job_function_reads_the_output_of_another_job():
    @backwave.job("tests.handle.reader")
    def reader(
        parent: backwave.JobHandle | UUID,
        ctx: backwave.JobContext = backwave.context(),
    ) -> object:
        return ctx.output_of(parent)

    handle = send.enqueue(1)
    assert reader(handle) is None
    run_one("[1,2]")
    assert reader(handle) == [1, 2]
    assert reader(handle.id) == [1, 2]
