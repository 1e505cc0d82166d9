"""A recovery repeats no finished work, and finds the jobs that it needs."""

import html
import re
from contextlib import suppress
from datetime import timedelta
from io import StringIO

import pytest
from django.core.management import CommandError, call_command
from django.db import transaction

import backwave_django as backwave
from backwave_django import monitor, operations
from backwave_django.core import bounds
from backwave_django.models import Job
from backwave_django.operations import trial_requeues
from backwave_django.testing import Harness
from tests.support.factories import T0, JobFactory, ScheduleFactory

pytestmark = pytest.mark.django_db
ADA = backwave.Actor(name="ada")
charged: list[int] = []
down: list[bool] = []


@backwave.job(
    "recovery.charge", unique=lambda order: f"charge:{order}", if_duplicate="allow_after_failure"
)
def charge(order: int) -> None:
    if down:
        raise backwave.GiveUp("down")
    charged.append(order)


@backwave.job("recovery.entry", unique="account", if_duplicate="wait")
def entry(order: int) -> None:
    charge(order)


@backwave.job("recovery.index", unique="index", debounce=1)
def index(version: int) -> None:
    charge(version)


@backwave.job("recovery.echo")
def echo(value: int) -> int:
    return value


@backwave.job("recovery.total")
def total(how: str, ctx: backwave.JobContext = backwave.context()) -> int:
    if how == "gather":
        found = sum(each.output for each in ctx.gather("parts", [echo.s(3), echo.s(4)]))
    elif how == "handle":
        handles = ctx.remember("parts", lambda: [echo.enqueue(3), echo.enqueue(4)])
        found = 0 if down else sum(each.output for each in handles)
    else:
        found = ctx.output_of(echo) if how == "ancestor" else 7
    if down:
        raise backwave.GiveUp("down")
    return found


@pytest.fixture
def harness():
    charged.clear()
    down.clear()
    with Harness(raises=False) as opened:
        yield opened


def failed(harness, enqueue, *args):
    down.append(True)
    handle = enqueue(*args)
    harness.run_until_idle()
    down.clear()
    return handle


def purge(harness, days):
    harness.advance(days=days)
    operations.purge(now=harness.now)


def command(*arguments):
    out = StringIO()
    with suppress(CommandError):
        call_command("backwave_requeue", *arguments, stdout=out)
    return out.getvalue()


WAYS = {
    "conditions": lambda _ids, _now, repeat: command(
        "--type=recovery.*", *["--repeat-succeeded"] * repeat
    ),
    "ids": lambda ids, _now, repeat: command(*map(str, ids), *["--repeat-succeeded"] * repeat),
    "operations": lambda ids, now, repeat: operations.requeue(
        ids, actor=ADA, now=now, repeat_succeeded=repeat or None
    ),
    "trial": lambda ids, now, repeat: trial_requeues.start_trial_requeue(
        ids, chosen={}, actor=ADA, now=now, repeat_succeeded=repeat
    ),
    "handles": lambda ids, _now, repeat: [
        backwave.JobHandle(each).requeue(actor="ada", repeat_succeeded=repeat) for each in ids
    ],
}


@pytest.mark.parametrize("repeat", [False, True])
@pytest.mark.parametrize("way", WAYS)
def test_many_jobs_leave_out_a_key_that_has_succeeded_since(harness, way, repeat):
    ids = [failed(harness, charge.enqueue, order).id for order in (1, 2)]
    charge.enqueue(1).wait(5)
    WAYS[way](ids, harness.now, repeat)
    harness.run_until_idle()
    assert sorted(charged) == ([1, 1, 2] if repeat else [1, 2])


@pytest.mark.parametrize("how", ["purge", "delete"])
def test_success_counts_after_it_is_deleted_and_its_key_is_free(harness, how):
    failed(harness, charge.enqueue, 1)
    success = charge.enqueue(1).wait(5)
    purge(harness, 8) if how == "purge" else success.delete(actor="ada")
    assert not Job.objects.filter(pk=success.id).exists()
    why = "1 job whose unique key has succeeded since"
    assert why in command("--type=recovery.*", "--dry-run")
    assert why in command("--type=recovery.*")
    assert harness.run_until_idle() == 0
    assert charge.enqueue(1).created


@pytest.mark.parametrize("state", ["cancelled", "expired"])
def test_two_jobs_of_one_key_that_never_started_run_once(harness, state):
    queue = backwave.QueueHandle("default")
    queue.pause(actor="ada")
    for _ in range(2):
        job = charge.options(deadline=harness.now + timedelta(seconds=30)).enqueue(1)
        if state == "cancelled":
            job.cancel(actor="ada")
        harness.advance(minutes=5)
    queue.resume(actor="ada")
    for _ in range(2):
        harness.advance(minutes=1)
        said = command("--type=recovery.*", f"--state={state}")
    harness.run_until_idle()
    assert charged == [1]
    assert "1 job whose unique key has succeeded since" in said


@pytest.mark.parametrize("days", [0, 8])
def test_two_dead_letters_of_one_key_run_once_however_often_they_are_requeued(harness, days):
    for _ in range(2):
        failed(harness, charge.enqueue, 1)
    for _ in range(2):
        command("--type=recovery.*")
        harness.run_until_idle()
        purge(harness, days)
    assert charged == [1]


@pytest.mark.parametrize("repeat", [False, True])
def test_rest_of_a_trial_looks_at_the_keys_when_its_turn_comes(harness, repeat):
    orders = [*range(monitor.TRIAL_REQUEUE_SIZE), 0]
    ids = [failed(harness, charge.enqueue, order).id for order in orders]
    WAYS["trial"](ids, harness.now, repeat)
    harness.run_until_idle()
    assert charged.count(0) == 1 + repeat


def test_last_of_several_successes_leaves_the_mark(harness):
    again = charge.options(if_duplicate="allow")
    failed(harness, again.enqueue, 1)
    for _ in range(3):
        again.enqueue(1).wait(5)
        purge(harness, 4)
    purge(harness, 4)
    assert Job.objects.count() == 1
    assert "Left out: 1 job" in command("--type=recovery.*")


def test_earlier_success_leaves_no_job_out(harness):
    again = charge.options(if_duplicate="allow")
    again.enqueue(1).wait(5)
    failed(harness, again.enqueue, 1)
    command("--type=recovery.*")
    assert harness.run_until_idle() == 1


@pytest.mark.parametrize("how", ["declared", "option", "earlier release"])
def test_ordered_key_leaves_no_job_out(harness, how):
    ordered = charge.options(unique="account", if_duplicate="wait") if how == "option" else entry
    failed(harness, ordered.enqueue, 1)
    ordered.enqueue(2).wait(5)
    if how == "earlier release":
        Job.objects.update(if_duplicate=None)
    purge(harness, 8)
    command("--type=recovery.*")
    harness.run_until_idle()
    assert charged == [2, 1]


def test_single_job_repeats_its_key_only_on_request(harness, caplog):
    first = failed(harness, charge.enqueue, 1)
    charge.options(after=first).enqueue(2)
    for order in (1, 2):
        charge.enqueue(order).wait(5)
    assert first.requeue(actor="ada").result == "conflict"
    answer = first.requeue(repeat_succeeded=True, actor="ada")
    assert (answer.result, answer.dependents[0].result) == ("done", "done")
    assert f"job {first.id} was not requeued, because" in caplog.text
    harness.run_until_idle()
    assert charged == [1, 2, 1, 2]


@pytest.mark.parametrize(
    ("action", "repeat", "result", "expected"),
    [
        ("retry", False, "done", [1, 2]),
        ("retry", True, "done", [1, 1, 2, 3]),
        ("restart", False, "conflict", [1]),
        ("restart", True, "done", [1, 1, 2, 3]),
    ],
)
def test_workflow_repeats_a_key_only_on_request(harness, action, repeat, result, expected):
    graph = backwave.parallel(backwave.chain(charge.s(1), charge.s(3)), charge.s(2))
    flow = failed(harness, graph.enqueue)
    charge.enqueue(1).wait(5)
    purge(harness, 8)
    answer = getattr(flow, action)(actor="ada", repeat_succeeded=repeat)
    harness.run_until_idle()
    assert (answer.result, sorted(charged)) == (result, expected)
    assert ("1 job whose unique key has succeeded since" in answer.detail) is not repeat


def test_admin_warns_and_leaves_out(harness, admin_client):
    ids = [failed(harness, charge.enqueue, order).id for order in (1, 2)]
    charge.enqueue(1).wait(5)
    one = admin_client.get(f"/admin/backwave/job/{ids[0]}/requeue/")
    assert "Requeuing this job repeats that work." in one.text
    for chosen in ({}, {"select_across": "1"}):
        data = {"action": "requeue", "_selected_action": ids, "index": 0, **chosen}
        page = admin_client.post("/admin/backwave/job/", data, follow=True)
        assert "unique keys have succeeded since: 1." in page.text
    url = page.redirect_chain[-1][0] if page.redirect_chain else "/admin/backwave/job/"
    hidden: dict[str, list[str]] = {}
    for name, value in re.findall(r'type="hidden" name="(.*?)" value="(.*?)"', page.text):
        hidden.setdefault(name, []).append(html.unescape(value))
    done = admin_client.post(url, hidden, follow=True)
    assert "1 job is left out: another job with its unique key has succeeded since." in done.text
    harness.run_until_idle()
    assert charged == [1, 2]


def after_two():
    between = total.options(after=echo.enqueue(7).wait(5)).enqueue("plain")
    down.clear()
    between.wait(5)
    down.append(True)
    return total.options(after=between).enqueue("ancestor")


def before_two():
    first = total.enqueue("plain")
    echo.options(after=echo.options(after=first).enqueue(1)).enqueue(2)
    return first


SHAPES = {
    "handle": lambda: total.enqueue("handle"),
    "gather": lambda: total.enqueue("gather"),
    "ancestor": after_two,
    "cancelled": before_two,
}


@pytest.mark.parametrize("shape", SHAPES)
def test_retention_keeps_what_a_requeue_needs(harness, shape):
    job = failed(harness, SHAPES[shape])
    purge(harness, 8)
    purge(harness, 21)
    job.requeue(actor="ada")
    assert job.wait(5).output == 7
    harness.run_until_idle()
    assert list(Job.objects.values_list("state", flat=True)) == ["succeeded"] * 3


@pytest.mark.parametrize("shape", SHAPES)
def test_kept_jobs_go_with_the_job_that_needed_them(harness, shape):
    failed(harness, SHAPES[shape])
    purge(harness, 8)
    purge(harness, 23)
    assert not Job.objects.exists()


def test_kept_jobs_do_not_hold_up_the_purge(harness, monkeypatch):
    monkeypatch.setattr("backwave_django.core.bounds.PURGE_BATCH", 1)
    failed(harness, SHAPES["gather"])
    echo.enqueue(1).wait(5)
    harness.advance(days=8)
    operations.purge(now=harness.now)
    assert Job.objects.count() == 3


def failed_versions(harness, count):
    down.append(True)
    ids = []
    for version in range(1, count + 1):
        ids.append(index.enqueue(version).id)
        harness.advance(seconds=2)
    down.clear()
    return ids


@pytest.mark.parametrize("way", WAYS)
def test_requeue_of_debounced_jobs_runs_the_newest_arguments(harness, way):
    WAYS[way](failed_versions(harness, 2), harness.now, repeat=False)
    harness.run_until_idle()
    assert charged == [2]


@pytest.mark.parametrize("way", ["conditions", "trial"])
def test_newest_debounced_job_runs_although_older_ones_fill_the_first_batch(
    harness, monkeypatch, way
):
    ids = failed_versions(harness, 3)
    monkeypatch.setattr(bounds, "MAX_BATCH", 2)
    monkeypatch.setattr(monitor, "TRIAL_REQUEUE_SIZE", 2, raising=False)
    WAYS[way](ids, harness.now, repeat=True)
    harness.run_until_idle()
    assert charged == [3]


def test_older_debounced_job_runs_with_a_warning_if_it_is_requeued_alone(harness, admin_client):
    older, _newer = failed_versions(harness, 2)
    page = admin_client.get(f"/admin/backwave/job/{older}/requeue/")
    assert "has newer arguments" in page.text
    assert "has newer arguments" in command(str(older), "--repeat-succeeded")
    harness.run_until_idle()
    assert charged == [1]


def test_cancelled_debounced_job_does_not_hold_back_a_failed_one(harness):
    failed_versions(harness, 1)
    index.enqueue(2).cancel(actor="ada")
    command("--type=recovery.index")
    harness.run_until_idle()
    assert charged == [1]


@pytest.mark.parametrize(
    ("no_overlap", "states", "warns"),
    [
        (True, ["dead_lettered"] * 5, True),
        (True, ["dead_lettered", "scheduled"], True),
        (True, ["dead_lettered", "succeeded"], False),
        (False, ["dead_lettered"] * 5, False),
    ],
)
def test_requeue_warns_if_jobs_of_a_schedule_would_overlap(
    admin_client, caplog, no_overlap, states, warns
):
    ScheduleFactory.create(name="nightly", no_overlap=no_overlap)
    jobs = [
        JobFactory.create(state=state, schedule="nightly", scheduled_for=T0 - timedelta(days))
        for days, state in enumerate(states)
    ]
    sent = {"action": "requeue", "everything": "1"}
    said = [
        admin_client.post("/admin/backwave/job/", sent).text,
        command("--schedule=nightly", "--dry-run"),
    ]
    with transaction.atomic():
        said.append(command("--schedule=nightly"))
        transaction.set_rollback(True)
    operations.requeue([job.pk for job in jobs], actor=ADA, now=T0)
    assert ["at the same time" in each for each in (*said, caplog.text)] == [warns] * 4
