"""The commands that act: thin over the operator actions, honest in text and exit code."""

import json
from datetime import UTC, datetime, timedelta

import pytest
from django.core.management.base import CommandError

import backwave_django as backwave
from backwave_django import monitor
from backwave_django.core.errors import UnknownJobType
from backwave_django.jobs.declare.registry import registry
from backwave_django.models import Job, Limit, OperatorAction, Queue
from tests.support.factories import JobFactory, LeaseFactory, uuid7
from tests.support.management.commands import run

pytestmark = pytest.mark.django_db

MISSING = str(uuid7(1))


def test_cancel_reports_the_result_of_each_job():
    waiting, running = JobFactory.create(), LeaseFactory.create().job
    out = run("backwave_cancel", waiting.pk, running.pk, "--reason=vendor outage", "--actor=ops")
    assert f"Cancelled job {waiting.pk}." in out
    assert f"Asked job {running.pk} to stop." in out
    entry = OperatorAction.objects.get(target=str(waiting.pk))
    assert (entry.actor_name, entry.source, entry.reason) == ("ops", "command", "vendor outage")


def test_cancel_fails_if_any_job_was_left_as_it_was():
    waiting, ended = JobFactory.create(), JobFactory.create(state="succeeded")
    with pytest.raises(CommandError, match="2 of 3 jobs were not changed"):
        run("backwave_cancel", waiting.pk, ended.pk, MISSING)
    assert Job.objects.get(pk=waiting.pk).state == "cancelled"


def test_no_command_needs_a_reason():
    job = JobFactory.create(state="succeeded")
    run("backwave_pause", "mail")
    run("backwave_resume", "mail")
    run("backwave_limit", "--queue=mail", "3")
    run("backwave_window", "mail", "always")
    assert run("backwave_delete", job.pk) == f"Deleted job {job.pk}.\n"
    assert [entry.reason for entry in OperatorAction.objects.all()] == [""] * 5


def test_requeue_brings_jobs_back():
    dead = JobFactory.create(state="dead_lettered", spent=3)
    assert run("backwave_requeue", dead.pk) == f"Requeued job {dead.pk}.\n"
    assert Job.objects.get().spent == 0
    assert OperatorAction.objects.get().actor_name, "the user of the process, unless it is told"


@pytest.mark.parametrize("command", ["backwave_cancel", "backwave_requeue", "backwave_why"])
def test_invalid_id_is_refused(command):
    with pytest.raises(CommandError, match="'nonsense' is not a job ID: use all 36"):
        run(command, "nonsense")


def test_pause_lasts_for_a_span_until_a_time_or_until_resumed():
    before = monitor.database_clock()
    out = run("backwave_pause", "mail", "--for=30m", "--reason=vendor outage")
    queue = Queue.objects.get(pk="mail")
    assert queue.paused_until is not None
    assert timedelta(minutes=30) <= queue.paused_until - before < timedelta(minutes=31)
    assert out.startswith("Paused queue mail. The pause ends in 30 min (")
    run("backwave_pause", "mail", "--until=2099-01-02T03:04:05", "--reason=x")
    queue.refresh_from_db()
    assert queue.paused_until == datetime(2099, 1, 2, 3, 4, 5, tzinfo=UTC)
    out = run("backwave_pause", "mail", "--reason=x")
    assert out == "Paused queue mail. Jobs start again when you resume it.\n"
    assert run("backwave_resume", "mail", "--reason=back") == "Resumed queue mail.\n"
    assert not Queue.objects.get(pk="mail").paused


@pytest.mark.parametrize(
    ("arguments", "words"),
    [
        (["backwave_pause", "mail", "--for=-3", "--reason=x"], "--for: '-3' is not a duration"),
        (["backwave_pause", "mail", "--for=soon", "--reason=x"], "--for: 'soon' is not a duration"),
        (["backwave_pause", "mail", "--until=soon", "--reason=x"], "--until: 'soon' is not a date"),
        (["backwave_pause", "mail", "--until=2001-01-01T00:00", "--reason=x"], "in the future"),
        (["backwave_resume", "q" * 101, "--reason=x"], "1 to 100 characters"),
        (["backwave_limit", "3", "--reason=x"], "--queue --key is required"),
        (["backwave_limit", "--queue=mail", "many", "--reason=x"], "'many' is not a limit:"),
        (["backwave_limit", "--key=", "3", "--reason=x"], "1 to 200 characters"),
        (["backwave_limit", "--key=", "--rate=1/day", "--reason=x"], "1 to 200 characters"),
        (["backwave_limit", "--queue=mail*", "3", "--reason=x"], "must name one queue"),
        (["backwave_limit", "--queue=mail", "--reason=x"], "Pass a LIMIT, a --rate, or both"),
        (
            ["backwave_limit", "--queue=mail", "--rate=fast", "--reason=x"],
            "'fast' is not a rate: use a count and a period",
        ),
        (["backwave_window", "mail", "--reason=x"], "WINDOW --clear is required"),
        (["backwave_window", "mail", "at night", "--reason=x"], "'at' is not a window"),
        (["backwave_enqueue", "shop.send_receipt", "--args=[1"], "--args: .* is not valid JSON"),
        (["backwave_enqueue", "shop.send_receipt", "--args=7"], "--args: '7' is neither"),
    ],
)
def test_wrong_usage_is_reported_and_changes_nothing(arguments, words):
    with pytest.raises(CommandError, match=words):
        run(*arguments)
    assert not OperatorAction.objects.exists()


def limits():
    return {row.pk: (row.limit, row.rate) for row in Limit.objects.all()}


def test_limit_is_set_and_lifted():
    out = run("backwave_limit", "--queue=mail", 3, "--reason=x")
    assert out == "Changed the limit of queue mail. Concurrency limit: 3. Set by an operator.\n"
    assert limits() == {"queue:mail": (3, None)}
    out = run("backwave_limit", "--queue=mail", "none", "--reason=x")
    assert (out, limits()) == ("Changed the limit of queue mail. No limit applies.\n", {})
    out = run("backwave_limit", "--key=gateway", 2, "--reason=x")
    assert out == "Changed the limit of key gateway. Concurrency limit: 2. Set by an operator.\n"
    out = run("backwave_limit", "--key=gateway", 2, "--reason=x")
    assert out.startswith("The limit of key gateway is unchanged.")
    for number in (-1, 2**31):
        with pytest.raises(CommandError, match="from 0 to"):
            run("backwave_limit", "--reason=x", "--queue=mail", "--", number)


def test_rate_is_set_beside_a_limit_or_alone():
    run("backwave_limit", "--queue=mail", 3, "--rate=10/second", "--reason=x")
    assert limits() == {"queue:mail": (3, "10/second")}
    run("backwave_limit", "--queue=mail", "--rate=none", "--reason=x")
    run("backwave_limit", "--key=tenant:*", "--rate=100/5 minutes", "--reason=x")
    assert limits() == {"queue:mail": (3, None), "tenant:*": (None, "100/5 minutes")}
    actions = OperatorAction.objects.order_by("id").values_list("action", "target_kind", "target")
    mail = ("set_limit", "queue", "mail")
    assert list(actions) == [mail, mail, ("set_limit", "limit_key", "tenant:*")]


def test_limit_and_rate_are_set_both_or_none():
    with pytest.raises(CommandError, match="from 0 to"):
        run("backwave_limit", "--queue=mail", "--rate=1/day", "--reason=x", "--", -1)
    assert limits() == {}


def test_lifted_limit_and_rate_of_a_queue_return_to_those_of_the_settings(settings):
    settings.BACKWAVE = {"LIMITS": {"mail": {"LIMIT": 20, "RATE": "9/second", "STRICT": False}}}
    out = run("backwave_limit", "--queue=mail", 3, "--reason=x")
    assert out == (
        "Changed the limit of queue mail. Concurrency limit: 3. Set by an operator. "
        "BACKWAVE has 20. Rate limit: 9/second. Set in BACKWAVE.\n"
    )
    out = run("backwave_limit", "--queue=mail", "none", "--reason=x")
    assert out.startswith(
        "Changed the limit of queue mail. Concurrency limit: 20. Set in BACKWAVE. "
    )
    # What operators chose is in the log, and nothing else.
    shown = OperatorAction.objects.order_by("id").values_list("before", "after")
    chosen, nothing = {"limit": 3, "rate": None}, {"limit": None, "rate": None}
    assert list(shown) == [(nothing, chosen), (chosen, nothing)]


def test_window_is_set_and_cleared(settings):
    out = run("backwave_window", "mail", "always", "--reason=x", "--actor=ops")
    assert out == "The window of queue mail is always. The queue is open.\n"
    opens = monitor.database_clock() + timedelta(hours=3)
    window = f"{opens:%H}:00-{opens + timedelta(hours=1):%H}:00 UTC"
    assert "The queue opens in 2 h" in run("backwave_window", "mail", window, "--reason=nights")
    settings.BACKWAVE = {"WINDOWS": {"mail": "Sat,Sun 08:00-18:00 UTC"}}
    assert "The window of queue mail is Sat,Sun 08:00-18:00 UTC." in run(
        "backwave_window", "mail", "--clear", "--reason=x"
    )
    entry = OperatorAction.objects.order_by("id")[0]
    assert (entry.action, entry.actor_name, entry.after) == (
        "set_window",
        "ops",
        {"window": "always"},
    )


def test_purge_says_how_much_is_gone():
    JobFactory.create_batch(
        2, state="succeeded", terminal_at=monitor.database_clock() - timedelta(days=8)
    )
    JobFactory.create(state="succeeded", terminal_at=monitor.database_clock())
    assert run("backwave_purge") == "Deleted 2 rows past their retention period.\n"
    assert Job.objects.count() == 1


@pytest.fixture
def greet():
    try:
        return registry.get("tests.greet_by_command")
    except UnknownJobType:

        @backwave.job("tests.greet_by_command")
        def greet(name: str, times: int = 1) -> None: ...

        return greet


def test_enqueue_prints_the_id_of_the_new_job(greet):
    by_name = run(
        "backwave_enqueue",
        greet.wire_name,
        '--args={"name": "Ada"}',
        "--queue=bulk",
        "--priority=7",
        "--delay=1h",
        "--unique=k",
    )
    job = Job.objects.get(pk=by_name.strip())
    assert (job.queue, job.priority, job.unique_key) == ("bulk", -7, "k")
    assert job.due_at > monitor.database_clock() + timedelta(minutes=50)
    assert json.loads(job.payload)["kwargs"] == {"name": "Ada"}
    in_order = run("backwave_enqueue", greet.wire_name, '--args=["Ada", 2]')
    job = Job.objects.get(pk=in_order.strip())
    assert json.loads(job.payload)["kwargs"] == {"name": "Ada", "times": 2}


@pytest.mark.parametrize(
    ("arguments", "words"),
    [
        (["tests.greet_by_comand"], "did you mean 'tests.greet_by_command'"),
        (["tests.greet_by_command"], "name"),
        (["tests.greet_by_command", '--args=["Ada"]', "--priority=101"], "priority=101"),
    ],
)
def test_enqueue_refuses_what_cannot_run(greet, arguments, words):
    with pytest.raises(CommandError, match=words):
        run("backwave_enqueue", *arguments)
    assert not Job.objects.exists()
