"""Own processes, web processes and supervisors in projects that do what projects do."""

import os
import signal
import socket
import sys

import pytest

from backwave_django.core.lifecycle.job import NewJob
from backwave_django.jobs.handles import JobHandle
from backwave_django.jobs.ids import new_id
from backwave_django.jobs.payload.codec import encode_call
from backwave_django.models import Job, Outcome, Pump
from backwave_django.store import default_store
from tests.release.processes.processes import await_death
from tests.support.web_servers import answers, free_port

APP = {"FIELD_APPS": "tests.release.processes.importer"}


def enqueue(name, *args, **fields):
    """Enqueue a job without importing its app here."""
    payload = encode_call(args, {})
    job = NewJob(
        id=new_id(), wire_name=f"importer.{name}", queue="default", payload=payload, **fields
    )
    default_store().enqueue([job])
    return JobHandle(job.id)


def all_ended():
    return not Job.objects.filter(terminal_at=None).exists()


@pytest.mark.parametrize("on_import", ["query", "thread", "socket"])
@pytest.mark.long
def test_own_processes_share_nothing_that_an_import_has_opened(runner, on_import):
    handles = [enqueue("ask", number) for number in range(3 if on_import == "query" else 2)]
    process = runner.runpumps("--drain", environ={**APP, "ON_IMPORT": on_import})
    assert process.wait() == 0
    outputs = [handle.refresh().output for handle in handles]
    assert [each["answers"] for each in outputs] == [[n] for n in range(len(handles))]
    assert len({each["random"] for each in outputs}) == len(handles)
    assert {each["is_fork"] for each in outputs} == {on_import == "query"}
    assert (f"imported: {on_import}" in process.log) is (on_import != "query")


@pytest.mark.long
@pytest.mark.database("postgresql")
def test_pool_that_an_import_has_opened_does_not_cross_a_fork(runner):
    handle = enqueue("ask", 1)
    environ = {**APP, "ON_IMPORT": "query", "FIELD_POOL": "true"}
    assert runner.runpumps("--drain", environ=environ).wait() == 0
    assert (handle.refresh().output["answers"], handle.output["is_fork"]) == ([1], True)


@pytest.mark.long
def test_programs_and_pools_of_jobs_end_however_the_jobs_end(runner, tmp_path):
    endings = {"return": None, "crash": None, "timeout": 1, "server": None}
    pools = [enqueue("pool"), enqueue("pool_apart")]
    for ending, timeout in endings.items():
        enqueue("sleep", str(tmp_path / ending), ending, own_timeout_seconds=timeout)
    runner.runpumps(environ=APP)
    runner.until(lambda: Job.objects.filter(terminal_at=None).count() == 1)
    assert [handle.refresh().state for handle in pools] == ["succeeded"] * 2
    for ending in endings:
        program, server = map(int, (tmp_path / ending).read_text().split())
        if ending == "server":
            os.kill(server, signal.SIGKILL)
        await_death(program)


def test_job_is_left_alone_if_its_own_process_cannot_start(runner, tmp_path):
    broken = "import sys\nassert '--forkserver-of' not in sys.argv\n"
    (tmp_path / "own.py").write_text(f"{broken}from tests.release.processes.app.settings import *")
    handle = enqueue("ask", 1)
    options = (f"--pythonpath={tmp_path}", "--settings=own", "--max-jobs=1")
    assert runner.runpumps(*options, environ=APP).wait() == 0
    assert "needs its own process" in Outcome.objects.get(kind="unroutable").message
    assert (handle.refresh().state, Job.objects.get().spent) == ("scheduled", 0)


@pytest.mark.long
def test_web_process_isolates_jobs_and_lets_them_use_threads_while_it_ends(runner, tmp_path):
    port = free_port()
    options = (
        "--max-requests=1000",
        f"--bind=127.0.0.1:{port}",
        "tests.release.processes.app.web:wsgi",
    )
    server = runner.start(sys.executable, "-m", "gunicorn", *options, environ=APP)
    greedy = enqueue("greedy")
    runner.until(lambda: answers(port) and all_ended())
    assert Outcome.objects.get(job_id=greedy.id).error_class == "MemoryError"
    late = enqueue("late_threads", str(tmp_path / "started"))
    runner.until((tmp_path / "started").exists)
    server.terminate()
    assert server.wait() == 0
    assert Outcome.objects.get(job_id=late.id).kind == "succeeded"
    assert "gunicorn has --max-requests and one worker" in server.log


@pytest.mark.long
def test_systemd_hears_that_all_is_well_only_while_the_pumps_of_all_children_run(runner, tmp_path):
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as systemd:
        name = f"backwave-{new_id()}"
        systemd.bind(f"\0{name}")
        systemd.settimeout(60)
        runner.runpumps("--processes=2", environ={"NOTIFY_SOCKET": f"@{name}"})
        while systemd.recv(100) != b"READY=1":
            continue
        first, _second = Pump.objects.all()
        os.kill(first.pid, signal.SIGSTOP)
        systemd.settimeout(2.5)
        with pytest.raises(TimeoutError):
            [systemd.recv(100) for _ in range(30)]
        os.kill(first.pid, signal.SIGCONT)
        systemd.settimeout(60)
        assert systemd.recv(100) == b"WATCHDOG=1"


@pytest.mark.long
def test_reload_sees_a_module_that_only_a_job_imports(runner, tmp_path, child_environ):
    module = tmp_path / "lazily.py"
    module.write_text("VERSION = 1")
    path = os.pathsep.join((str(tmp_path), child_environ["PYTHONPATH"]))
    parent = runner.runpumps("--reload", environ={**APP, "PYTHONPATH": path})
    first = enqueue("lazy")
    runner.until(all_ended)
    # As runserver, it notices a change only after it has first looked at the file.
    runner.until(lambda: module.write_text("VERSION = 22") and "lazily.py changed" in parent.log)
    runner.until(lambda: Pump.objects.count() == 2)
    second = enqueue("lazy")
    runner.until(all_ended)
    assert [first.refresh().output, second.refresh().output] == [1, 22]
