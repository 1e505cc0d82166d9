"""A program written against 2.3: a half-done batch job, a schedule over rows, a job type's own
retention and a dismissed job.

``begin`` and ``dismiss`` leave them in that state. After an upgrade, nothing that was done may run
again, and the kept job must outlast the usual retention.
"""

from datetime import UTC, datetime

from django.contrib.auth.models import User
from django.db.models import F

import backwave_django as backwave
from backwave_django import operations
from backwave_django.models import Job
from keeper.jobs import HOUR, end

JOINED_AT = datetime(2027, 1, 1, tzinfo=UTC)
calls = []
welcomed = []


@backwave.job(batch=backwave.Batch(10))
def push(devices, ctx=backwave.context()):
    calls.append(devices)
    if "phone" in devices:
        ctx.done("phone")
        ctx.fail("lost tablet", backwave.GiveUp("no such device"))
        raise backwave.Snooze(HOUR)


@backwave.schedule(
    each=lambda: User.objects.filter(username__startswith="member"),
    at="date_joined",
    within="3650 days",
)
@backwave.job
def welcome(user_id):
    welcomed.append(user_id)


@backwave.job(retention={"SUCCEEDED": None})
def bill():
    pass


def add_member(pk):
    User.objects.create(pk=pk, username=f"member {pk}", date_joined=JOINED_AT)


def begin():
    add_member(100)
    operations.trigger_schedule("keeper.welcome", actor="maria")
    return {
        "half_done": push.enqueue(["phone", "lost tablet", "watch"]),
        "kept_for_ever": bill.enqueue(),
        "dismissed": end.enqueue("gave_up"),
    }


def dismiss(handles):
    assert handles["dismissed"].dismiss(actor="maria", reason="sent by hand").result == "done"
    assert Job.objects.filter(wire_name="keeper.welcome", state="succeeded").count() == 1


def check_at_first(handles):
    # Only Backwave's tables are recorded, so the first member must be added again.
    for pk in (100, 101):
        add_member(pk)
    operations.requeue([handles["dismissed"].id], actor="maria")
    assert handles["dismissed"].refresh().state == "dead_lettered"


def check_results(_outputs):
    assert (calls, welcomed) == ([["watch"]], [101])
    failed = backwave.JobHandle(Job.objects.get(wire_name="keeper.push").pk)
    assert failed.history().attempts[-1].failure.message == "no such device"
    Job.objects.filter(wire_name="keeper.bill").update(terminal_at=F("terminal_at") - 2400 * HOUR)
    operations.purge()
    assert Job.objects.filter(wire_name="keeper.bill").exists()
