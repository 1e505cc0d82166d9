"""Jobs with an atomic step that writes a row, enqueues a job and queues a mail."""

from django.contrib.auth.models import Group
from django.core.mail import EmailMessage
from django.db import connection, transaction

import backwave_django as backwave
from backwave_django.mail import EmailBackend
from tests.release.processes.app import jobs as field_jobs
from tests.release.processes.app import ledger
from tests.release.processes.faults.pausing import sleep_for


def book(dies, result):
    ctx = backwave.current()
    ledger.write(ctx, "book")
    Group.objects.create(name=f"run {ctx.lease_token}")
    field_jobs.noop.options(queue="unserved").enqueue()
    EmailBackend(queue="unserved").send_messages([EmailMessage("Booked", to=["ada@example.com"])])
    if ctx.lease_token == 1 and dies == "before the commit":
        connection.commit = ledger.kill_worker  # The step's result is saved by then.
    if ctx.lease_token == 1 and dies == "after the commit":
        transaction.on_commit(ledger.kill_worker)
    return result.upper()


@backwave.job("steps.sync", retry=field_jobs.ONCE)
def sync_booking(dies, result="booked"):
    return backwave.current().remember_atomic("book", book, dies, result)


@backwave.job("steps.async", retry=field_jobs.ONCE)
async def async_booking(dies, result="booked"):
    return await backwave.current().aremember_atomic("book", book, dies, result)


def book_and_hang_in_a_callback():
    Group.objects.create(name="booked")
    transaction.on_commit(lambda: [sleep_for(0.02) for _ in range(30_000)])


@backwave.job("steps.hanging_callback", retry=field_jobs.ONCE, timeout=2, timeout_mode="raise")
def booking_with_a_hanging_callback():
    ctx = backwave.current()
    try:
        ctx.remember_atomic("book", book_and_hang_in_a_callback)
    except backwave.JobTimedOut:
        ledger.write(ctx, "compensated")
        raise
    finally:
        ledger.write(ctx, "ended")
