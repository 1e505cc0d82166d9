"""A job finds the same on a thread, in a fork, and in a process that imports the project."""

import json
import os
import signal
import socket
import sys
from pathlib import Path

import pytest
from django.conf import settings

from backwave_django.models import Job, Pump
from tests.release.processes.faults.pool import jobs as pool_jobs
from tests.release.processes.faults.pool.bakery import jobs, startup
from tests.release.processes.processes import descendants_of
from tests.release.processes.terminals import Terminal
from tests.support.paths import ROOT
from tests.support.waiting import until

pytestmark = pytest.mark.platform("linux")
LONG = pytest.mark.long
BUFFERED = {"PYTHONUNBUFFERED": ""}
MODEL_AT_IMPORT = {"BAKERY_MODEL_AT_IMPORT": "1"}
MANAGE = "from django.core.management import execute_from_command_line as run; run()"


def test_jobs_find_the_same_on_threads_in_forks_and_in_importing_processes(
    runner, start_bakery, finish
):
    seen = {}
    for kind in ("thread", "fork", "import"):
        if kind != "thread":
            jobs.change_signals.enqueue()
        handle = jobs.look.enqueue()
        worker = start_bakery(kind, environ={"BAKERY_ARCHIVE": "1"})
        seen[kind] = finish(handle).output
        assert seen[kind].pop("process") == kind
        assert runner.stop(worker) == [0]
    assert seen["fork"] == seen["import"] == seen["thread"]
    expected = {
        "has_model": True,
        "language": settings.LANGUAGE_CODE,
        "zone": settings.TIME_ZONE,
        "branch": "none",
        "tag": "paris",
        "databases": {"default": 1, "archive": 1},
        "sigchld": startup.note_ended_program.__name__,
        "sigpipe": "SIG_IGN",
        "exit_code": 1,
    }
    assert seen["thread"] | expected == seen["thread"]


@LONG
@pytest.mark.parametrize("kind", ["thread", "fork", "import"])
def test_new_process_finds_the_same_as_other_jobs(start_bakery, finish, kind):
    usual, lost = jobs.look.enqueue(), jobs.look.enqueue()
    Job.objects.filter(pk=lost.id).update(lost=1)
    start_bakery(kind, environ={"BAKERY_ARCHIVE": "1"})
    process = "import" if kind == "import" else "fork"
    assert finish(lost).output == finish(usual).output | {"process": process}


@LONG
def test_services_that_a_job_is_the_first_to_use_leave_its_context_alone(start_bakery, finish):
    start_bakery("thread")
    seen = finish(jobs.look_with_service.enqueue()).output
    assert (seen["language"], seen["branch"], seen["tag"]) == (
        settings.LANGUAGE_CODE,
        "none",
        "paris",
    )


@pytest.mark.parametrize("pool_type", ["threads", pytest.param("processes", marks=LONG)])
def test_beside_native_threads_no_job_is_forked(start_bakery, finish, pool_type):
    handles = [job.enqueue() for job in (jobs.look, jobs.look_apart, jobs.look_strictly)]
    Job.objects.filter(pk=handles[0].id).update(lost=1)
    worker = start_bakery("import", POOL_TYPE=pool_type)
    seen = [finish(handle).output for handle in handles]
    assert [(each["process"], each["has_model"]) for each in seen] == [("import", True)] * 3
    warnings = [line for line in worker.log.splitlines() if " WARNING " in line]
    assert sum(startup.MODEL_THREAD in line for line in warnings) == 1


def test_no_job_is_forked_after_a_thread_of_the_import_has_ended(start_bakery, finish):
    with socket.create_server(("127.0.0.1", 0)) as api:
        start_bakery("thread", environ={"BAKERY_WARM_UP_PORT": str(api.getsockname()[1])})
        kinds = [finish(jobs.look_apart.enqueue()).output["process"] for _ in range(2)]
    assert kinds == ["import", "import"]


def test_each_fork_draws_its_own_random_numbers(start_bakery, finish):
    handles = jobs.draw.enqueue_many([()] * 3)
    start_bakery("thread", environ={"BAKERY_NUMPY": "1"})
    kinds, fixed, *numbers = zip(*(finish(handle).output for handle in handles), strict=True)
    assert set(fixed) == {0.7739560485559633}  # default_rng(42).random()
    assert set(kinds) == {"fork"}
    assert [len(set(of_one_generator)) for of_one_generator in numbers] == [3] * 5


@pytest.mark.parametrize(
    ("kind", "options"),
    [
        ("thread", ("--skip-checks",)),
        pytest.param("thread", (), marks=LONG),
        pytest.param("import", ("--skip-checks",), marks=LONG),
        pytest.param("import", (), marks=LONG),
        pytest.param("fork", ("--skip-checks", "--processes", "2"), marks=LONG),
    ],
)
def test_job_process_runs_the_checks_only_if_its_worker_has(start_bakery, finish, kind, options):
    start_bakery(kind, *options)
    assert finish(jobs.was_checked.enqueue()).output is (not options)


@LONG
def test_job_process_obeys_celerys_variable_to_skip_the_checks(start_bakery, finish):
    start_bakery("thread", environ={"CELERY_SKIP_CHECKS": "1"})
    assert finish(jobs.was_checked.enqueue()).output is False


@LONG
@pytest.mark.parametrize("kind", ["fork", "thread"])
def test_log_names_the_peer_of_a_connection_that_prevents_forks(start_bakery, finish, kind):
    with socket.create_server(("127.0.0.1", 0)) as cache:
        port = cache.getsockname()[1]
        worker = start_bakery(kind, environ={"BAKERY_CACHE_PORT": str(port)})
        for _ in range(2):
            assert finish(jobs.look_apart.enqueue()).output["process"] == "import"
    (notice,) = [line for line in worker.log.splitlines() if "imports the project again" in line]
    assert "WARNING" in notice
    assert f"connection to 127.0.0.1:{port}" in notice


@pytest.fixture
def deploy(tmp_path):
    """A function that installs a release, and points the link ``current`` at it."""

    def install(name):
        folder = tmp_path / name
        for app in (folder / "beside_script", folder / "src/on_path"):
            app.mkdir(parents=True)
            code = f"from {pool_jobs.__name__} import STATE; STATE.append({name!r})"
            (app / "jobs.py").write_text(code)
        (folder / "manage.py").write_text(MANAGE)
        (folder / "venv").symlink_to(sys.prefix if name == "old" else "/nowhere")
        (tmp_path / "next").symlink_to(folder)
        return (tmp_path / "next").replace(tmp_path / "current")

    return install


@LONG
@pytest.mark.parametrize("options", [(), ("--max-memory", "9GB")], ids=["alone", "supervised"])
def test_worker_keeps_its_release_when_a_deploy_moves_the_link(runner, finish, deploy, options):
    current = deploy("old")
    environ = MODEL_AT_IMPORT | {
        "PYTHONPATH": os.pathsep.join([str(ROOT), str(current / "src")]),
        "FIELD_APPS": f"{runner.environ['FIELD_APPS']},beside_script,on_path",
        "FIELD_SETTINGS": json.dumps({"POOL_TYPE": "processes"}),
    }
    python = current / "venv" / Path(sys.executable).relative_to(sys.prefix)
    command = [str(python), str(current / "manage.py"), "runpumps", "--group", "field"]
    worker = runner.start(*command, *options, environ=environ)
    assert finish(pool_jobs.look_around.enqueue()).output[0] == ["old", "old"]
    deploy("new")
    if options:
        os.kill(child := Pump.objects.get().pid, signal.SIGKILL)
        runner.until(lambda: f"(pid {child}) died" in worker.log)
    else:
        finish(jobs.print_and_hang.enqueue())  # This ends the pool's only process.
    assert finish(pool_jobs.look_around.enqueue()).output[0] == ["old", "old"]


@LONG
@pytest.mark.parametrize("kind", ["fork", "import"])
def test_job_can_use_the_workers_terminal(runner, finish, request, kind):
    environ = {**runner.environ, "FIELD_SETTINGS": json.dumps({"POOL_TYPE": "processes"})}
    environ |= MODEL_AT_IMPORT if kind == "import" else {}
    terminal = Terminal(["runpumps", "--group", "field"], environ=environ)
    request.addfinalizer(terminal.close)
    assert finish(jobs.use_terminal.enqueue()).output == kind


@LONG
@pytest.mark.parametrize("options", [(), ("--processes", "2")], ids=["alone", "supervised"])
@pytest.mark.parametrize("kind", ["fork", "import"])
def test_processes_get_the_options_of_the_interpreter(runner, finish, kind, options):
    environ = BUFFERED | {"FIELD_SETTINGS": json.dumps({"POOL_TYPE": "processes"})}
    environ |= MODEL_AT_IMPORT if kind == "import" else {}
    command = [sys.executable, "-uO", "-m", "django", "runpumps", "--group", "field", *options]
    worker = runner.start(*command, environ=environ)
    assert finish(jobs.print_and_hang.enqueue()).cause == "timed_out"
    assert "<last words>" in worker.log
    assert finish(jobs.look.enqueue()).output["optimize"] == 1


@LONG
def test_forks_do_not_repeat_what_the_import_has_printed(runner, start_bakery, finish):
    worker = start_bakery("fork", environ=BUFFERED)
    for job in (jobs.look, jobs.look_apart, jobs.look_apart):
        finish(job.enqueue())
    until(lambda: len(descendants_of(worker.pid)) == 2)
    assert runner.stop(worker) == [0]
    assert worker.log.count("<bakery is imported>") == 2  # by the worker and its fork server
