"""``BACKWAVE["CARRY"]``: values that follow a job."""

import threading
from contextlib import contextmanager
from contextvars import ContextVar

import pytest
from asgiref.sync import sync_to_async
from django.db import transaction
from django.db.models import F
from django.tasks import task
from django.utils import timezone, translation

import backwave_django as backwave
from backwave_django.checks.settings import check_dotted_paths_importable
from backwave_django.core.schedules.rules import ScheduleRule
from backwave_django.jobs.observers import observers
from backwave_django.models import Job, Outcome

request_id = ContextVar("request_id", default=None)
local = threading.local()
seen = {}
NOTHING = ("en", "UTC", None, None)
ONCE = backwave.Retry(max_attempts=1)


def get_request():
    return request_id.get()


@contextmanager
def in_request(value):
    token = request_id.set(value)
    try:
        yield
    finally:
        request_id.reset(token)


def get_user():
    return getattr(local, "user", None)


@contextmanager
def as_user(value):
    before, local.user = get_user(), value
    try:
        yield
    finally:
        local.user = before


CARRY = {
    "language": ("django.utils.translation.get_language", "django.utils.translation.override"),
    "zone": ("django.utils.timezone.get_current_timezone_name", "django.utils.timezone.override"),
    "request": (f"{__name__}.get_request", f"{__name__}.in_request"),
    "user": [f"{__name__}.get_user", f"{__name__}.as_user"],
}


@pytest.fixture(autouse=True)
def set_carry(settings):
    def change(entries):
        settings.BACKWAVE = {**settings.BACKWAVE, "CARRY": entries}

    seen.clear()
    change(CARRY)
    with translation.override("en"):
        yield change


@contextmanager
def swiss(user=None):
    zone = "Europe/Zurich"
    with translation.override("de"), timezone.override(zone), in_request("r1"), as_user(user):
        yield ("de", zone, "r1", user)


def note(name):
    zone = timezone.get_current_timezone_name()
    seen[name] = (translation.get_language(), zone, get_request(), get_user())


child = backwave.job("carry.child", retry=ONCE)(note)
once = backwave.job("carry.once", at_most_once=True)(lambda: note("job"))


@backwave.job("carry.atomic", atomic=True)
def atomic():
    note("job")
    transaction.on_commit(lambda: child.enqueue("child"))


@backwave.job("carry.async", retry=ONCE)
async def on_loop():
    note("job")
    await sync_to_async(note)("thread")
    await child.aenqueue("child")


@task
def plain_task():
    note("job")
    child.enqueue("child")


@pytest.mark.parametrize(
    ("job", "user"),
    [(atomic, "ada"), (plain_task, "ada"), (on_loop, None)],
    ids=["atomic", "task", "async"],
)
def test_job_and_child_have_the_values_and_later_jobs_have_none(job, user, run, caplog):
    with swiss(user) as values:
        job.enqueue()
    run()
    assert {"job", "child"} <= seen.keys()
    assert set(seen.values()) == {values}
    child.enqueue_many([(f"next {number}",) for number in range(8)])
    run()
    assert {seen[f"next {number}"] for number in range(8)} == {NOTHING}
    assert "could not undo" not in caplog.text


def test_async_job_refuses_a_value_that_other_jobs_would_see(run):
    with swiss("ada"):
        on_loop.enqueue()
    run()
    assert (seen, get_user()) == ({}, None)
    assert "keeps its value in the thread" in Outcome.objects.get().message


def test_steps_and_observers_have_the_values_but_schedules_do_not(run, monkeypatch):
    for name, empty in (("_declared", ()), ("_states", frozenset()), ("_matching", {})):
        monkeypatch.setattr(observers, name, empty)
    observer = backwave.job("carry.observer")(lambda event: note(event.wire_name))
    backwave.on_outcome("succeeded", jobs=child)(observer)
    with swiss("ada") as values:
        backwave.chain(child.s("first"), child.s("second")).enqueue()
        spec = child.s("x").schedule_spec(None, rule=ScheduleRule, catch_up=None, no_overlap=False)
    run()
    assert (seen, spec.tags) == (dict.fromkeys(("first", "second", "carry.child"), values), "{}")


@pytest.mark.parametrize("job", [once, on_loop], ids=["at most once", "async"])
def test_pump_without_the_entry_leaves_the_job_to_one_that_has_it(job, set_carry, run):
    with swiss() as values:
        job.enqueue()
    set_carry({})
    run()
    assert (seen, Job.objects.values_list("state", "spent").get()) == ({}, ("scheduled", 0))
    set_carry(CARRY)
    Job.objects.update(due_at=F("created_at"))
    run()
    assert seen["job"] == values


def test_value_that_cannot_be_applied_fails_the_attempt_before_it_starts(set_carry, run):
    with swiss("ada"):
        child.enqueue("job")
    set_carry(CARRY | {"user": (CARRY["user"][0], "builtins.int")})
    run()
    assert (seen, Job.objects.get().state) == ({}, "dead_lettered")


def test_bad_values_and_the_reserved_prefix_are_refused(db):
    with as_user(object()), pytest.raises(backwave.InvalidOption, match=r'\["CARRY"\]\["user"\]'):
        child.enqueue("job")
    with pytest.raises(backwave.InvalidOption, match="use another name"):
        child.options(tags={"backwave.carry.user": "root"})
    assert not Job.objects.exists()


def test_check_reports_a_function_that_does_not_exist(set_carry):
    set_carry({"user": (CARRY["user"][0], "nowhere.apply")})
    assert [each.id for each in check_dotted_paths_importable()] == ["backwave.E051"]
