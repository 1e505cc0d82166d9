"""A program written against 2.1: work that an owner, an outage or a paused job type has stopped.

``begin`` and ``stop`` leave it in that state, with a worker's run after each. After an upgrade,
``check_at_first`` and ``check_after_two_days`` see that each of them still has its effect.
"""

from datetime import timedelta

from django.core.management import call_command

import backwave_django as backwave
from backwave_django import operations
from backwave_django.models import Job
from keeper.jobs import HOUR, IS_RECORDING

VENDOR = backwave.Limit("vendor", 5)


@backwave.job(owner=lambda customer: customer)
def report(customer):
    return customer


@backwave.job(limit=VENDOR)
def capture():
    if IS_RECORDING:
        raise backwave.Snooze(HOUR, hold=VENDOR, outage=True)
    return "captured"


@backwave.job
def pack():
    return "packed"


def begin():
    later = report.options(delay=HOUR)
    report.enqueue("erasing")
    return {
        "of_open_owner": later.enqueue("open"),
        "of_leaving_owner": later.enqueue("leaving"),
        "of_closed_owner": later.enqueue("closed"),
        "marked": report.options(delay=HOUR, even_if_closed=True).enqueue("closed"),
        "holding": capture.enqueue(),
    }


def stop():
    operations.close_owner("closed", actor="maria")
    operations.erase_owner("erasing", after="1 day", actor="maria")
    call_command("backwave_pause", "--type", "keeper.pack", reason="bad deploy")
    return {"held": capture.enqueue(), "of_paused_type": pack.enqueue()}


def check_at_first(harness, handles):
    assert handles["of_closed_owner"].refresh().state == "cancelled"
    assert operations.owner_status("erasing") == "erasing"
    assert Job.objects.filter(owner="erasing").exists()
    operations.close_owner("leaving", actor="maria")
    latecomer = report.enqueue("closed")
    harness.advance(timedelta(minutes=15))
    assert latecomer.refresh().state == "cancelled"
    assert handles["of_leaving_owner"].refresh().state == "cancelled"
    assert handles["held"].history().attempts == ()
    assert "outage" in str(handles["held"].explain())


def check_after_two_days(harness, handles):
    assert operations.owner_status("erasing") == "erased"
    assert not Job.objects.filter(owner="erasing").exists()
    assert handles["of_paused_type"].history().attempts == ()
    call_command("backwave_resume", "--type", "keeper.pack")
    harness.run_until_idle()


def check_results(outputs):
    assert (outputs["of_open_owner"], outputs["marked"]) == ("open", "closed")
    assert (outputs["holding"], outputs["held"]) == ("captured", "captured")
    assert outputs["of_paused_type"] == "packed"
