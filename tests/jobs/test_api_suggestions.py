"""Habits from other queues get their next step, and features that belong together work together."""

import copy
import pickle
from pathlib import Path
from unittest.mock import create_autospec

import pytest
from django.core.files.uploadedfile import SimpleUploadedFile
from django.core.management import CommandError, call_command
from django.db import connections, models
from django.tasks import task

import backwave_django as backwave
from backwave_django import api_suggestions, conf
from backwave_django.checks.databases import check_database_settings
from backwave_django.checks.declarations import check_likely_job_type_mistakes
from backwave_django.checks.settings import check_settings
from backwave_django.jobs.declare.options import OPTIONS
from backwave_django.jobs.declare.registry import registry
from backwave_django.jobs.enqueue.options import OptionValues
from backwave_django.jobs.ids import new_id
from backwave_django.jobs.runtime.direct_call import direct_call_context
from backwave_django.testing import Harness
from testproject.bench.models import Row

Status = models.TextChoices("Status", "PAID")
Rank = models.IntegerChoices("Rank", "LOW")
CONTEXT = backwave.context()


@backwave.job("api_suggestions.echo")
def echo(value=None):
    return value


@task
def echo_task(value):
    return value


@pytest.fixture
def harness(db):
    with Harness() as harness:
        yield harness


def body_of(function):
    return backwave.job(f"habits.{new_id().hex}")(function)


def names(table):
    return [name for key in table for name in key.split()]


def test_each_foreign_attribute_is_missing_with_its_advice():
    with direct_call_context("api_suggestions.echo", queue="default") as ctx:
        for thing, table in (
            (echo, api_suggestions.JOB_ATTRIBUTE_SUGGESTIONS),
            (echo.options(), api_suggestions.BOUND_OPTIONS_ATTRIBUTE_SUGGESTIONS),
            (echo.s(), api_suggestions.SIGNATURE_ATTRIBUTE_SUGGESTIONS),
            (echo_task, api_suggestions.TASK_ATTRIBUTE_SUGGESTIONS),
            (backwave.chain(), api_suggestions.GRAPH_ATTRIBUTE_SUGGESTIONS),
            (backwave.JobHandle(new_id()), api_suggestions.HANDLE_ATTRIBUTE_SUGGESTIONS),
            (
                backwave.WorkflowHandle(new_id()),
                api_suggestions.WORKFLOW_HANDLE_ATTRIBUTE_SUGGESTIONS,
            ),
            (ctx, api_suggestions.CONTEXT_ATTRIBUTE_SUGGESTIONS),
            (backwave, api_suggestions.PACKAGE_ATTRIBUTE_SUGGESTIONS),
        ):
            for name in names(table):
                with pytest.raises(AttributeError) as caught:
                    getattr(thing, name)
                assert str(caught.value).endswith(api_suggestions.find_suggestion(name, table))


def test_foreign_import_gets_its_advice():
    with pytest.raises(ImportError, match=r"use @backwave\.job"):
        from backwave_django import shared_task  # noqa: F401, PLC0415


def test_each_foreign_option_is_refused_with_its_advice():
    for call, table, valid in (
        (backwave.job, api_suggestions.JOB_OPTION_SUGGESTIONS, OPTIONS),
        (echo.options, api_suggestions.ENQUEUE_OPTION_SUGGESTIONS, OptionValues.__annotations__),
    ):
        for name in set(names(table)).difference(valid):
            with pytest.raises(backwave.InvalidOption) as caught:
                call(**{name: 1})
            assert caught.value.hint.endswith(api_suggestions.find_suggestion(name, table))


@pytest.mark.parametrize(
    ("mistake", "words"),
    [
        (lambda: echo.enqueue(countdown=5), r"options\(...\).*pass delay="),
        (lambda: echo.enqueue(queue="mail"), r"options\(...\).*pass queue="),
        (lambda: backwave.enqueue(echo, 1), r"use job\.enqueue"),
        (lambda: echo.enqueue(SimpleUploadedFile("a", b"")), "save it, and pass its name"),
        (lambda: echo.enqueue(Path("a")), r"pass str\(path\)"),
        (lambda: echo.enqueue(backwave.JobHandle(new_id())), r"pass its \.id"),
    ],
)
def test_wrong_enqueue_gets_its_next_step(mistake, words):
    with pytest.raises(backwave.UsageError, match=words):
        mistake()


def test_copies_and_mocks_work(harness):
    handle = echo.enqueue()
    assert pickle.loads(pickle.dumps(handle)) == copy.deepcopy(handle) == handle  # noqa: S301 - our own
    assert copy.copy(echo.s(1)).enqueue().wait(1).output == 1
    assert not hasattr(create_autospec(echo), "delay")


def test_worker_flag_gets_its_setting():
    with pytest.raises(CommandError, match=r"--concurrency: set .*POOL_SIZE"):
        call_command("runpumps", "--concurrency=4")


@pytest.mark.parametrize(
    ("given", "hint"),
    [
        ({"QUEUES": []}, 'Set it under BACKWAVE["GROUPS"]["default"].'),
        ({"max_attempts": 1}, 'Set it under BACKWAVE["RETRY"].'),
        ({"GROUPS": {"default": {"LIMITS": {}}}}, "Set it under BACKWAVE."),
        ({"timeout": 1}, "Use 'TIMEOUT'."),
        ({"workers": 4}, 'Set BACKWAVE["GROUPS"]["default"]["POOL_SIZE"].'),
        ({"CELERY_TASK_ALWAYS_EAGER": True}, "In tests, use"),
    ],
)
def test_misplaced_setting_gets_its_place(given, hint):
    assert conf.read(given)[1][0].hint.startswith(hint)


def test_settings_with_a_prefix_are_named(settings):
    settings.BACKWAVE_MAIL_QUEUES = ["mail"]
    assert check_settings() == []
    del settings.BACKWAVE
    assert [each.id for each in check_settings()] == ["backwave.W070"]


@pytest.mark.parametrize(
    ("key", "value", "place"),
    [("RETENTION", None, "BACKWAVE"), ("QUEUES", ["mail"], 'BACKWAVE["GROUPS"]["default"]')],
)
def test_key_with_a_prefix_is_an_error_unless_the_dict_has_it_too(settings, key, value, place):
    settings.BACKWAVE = {}
    setattr(settings, f"BACKWAVE_{key}", value)
    (error,) = check_settings()
    assert error.is_serious()
    assert f'{place}["{key}"]' in error.hint
    settings.BACKWAVE = {"RETENTION": None, "GROUPS": {"default": {"QUEUES": ["mail"]}}}
    assert check_settings() == []


class JobsRouter:
    def allow_migrate(self, db, app_label, **_hints):
        return db == "jobs" if app_label == "backwave" else None


@pytest.mark.parametrize("is_other", [True, False])
def test_routed_app_needs_its_setting(settings, monkeypatch, is_other):
    jobs = connections.settings["default"] | ({"NAME": "jobs"} if is_other else {})
    monkeypatch.setitem(connections.settings, "jobs", jobs)
    settings.DATABASE_ROUTERS = [JobsRouter()]
    hints = [each.hint for each in check_database_settings() if each.id == "backwave.W076"]
    del connections["jobs"]
    assert hints == ['Set BACKWAVE["DATABASE"] = "jobs".'] * is_other


def test_choices_arrive_as_their_values(harness):
    job = echo.options(tags={"status": Status.PAID}).enqueue({Status.PAID: [Status.PAID, Rank.LOW]})
    assert repr(job.wait(1).output) == "{'PAID': ['PAID', 1]}"


@pytest.mark.parametrize(
    ("rows", "total"),
    [(Row.objects.all, 5), (lambda: range(5), 5), (lambda: iter(range(5)), None)],
)
def test_chunks_report_progress_across_a_stop_and_a_wait(harness, rows, total):
    Row.objects.bulk_create(Row(n=n) for n in range(5))
    harness.raises, seen = False, []

    def body(ctx=CONTEXT):
        for chunk in ctx.chunks(rows(), size=2):
            with chunk:
                seen.append(None)
                if len(seen) == 2:
                    raise OSError
        ctx.snooze("rest", 60)

    job = body_of(body).enqueue()
    harness.run_until_idle()
    assert job.refresh().progress == (2, total, "")
    assert (job.wait(600).state, job.progress) == ("succeeded", (5, 5, ""))


def test_progress_of_the_job_itself_stays(harness):
    def body(ctx=CONTEXT):
        for chunk in ctx.chunks(range(5), size=2):
            with chunk:
                ctx.progress(1, 9, "own")

    assert body_of(body).enqueue().wait(1).progress == (1, 9, "own")


@pytest.mark.parametrize(
    "call",
    [
        lambda: backwave.chain(echo.s(), echo.s()).enqueue(),
        lambda: backwave.chain(echo.s()).enqueue().cancel(actor="ada"),
        lambda: echo.enqueue_many([(1,), (2,)]),
        lambda: echo.enqueue().send("go"),
        lambda: echo.enqueue().cancel(actor="ada"),
        lambda: echo_task.enqueue({"$uuid": [1]}),
    ],
    ids=["workflow", "its answer", "many", "send", "cancel", "task"],
)
def test_answers_of_backwaves_own_calls_can_be_remembered(harness, call):
    seen = []

    def body(ctx=CONTEXT):
        seen.append(ctx.remember("call", call))
        ctx.snooze("rest", 60)

    assert body_of(body).enqueue().wait(600).state == "succeeded"
    first, replayed = seen
    assert (type(replayed), replayed) == (type(first), first)


def test_a_check_names_declarations_that_only_seem_right(monkeypatch):
    monkeypatch.setattr(registry, "_by_name", {})
    backwave.job("mail")(lambda: None)
    backwave.job("reports", queue="reports", unique="report", if_duplicate="allow_after_failure")(
        lambda: None
    )
    (warning,) = check_likely_job_type_mistakes()
    assert warning.hint == 'To choose a queue, pass queue="mail".'


def test_celerys_operator_for_chains_gets_its_advice():
    with pytest.raises(TypeError, match=r"backwave\.chain"):
        echo.s(1) | echo.s(2)
