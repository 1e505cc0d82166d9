"""Each honoured setting that Backwave reads has its effect, when it is set in the settings."""

import re
import threading
import time
from datetime import UTC, datetime, timedelta
from pathlib import Path

import celery.beat
import pytest
from celery import chord, exceptions, group
from celery.schedules import crontab
from kombu import Queue
from kombu.exceptions import ContentDisallowed

import backwave_django as backwave
from backwave_django.jobs.declare.registry import registry
from backwave_django.jobs.schedules import schedules
from backwave_django.models import Job
from backwave_django.store import default_store
from backwave_django.store.declared_schedules import sync_schedules
from backwave_django.testing import Harness
from tests.celery_broker.test_settings import WORK, WORK_WITH_PREFORK
from tests.support.celery.mill.work import NOTES, Jam
from tests.support.paths import ROOT
from tests.support.pumps.running import RunningNode
from tests.support.waiting import PATIENCE_SECONDS, until

#: The tests of these settings need a worker's processes.
SHOWN_ELSEWHERE = {
    "worker_concurrency": "release/processes/features/test_celery_pools.py",
    "worker_max_tasks_per_child": "release/processes/features/test_celery_pools.py",
    "worker_max_memory_per_child": "release/processes/features/test_environment.py",
    "worker_redirect_stdouts": "celery_broker/test_worker.py",
    "worker_redirect_stdouts_level": "celery_broker/test_worker.py",
}


@pytest.fixture
def pumps(make_app, transactional_db):
    """Return the block in which real pumps run, because the harness enforces no time limit."""
    return lambda: RunningNode(QUEUES=["default"])


def declare(app, function, **options):
    return app.task(name=f"forge.{function.__name__}", shared=False, lazy=False, **options)(
        function
    )


def note(value=None):
    NOTES.append(value)
    return value


def fail():
    raise Jam


def hang():
    for _ in range(500):
        threading.Event().wait(0.01)


def end_of(result):
    until(result.ready)
    return result.result


def test_each_honoured_setting_that_the_source_reads_has_a_test():
    source = "".join(map(Path.read_text, (ROOT / "backwave_django/celery_broker").glob("*.py")))
    attributes = re.findall(r"\btask\.(\w+)", source)
    read = {*re.findall(r"(?:conf\.|\")(\w+)", source)}
    read |= {f"{prefix}{name}" for prefix in ("task_", "task_default_") for name in attributes}
    for name in read & (WORK | WORK_WITH_PREFORK):
        tests = ROOT / "tests" / SHOWN_ELSEWHERE.get(name, "celery_broker/test_effects.py")
        assert re.search(rf'(?i)(\b|CELERY_){name}( ?=|": )', tests.read_text()), name


def test_the_hard_time_limit_ends_a_task(make_app, pumps):
    result = declare(make_app(task_time_limit=0.2), hang).delay()
    with pumps():
        assert repr(end_of(result)) == "TimeLimitExceeded(0.2)"


@pytest.mark.parametrize("seconds", [0.2, "0.2"], ids=repr)
def test_the_soft_time_limit_interrupts_a_task(make_app, pumps, seconds):
    task = declare(make_app(task_soft_time_limit=seconds), hang)
    result = task.delay()
    with pumps():
        assert type(end_of(result)) is exceptions.SoftTimeLimitExceeded


@pytest.mark.parametrize("owner", ["task", "call"])
@pytest.mark.parametrize(
    ("option", "error"),
    [
        ("time_limit", exceptions.TimeLimitExceeded),
        ("soft_time_limit", exceptions.SoftTimeLimitExceeded),
    ],
)
def test_a_limit_of_the_task_or_call_replaces_the_setting(make_app, pumps, owner, option, error):
    app = make_app(**{f"task_{option}": 600})
    task = declare(app, hang, **{option: 0.2 if owner == "task" else 500})
    result = task.apply_async(**{option: 0.2} if owner == "call" else {})
    with pumps():
        assert type(end_of(result)) is error


def test_each_time_limit_falls_back_separately(make_app, pumps):
    task = declare(make_app(task_soft_time_limit=0.2), hang, time_limit=600)
    results = [task.delay(), task.apply_async(time_limit=500)]
    with pumps():
        assert {type(end_of(each)) for each in results} == {exceptions.SoftTimeLimitExceeded}


@pytest.mark.parametrize("setting", ["task_time_limit", "task_soft_time_limit"])
def test_the_health_check_expects_a_task_to_run_until_the_limit(make_app, db, setting):
    declare(make_app(**{setting: 7200}), note).delay()
    job = Job.objects.get()
    timeout = registry.find(job.wire_name)._get_job_timeout(lambda: job.payload)
    assert timeout == timedelta(hours=2)


def test_an_annotation_gives_a_task_a_limit(make_app, pumps):
    app = make_app(task_annotations={"forge.hang": {"time_limit": 0.2}})
    result = declare(app, hang).delay()
    with pumps():
        assert type(end_of(result)) is exceptions.TimeLimitExceeded


@pytest.mark.parametrize(("is_late", "state"), [(True, "SUCCESS"), (False, "FAILURE")])
def test_acks_late_repeats_a_lost_task(make_app, harness, is_late, state):
    result = declare(make_app(task_acks_late=is_late), note).delay()
    harness.crash_pump()
    result.get(propagate=False)
    assert result.state == state


@pytest.mark.parametrize(("acks", "runs"), [(True, 1), (False, 2)])
def test_a_task_that_is_not_acknowledged_at_its_limit_runs_again(make_app, pumps, acks, runs):
    def hang_once():
        NOTES.append("begun")
        if len(NOTES) == 1:
            hang()

    app = make_app(task_acks_late=True, task_acks_on_failure_or_timeout=acks)
    declare(app, hang_once, time_limit=1).delay()
    with pumps():
        until(lambda: not Job.objects.filter(terminal_at=None).exists())
    assert len(NOTES) == runs


def test_retry_on_worker_lost_repeats_a_lost_task(make_app, harness):
    result = declare(make_app(task_retry_on_worker_lost=True), note).delay("again")
    harness.crash_pump()
    assert result.get() == "again"


@pytest.mark.parametrize(("stores", "state"), [(True, "FAILURE"), (False, "PENDING")])
def test_ignored_results_leave_only_the_errors_that_are_asked_for(make_app, harness, stores, state):
    app = make_app(task_ignore_result=True, task_store_errors_even_if_ignored=stores)
    task = declare(app, note)
    lost = task.delay()
    harness.crash_pump()
    done = task.delay()
    harness.advance(hours=1)
    assert [app.backend.get_state(each.id) for each in (lost, done)] == [state, "PENDING"]


@pytest.mark.parametrize(("is_disabled", "runs"), [(False, 2), (True, 5)])
def test_the_default_rate_limit_holds_unless_limits_are_off(make_app, harness, is_disabled, runs):
    app = make_app(task_default_rate_limit="10/m", worker_disable_rate_limits=is_disabled)
    task = declare(app, note)
    for _ in range(5):
        task.delay()
    assert harness.advance(seconds=11) == runs


@pytest.mark.parametrize(
    ("settings", "order"),
    [
        ({"broker_transport_options": {"priorities": "low_first"}}, [1, None, 9]),
        ({"broker_transport_options": {"priorities": "high_first"}}, [9, None, 1]),
        ({"task_queue_max_priority": 10}, [9, None, 1]),
        ({"task_queues": [Queue("celery", queue_arguments={"x-max-priority": 9})]}, [9, None, 1]),
    ],
    ids=["low_first", "high_first", "max_priority", "queues"],
)
def test_the_default_priority_has_its_place_in_the_order(make_app, harness, settings, order):
    task = declare(make_app(task_default_priority=5, **settings), note)
    task.delay()
    for priority in (9, 1):
        task.apply_async([priority], priority=priority)
    harness.run_until_idle()
    assert order == NOTES


def test_routes_and_the_default_queue_choose_the_queue(make_app, harness):
    app = make_app(task_default_queue="main", task_routes={"forge.fail": {"queue": "celery"}})
    tasks = [declare(app, note), declare(app, fail)]
    for task in tasks:
        task.delay()
    assert [harness.enqueued(task)[0].queue for task in tasks] == ["default", "celery"]


def test_imports_finds_the_modules_of_tasks(make_app, harness, tmp_path, monkeypatch):
    monkeypatch.syspath_prepend(tmp_path)
    for name in ("imported", "included"):
        (tmp_path / f"forge_{name}.py").write_text(
            f"from celery import current_app as app\n@app.task(name='{name}', shared=False)\n"
            "def answer(): return 7"
        )
    app = make_app(imports=["forge_imported"], include=["forge_included"])
    assert [app.send_task(name).get() for name in ("imported", "included")] == [7, 7]


def test_accept_content_refuses_other_messages(make_app, harness):
    task = declare(make_app(accept_content=["yaml"], result_accept_content=["json"]), note)
    assert task.apply_async([1], serializer="yaml").get() == 1
    with pytest.raises(ContentDisallowed):
        task.delay(1).get()


def test_the_url_for_writing_chooses_the_broker(make_app, harness):
    app = make_app(broker_url="memory://", broker_write_url="backwave://")
    assert declare(app, note).delay(1).get() == 1


def test_another_result_backend_gets_the_results(make_app, harness):
    result = declare(make_app(result_backend="cache+memory://"), note).delay(1)
    assert result.get() == 1
    assert make_app().AsyncResult(result.id).state == "PENDING"


def states_after(harness, results, *, minutes):
    harness.advance(minutes=minutes)
    backwave.enqueue("backwave.celery_purge").wait(1)
    return [each.backend.get_state(each.id) for each in results]


def test_a_result_is_purged_once_it_has_expired(make_app, harness):
    results = [declare(make_app(result_expires=600), note).delay()]
    assert states_after(harness, results, minutes=5) == ["SUCCESS"]
    assert states_after(harness, results, minutes=10) == ["PENDING"]


def test_a_failure_has_an_expiry_of_its_own(make_app, harness):
    app = make_app(result_failure_expires=600)
    results = [declare(app, each).delay() for each in (note, fail)]
    assert states_after(harness, results, minutes=5) == ["SUCCESS", "FAILURE"]
    assert states_after(harness, results, minutes=10) == ["SUCCESS", "PENDING"]


def test_a_chord_waits_for_the_members_beside_a_chain_that_ends_in_a_group(make_app, pumps):
    def wait():
        gate.wait(PATIENCE_SECONDS)
        return "slow"

    gate = threading.Event()
    app = make_app()
    task = declare(app, note)
    header = [
        task.si("a"),
        task.si("b") | group(task.si("c"), task.si("d")),
        declare(app, wait).s(),
    ]
    result = chord(header, task.s()).delay()
    with pumps():
        try:
            until(lambda: Job.objects.filter(state="succeeded").count() == 4, seconds=10)
        finally:
            gate.set()
        assert end_of(result) == ["a", ["c", "d"], "slow"]


def test_a_chord_waits_for_a_missing_result_until_the_join_timeout(make_app, pumps):
    def wait():
        gate.wait(PATIENCE_SECONDS)

    gate = threading.Event()
    app = make_app(result_chord_join_timeout=3.5)  # Its default is 3.
    task = declare(app, note)
    forgotten = task.s().set(task_id="forgotten")
    # Only a header with a nested group is joined.
    header = [forgotten, declare(app, wait).s() | group(task.s(), task.s())]
    result = chord(header, task.s()).delay()
    with pumps():
        until(app.AsyncResult("forgotten").ready)
        app.AsyncResult("forgotten").forget()
        opened_at = time.perf_counter()
        gate.set()
        assert "TimeoutError" in str(end_of(result))
        assert time.perf_counter() - opened_at >= 3.5


@pytest.mark.parametrize(
    ("changes", "hours"),
    [
        ({"timezone": "Asia/Tokyo"}, [21]),
        ({"enable_utc": True}, [6]),
        ({"enable_utc": False}, [11]),
        ({"beat_scheduler": celery.beat.Scheduler}, []),
    ],
    ids=["timezone", "utc", "local", "scheduler"],
)
def test_beat_schedule_runs_in_its_zone_unless_a_scheduler_is_set(
    make_app, db, settings, changes, hours
):
    settings.TIME_ZONE = "America/Lima"
    entries = {"daily": {"task": "forge.note", "schedule": crontab(0, 6)}}
    declare(make_app(beat_schedule=entries, **changes), note)
    with Harness(now=datetime(2026, 10, 12, tzinfo=UTC)) as harness:
        registry.load()
        schedules._declared = [each for each in schedules._declared if each.name == "daily"]
        sync_schedules(default_store(), now=harness.now)
        harness.advance(hours=23)
    assert [job.due_at.hour for job in Job.objects.filter(wire_name="celery:forge.note")] == hours
