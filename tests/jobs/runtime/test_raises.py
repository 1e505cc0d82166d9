"""``raises=True`` of ``ctx.gather`` and of the handles' ``wait``."""

import pytest
from asgiref.sync import async_to_sync

import backwave_django as backwave
from backwave_django.testing import Harness

declined = set()


@pytest.fixture(autouse=True)
def harness(db):
    declined.add(2)
    with Harness(raises=False) as harness:
        yield harness


@backwave.job("raises.bill")
def bill(number, password=""):
    if number in declined:
        raise backwave.GiveUp(f"declined {password}")
    return number


def list_calls():
    return [bill.s(number, "hunter2hunter2") for number in (1, 2, 3)]


@backwave.job("raises.collect")
def collect(ctx=backwave.context()):
    return [part.output for part in ctx.gather("bills", list_calls(), raises=True)]


@backwave.job("raises.acollect")
async def acollect(ctx=backwave.context()):
    return [part.output for part in await ctx.agather("bills", list_calls(), raises=True)]


@pytest.mark.parametrize("job_type", [collect, acollect])
def test_failed_gather_finishes_after_a_requeue_with_its_parts(job_type):
    handle = job_type.enqueue().wait(5)
    (part,) = backwave.find_jobs(type=bill, state="dead_lettered")
    message = handle.history().attempts[-1].failure.message
    assert message.startswith(f"job {part.id} (raises.bill) is dead_lettered")
    assert message.endswith("GiveUp: declined ********")
    declined.clear()
    handle.requeue(with_parts=True, actor="ada")
    assert handle.wait(5, raises=True).output == [1, 2, 3]


def test_caught_failure_is_raised_again_in_each_replay(harness):
    @backwave.job("raises.refund")
    def refund(ctx=backwave.context()):
        try:
            ctx.gather("bills", list_calls(), raises=True)
        except backwave.JobFailed as error:
            ctx.snooze("rest", 60)
            return error.job_id

    handle = refund.enqueue()
    harness.run_until_idle()
    (part,) = backwave.find_jobs(state="dead_lettered")
    declined.clear()
    part.requeue(actor="ada")
    assert handle.wait(60).output == part.id


@pytest.mark.parametrize("is_async", [False, True])
@pytest.mark.parametrize("call", [bill.s(2), backwave.chain(bill.s(1), bill.s(2), bill.s(3))])
def test_wait_names_the_failed_job_and_its_error(call, is_async):
    handle = call.enqueue()
    with pytest.raises(backwave.JobFailed, match="GiveUp: declined") as raised:
        (async_to_sync(handle.await_) if is_async else handle.wait)(5, raises=True)
    assert [backwave.JobHandle(raised.value.job_id)] == backwave.find_jobs(state="dead_lettered")


def test_wait_raises_for_a_cancelled_job():
    handle = bill.enqueue(1)
    handle.cancel(actor="ada")
    with pytest.raises(backwave.JobFailed, match="is cancelled: operator"):
        handle.wait(5, raises=True)
