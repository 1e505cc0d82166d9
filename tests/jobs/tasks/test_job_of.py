"""Tasks as job types: everything that takes the one takes the other."""

from datetime import timedelta
from typing import Any

import pytest
from django.tasks import task
from django.test import override_settings

import backwave_django as backwave
from backwave_django.core.errors import InvalidDeclaration, InvalidOption, UnknownJobType
from backwave_django.jobs.declare import manifest
from backwave_django.jobs.declare.job_type import Declaration
from backwave_django.jobs.declare.options import OPTIONS, TaskOptions
from backwave_django.jobs.declare.registry import registry
from backwave_django.jobs.observers import observers
from backwave_django.jobs.schedule_arguments import build_operator_schedule_spec
from backwave_django.jobs.schedules import schedules
from backwave_django.jobs.tasks.adapter import find_task_job_by_path
from backwave_django.models import Job
from backwave_django.testing import Harness
from tests.support.tasks import declared

HOUR = timedelta(hours=1)
IMMEDIATE = f"{task.__module__.rpartition('.')[0]}.backends.immediate.ImmediateBackend"


@pytest.fixture
def harness(db):
    with Harness() as opened:
        yield opened


@pytest.fixture(autouse=True)
def _fresh(monkeypatch):
    """Schedules and observers of one test alone."""
    monkeypatch.setattr(schedules, "_declared", [])
    monkeypatch.setattr(observers, "_declared", ())
    monkeypatch.setattr(observers, "_states", frozenset())
    monkeypatch.setattr(observers, "_matching", {})


def test_job_options_declare_what_the_decorator_of_tasks_cannot():
    job = backwave.job_of(declared.charge)
    assert registry.find("tasks.charge") is registry.find("tasks.pay") is job
    assert (job.retry, job.timeout) == (declared.TWICE, timedelta(seconds=30))
    assert (job.tags, job.limit) == ({"team": "billing"}, backwave.Limit("tasks-gateway", 5))


def test_job_options_take_all_options_of_jobs_that_tasks_do_not_have():
    of_jobs = set(OPTIONS)
    assert set(TaskOptions.__annotations__) == of_jobs - {"queue", "priority", "batch"}


@pytest.mark.parametrize(
    ("option", "hint"), [("queue", "@task(queue_name=...)"), ("priority", "@task(priority=...)")]
)
def test_options_that_tasks_have_are_refused_with_the_place_for_them(option, hint):
    options: dict[str, Any] = {option: 5}
    with pytest.raises(InvalidOption) as refusal:
        backwave.job_options(**options)
    assert str(refusal.value) == f"{option}=5: set it with {hint}"


def test_job_options_go_below_the_decorator_of_tasks():
    above: Any = declared.add
    with pytest.raises(InvalidDeclaration, match="goes below @task"):
        backwave.job_options(timeout=5)(above)


def test_a_task_runs_with_the_options_of_a_single_job(harness):
    job = backwave.job_of(declared.charge)
    first, second = (
        job.options(unique="charge:42", if_duplicate="allow_after_failure").enqueue(42)
        for _ in range(2)
    )
    assert (first == second, second.created) == (True, False)
    harness.run_until_idle()
    assert first.refresh().output == [42, 1, {"team": "billing"}]
    assert declared.charge.get_result(str(first.id)).return_value == first.output


def test_arguments_that_only_jobs_can_keep_are_shown_as_text(db):
    handle = backwave.job_of(declared.add).enqueue(timedelta(days=1), b=[timedelta(0)])
    result = declared.add.get_result(str(handle.id))
    assert (result.args, result.kwargs) == (["1 day, 0:00:00"], {"b": ["0:00:00"]})


@pytest.mark.parametrize(
    ("changes", "said"),
    [({"queue_name": "mail"}, "queue='mail': pass it to"), ({"priority": 5}, "priority=5: pass")],
)
def test_what_using_changed_is_refused_rather_than_lost(changes, said):
    with pytest.raises(InvalidOption, match=said):
        backwave.job_of(declared.add.using(**changes))


def test_only_a_task_has_a_job_type():
    thing: Any = declared.add.func
    with pytest.raises(InvalidDeclaration, match="is not a task"):
        backwave.job_of(thing)


def test_a_task_is_called_as_plain_python_with_a_context():
    assert backwave.job_of(declared.looks_around)(fail_first=False)[1:] == [
        *(1, [], {"fail_first": False}, []),
    ]


def test_schedules_take_tasks():
    backwave.schedule("0 2 * * *")(declared.anything)
    backwave.add_schedule("adding", every=HOUR, job=backwave.job_of(declared.add).s(1))
    backwave.add_schedule("nothing", every=HOUR, job=declared.anything_async)
    assert {spec.name: spec.wire_name for spec in schedules.specs()} == {
        "tests.support.tasks.declared.anything": "tests.support.tasks.declared.anything",
        "adding": "tests.support.tasks.declared.add",
        "nothing": "tests.support.tasks.declared.anything_async",
    }
    spec = build_operator_schedule_spec(
        name="mine", wire_name="tasks.charge", arguments=[42], every=HOUR
    )
    assert spec.wire_name == "tasks.charge"


def test_the_decorators_of_jobs_leave_a_task_a_task():
    scheduled = backwave.schedule("0 2 * * *")(declared.hears)
    watching = backwave.on_outcome("dead_lettered", jobs=[declared.fails, "tasks.*"])(scheduled)
    assert scheduled is watching is declared.hears
    assert schedules.specs()[0].wire_name == "tests.support.tasks.declared.hears"
    assert observers.states == {"dead_lettered"}


def test_task_that_has_led_to_the_job_that_it_observes_must_state_a_chain(harness):
    backwave.on_outcome("succeeded", jobs=declared.add)(declared.anything)
    name = "tests.support.tasks.declared.anything"
    job_id = declared.add.enqueue(1, b=2).id
    Job.objects.filter(pk=job_id).update(tags={"backwave.observers": name})
    harness.run_until_idle()
    assert "chain=True" in Job.objects.get(wire_name=name).outcomes.get().message


def test_workflows_and_observers_take_tasks(harness):
    backwave.on_outcome("succeeded", jobs=declared.add)(declared.anything)
    with backwave.workflow("sums") as flow:
        first = flow.add(declared.add, 1, b=2)
        flow.add(reads_the_sum, after=first)
    harness.run_until_idle()
    outputs = dict(Job.objects.values_list("wire_name", "output"))
    assert outputs["tasks.reads_the_sum"] == "3"
    assert "tests.support.tasks.declared.anything" in outputs


@backwave.job("tasks.reads_the_sum")
def reads_the_sum(ctx: backwave.JobContext = backwave.context()) -> int | None:
    return ctx.output_of(declared.add)


def test_the_harness_takes_tasks(harness):
    result = declared.charge.enqueue(1)
    (waiting,) = harness.enqueued(declared.charge)
    harness.fail_next(declared.charge)
    harness.run_until_idle()
    result.refresh()
    assert (str(waiting.id), result.attempts) == (result.id, 2)


def test_the_manifest_lists_a_task_with_what_callers_pass():
    (entry,) = manifest.build_manifest([backwave.job_of(declared.looks_around)]).values()
    assert entry == {"queue": "default", "version": 1, "aliases": [], "parameters": ["fail_first"]}


def test_a_task_of_another_backend_has_a_job_type_too(harness):
    with override_settings(TASKS={"default": {"BACKEND": IMMEDIATE}}):
        other = task(declared.for_another_backend)
        handle = backwave.job_of(other).enqueue(20)
    harness.run_until_idle()
    assert handle.refresh().output == 40


def test_a_task_is_found_by_its_dotted_path_and_nothing_else_is():
    assert find_task_job_by_path("tests.support.tasks.declared.add") is registry.find(
        "tests.support.tasks.declared.add"
    )
    for path in (
        "add",
        "tests.support.tasks.declared.Refused",
        "tests.jobs.tasks.nowhere.add",
        "os.remove",
    ):
        assert find_task_job_by_path(path) is None
    with pytest.raises(UnknownJobType):
        registry.get("os.remove")


def test_a_declaration_without_options_is_that_of_a_job():
    assert backwave.job_of(declared.anything).retry is Declaration().retry is None
