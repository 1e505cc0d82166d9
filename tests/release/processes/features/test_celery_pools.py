"""What must be the same in each kind of pool, and with each supported version of Celery."""

import json

import pytest
from celery import exceptions, group

from backwave_django.models import Job
from tests.celery_broker.conftest import app  # noqa: F401 - a fixture
from tests.release.processes.features.test_celery import PATIENCE, Mill
from tests.support.celery.mill import work
from tests.support.variants import CELERY_POOLS

pytestmark = pytest.mark.usefixtures("app")


@pytest.fixture
def mill(runner, tmp_path):
    return Mill(runner, tmp_path / "book")


@pytest.fixture(params=CELERY_POOLS)
def start(request, mill):
    """Return a function that starts a worker with the tested pool, and with Celery's settings."""

    def start(settings=None, **environ):
        config = json.dumps(settings or {})
        return mill.start(MILL_POOL=request.param, MILL_CONFIG=config, **environ)

    return start


def await_last_job(mill):
    mill.runner.until(lambda: not Job.objects.filter(terminal_at=None).exists())


@pytest.mark.not_on_pool("chooses a pool of processes itself")
def test_a_task_that_is_revoked_with_sigkill_is_not_blamed_for_its_process(mill):
    result = work.sleeper.delay("a", stubborn=True)
    worker = mill.start(TESTED_POOL_TYPE="processes")
    mill.runner.until(lambda: mill.has_begun and any("sleeping a" in each for each in mill.notes))
    result.revoke(terminate=True, signal="SIGKILL")
    with pytest.raises(exceptions.TaskRevokedError):
        result.get(PATIENCE)
    await_last_job(mill)
    assert "ignored a" not in mill.notes
    assert ("killed its process" in worker.log, "ERROR" in worker.log) == (False, False)
    assert "was cancelled" in worker.log


def test_the_hard_time_limit_of_the_settings_ends_a_task(mill, start):
    result = work.build.delay("a", str(mill.runner.gate))
    start({"task_time_limit": 2})
    with pytest.raises(exceptions.TimeLimitExceeded, match=r"\(2,?\)"):
        result.get(PATIENCE)


def test_the_soft_time_limit_of_the_settings_interrupts_a_task(mill, start):
    result = work.grind.delay(str(mill.runner.gate))
    start({"task_soft_time_limit": 2})
    assert result.get(PATIENCE) == "too slow"


@pytest.mark.filterwarnings("ignore:task_allow_error_cb_on_chord_header")
def test_a_failed_member_before_a_chain_calls_the_errback_once(mill, start):
    canvas = group(work.jam.s(), work.add.s(1, 1).set(countdown=1)) | work.echo.s() | work.echo.s()
    canvas.on_error(work.total.si([1])).delay()
    start()
    mill.runner.until(Job.objects.filter(wire_name="celery:mill.total", state="succeeded").exists)
    mill.runner.until(
        Job.objects.filter(wire_name="celery:mill.add").exclude(terminal_at=None).exists
    )
    assert Job.objects.get(wire_name="celery:mill.add").state == "succeeded"
    await_last_job(mill)
    assert mill.notes.count("total [1]") == 1


def test_the_error_of_an_errback_after_a_hard_limit_is_logged_once(mill, start):
    work.build.apply_async(["a", str(mill.runner.gate)], time_limit=1, link_error=work.pager.s())
    worker = start()
    reports = Job.objects.filter(wire_name="backwave.celery_end")
    mill.runner.until(reports.exclude(run=0).exclude(state="leased").exists)
    assert (reports.get().state, mill.notes.count("paged TimeLimitExceeded")) == ("succeeded", 1)
    assert worker.log.count("Jam: the pager is down") == 1


def test_a_rejected_task_without_a_result_calls_its_errback_once(mill, start):
    work.refusing.apply_async(ignore_result=True, link_error=work.total.si([1]))
    start({"task_ignore_result": True})
    await_last_job(mill)
    assert mill.notes.count("total [1]") == 1


@pytest.mark.parametrize("name", ["worker_init", "worker_process_init"])
def test_the_error_of_a_receiver_is_logged(start, name):
    result = work.add.delay(1, 2)
    worker = start(MILL_BROKEN_SIGNAL=name)
    assert result.get(PATIENCE) == 3
    assert f"Jam: no oil for {name}" in worker.log


def test_an_error_in_throws_is_logged_without_a_traceback(mill, start):
    work.sell.delay()
    worker = start()
    await_last_job(mill)
    assert ("ERROR" in worker.log, "Traceback" in worker.log) == (False, False)
    assert "(celery:mill.sell) failed on attempt 1, no further attempt" in worker.log
    assert Job.objects.get(wire_name="celery:mill.sell").state == "dead_lettered"


def test_outside_prefork_only_backwave_logs_the_failure_of_a_task(mill):
    work.jam.delay()
    worker = mill.start()
    await_last_job(mill)
    assert worker.log.count("Jam: the wheel is stuck") == 1


@pytest.mark.not_on_pool("uses Celery's prefork pool")
@pytest.mark.parametrize(
    ("settings", "processes"),
    [
        ({"worker_concurrency": 1}, 1),
        ({"worker_concurrency": 1, "worker_max_tasks_per_child": 1}, 3),
    ],
    ids=["concurrency", "tasks"],
)
def test_the_settings_of_prefork_decide_how_many_processes_run_tasks(mill, settings, processes):
    results = [work.freeze.delay(0) for _ in range(3)]
    mill.start(MILL_POOL="prefork", MILL_CONFIG=json.dumps(settings))
    assert len({each.get(PATIENCE) for each in results}) == processes
