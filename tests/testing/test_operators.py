"""The API for operators: find jobs, act on them, pause and limit queues, read the status."""

import json
from contextlib import suppress
from datetime import datetime, timedelta
from io import StringIO

import pytest
from django.contrib.auth.models import User
from django.core.management import CommandError, call_command
from django.db import transaction
from django.tasks import task
from django.utils import timezone

import backwave_django as backwave
from backwave_django.core import bounds
from backwave_django.models import Job, OperatorAction, Queue
from backwave_django.testing import Harness

HOUR = timedelta(hours=1)
MAIL = backwave.QueueHandle("mail")
outage = []


@backwave.job("operators.send", queue="mail")
def send():
    if outage:
        raise backwave.GiveUp("down")


@task
def tidy():
    return None


@backwave.job("operators.vendor", queue="mail")
def call_vendor():
    if outage:
        MAIL.pause(until=timedelta(minutes=5), actor="call_vendor", reason="outage")
        raise backwave.Snooze(1)


@pytest.fixture
def harness(db):
    outage.clear()
    with Harness() as opened:
        yield opened


def test_each_job_is_found_once_and_requeued_in_the_loop(harness, monkeypatch):
    monkeypatch.setattr(bounds, "MAX_BATCH", 2)
    outage.append(True)
    handles = send.enqueue_many([()] * 5)
    harness.advance(days=1)
    outage.clear()
    assert backwave.find_jobs(type="operators.*", since="2h") == []
    found = backwave.find_jobs(type="operators.*", state=" Dead-lettered", since=25 * HOUR)
    answers = [job.requeue(actor="ada", reason="fixed") for job in found]
    assert sorted(each.job_id for each in answers) == sorted(each.id for each in handles)
    assert harness.run_until_idle() == 5
    logged = OperatorAction.objects.values_list("action", "actor_name", "source", "reason", "at")
    assert list(logged) == [("requeue", "ada", "code", "fixed", harness.now)] * 5


def test_conditions_take_objects(harness):
    about = send.options(about=User(pk=7), tags={"tenant": "acme"}).enqueue()
    result = tidy.enqueue()
    assert backwave.find_jobs(type=tidy) == [backwave.JobHandle(result.id)]
    assert backwave.find_jobs(about=User(pk=7), state=backwave.JobState.SCHEDULED) == [about]
    assert backwave.find_jobs(type=send, tag="tenant=acme", until=harness.now) == [about]


@pytest.mark.parametrize(
    "conditions",
    [{}, {"about": None}, {"queue": " "}, {"stat": "x"}, {"since": datetime(2027, 1, 1)}],  # noqa: DTZ001
)
def test_condition_that_would_match_too_much_is_refused(harness, conditions):
    with pytest.raises(backwave.InvalidOption):
        backwave.find_jobs(**conditions)


def test_job_is_run_now_and_deleted_once_it_has_ended(harness):
    handle = send.options(delay=HOUR).enqueue()
    assert handle.delete(actor="ada").result == "refused"
    assert handle.run_now(actor="ada").result == "done"
    assert harness.run_until_idle() == 1
    assert [handle.delete(actor="ada").result for _ in range(2)] == ["done", "gone"]
    assert not Job.objects.exists()


def test_actions_roll_back_with_the_transaction(harness):
    handle = send.options(delay=HOUR).enqueue()
    with transaction.atomic():
        handle.run_now(actor="ada")
        MAIL.pause(actor="ada")
        transaction.set_rollback(True)
    assert (harness.run_until_idle(), OperatorAction.objects.count()) == (0, 0)
    assert harness.advance(HOUR) == 1


@pytest.mark.parametrize(
    ("first", "second", "end"), [(None, 1, None), (2, 1, 2), (1, 2, 2), (1, None, None)]
)
def test_timed_pause_never_shortens_another(harness, first, second, end):
    for hours in (first, second):
        MAIL.pause(until=hours and harness.now + hours * HOUR, actor=f"for {hours}")
    stored = Queue.objects.values_list("paused", "paused_until", "paused_by").get()
    assert stored == (True, end and harness.now + end * HOUR, f"for {end}")


def test_command_says_that_a_longer_pause_stays(db):
    MAIL.pause(actor="ada")
    with pytest.raises(CommandError, match="resume the queue first"):
        call_command("backwave_pause", "mail", "--for=1h")
    MAIL.resume(actor="ada")
    call_command("backwave_pause", "mail", "--for=1h", stdout=StringIO())
    assert Queue.objects.get().paused_until is not None


def test_outage_pauses_the_queue_and_uses_no_attempts(harness):
    outage.append(True)
    call_vendor.enqueue()
    assert harness.advance(minutes=12) == 3
    outage.clear()
    harness.advance(minutes=5)
    assert Job.objects.get().state == "succeeded"
    assert Job.objects.get().spent <= 1


def test_limit_changes_only_what_is_passed(harness):
    def limit():
        (queue,) = (each for each in backwave.status()["queues"] if each["name"] == "mail")
        return queue["limit"], queue["rate"]

    MAIL.set_limit("3", rate="10/second", actor="ada")
    backwave.QueueHandle(" Mail").set_limit(5, actor="ada")
    assert limit() == (5, "10/second")
    MAIL.set_limit(rate=None, actor="ada")
    assert limit() == (5, None)


@pytest.mark.parametrize(
    "act",
    [
        lambda: backwave.QueueHandle("mial").pause(actor="ada"),
        lambda: MAIL.pause(until=0, actor="ada"),
        lambda: MAIL.pause(actor=""),
        lambda: MAIL.set_limit(actor="ada"),
        lambda: MAIL.set_limit(-1, actor="ada"),
    ],
)
def test_bad_input_changes_nothing(harness, act):
    with pytest.raises(backwave.InvalidOption):
        act()
    assert not OperatorAction.objects.exists()


def test_status_is_the_data_of_the_command(db):
    send.enqueue()
    printed = StringIO()
    with suppress(SystemExit):
        call_command("backwave_status", format="json", stdout=printed)
    assert backwave.status() == json.loads(printed.getvalue())
    assert backwave.status()["healthy"] is False


@pytest.mark.parametrize("zone", ["Asia/Tokyo", "America/Lima"])
def test_time_without_an_offset_is_in_utc(harness, zone):
    handle = send.enqueue()
    before, after = (f"{harness.now + hours * HOUR:%Y-%m-%d %H:%M}" for hours in (-1, 1))
    with timezone.override(zone):
        assert backwave.find_jobs(since=before, until=after) == [handle]
