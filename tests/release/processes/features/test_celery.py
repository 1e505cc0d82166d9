"""The real Celery with real pumps: signals, limits, remote control, and kills inside a canvas."""

import re
import signal
import socket
import sys
from collections import Counter
from itertools import groupby

import psutil
import pytest
from celery import chord, exceptions
from django.db import transaction

import backwave_django as backwave
from backwave_django import operations
from backwave_django.models import Job, Outcome, Pump
from backwave_django.monitor.database import database_clock
from backwave_django.pumps.supervisor.supervisor import MAX_DEATHS
from tests.celery_broker.conftest import app, conf  # noqa: F401 - fixtures
from tests.release.processes.containers import kill_container, stop_container
from tests.release.processes.processes import signal_descendants
from tests.support.celery.mill import work
from tests.support.celery.mill.work import early, grind, late, total
from tests.support.pumps.probes import answer
from tests.support.variants import CELERY_POOLS

pytestmark = pytest.mark.usefixtures("app")
PATIENCE = 60


class Mill:
    """Starts pumps of the mill, and reads the notes of its tasks."""

    def __init__(self, runner, book):
        self.runner, self._book = runner, book

    def start(self, *, slots=1, processes=None, port=None, prefix=(), **more):
        environ = {
            "DJANGO_SETTINGS_MODULE": "tests.support.celery.mill.settings",
            "MILL_BOOK": str(self._book),
            "MILL_SLOTS": str(slots),
        }
        options = ["--processes", str(processes)] if processes else []
        options += ["--http-bind", f"127.0.0.1:{port}"] if port else []
        pump = self.runner.manage("runpumps", *options, environ=environ | more, prefix=prefix)
        pump.was_signalled = True  # Its tasks may kill it.
        return pump

    @property
    def has_begun(self):
        return self._book.exists()

    @property
    def notes(self):
        return self._book.read_text().splitlines()


@pytest.fixture
def mill(runner, tmp_path):
    return Mill(runner, tmp_path / "book")


def test_a_pump_is_a_worker(mill, database_vendor, is_on_pool):
    pump, gate, until = mill.start(slots=8), str(mill.runner.gate), mill.runner.until
    # On SQLite, an open transaction keeps the pump from writing.
    running = grind.delay(gate, atomic=database_vendor != "sqlite")
    handle = backwave.JobHandle(Job.objects.get(about=running.id).pk)
    until(lambda: running.state == "PROGRESS" and handle.refresh().progress)
    assert (running.info, handle.progress[:2]) == ({"current": 3, "total": 10}, (3, 10))

    inspect, name = work.app.control.inspect(), f"celery@{socket.gethostname()}"
    assert inspect.ping() == {name: {"ok": "pong"}}
    assert [each["name"] for each in inspect.active_queues()[name]] == ["celery", "mail"]
    assert [(each["id"], each["args"]) for each in inspect.active()[name]] == [(running.id, [gate])]
    found = inspect.query_task(running.id, "unknown")[name]
    assert [(key, state) for key, (state, _) in found.items()] == [(running.id, "active")]
    assert inspect.query_task(["unknown"]) == {name: {}}
    stats = inspect.stats()[name]
    assert (stats["pid"], stats["pool"]["max-concurrency"], stats["uptime"] >= 0) == (
        pump.pid,
        8,
        True,
    )
    assert "mill.grind" in inspect.registered()[name]

    soft, hard = (
        grind.apply_async([gate], **{each: 3}) for each in ("soft_time_limit", "time_limit")
    )
    apart = work.apart.apply_async(soft_time_limit=2)
    running.revoke(terminate=True)
    assert (soft.get(PATIENCE), apart.get(PATIENCE) != pump.pid) == ("too slow", True)
    with pytest.raises(exceptions.TimeLimitExceeded):
        hard.get(PATIENCE)
    assert ", in grind\n" in Outcome.objects.get(kind="timed_out").traceback
    with pytest.raises(exceptions.TaskRevokedError, match="terminated"):
        running.get(PATIENCE)

    pump.terminate()
    assert pump.wait() == 0
    assert mill.notes[:4] == ["worker_init", "boot step", "worker_process_init", "worker_ready"]
    # Each process of a pool announces its own shutdown.
    notes = [note for note, _ in groupby(mill.notes)] if is_on_pool else mill.notes
    assert notes[-3:] == ["worker_shutting_down", "worker_process_shutdown", "worker_shutdown"]
    assert (mill.notes.count("worker_ready"), work.app.control.ping()) == (1, [])


@pytest.mark.database("postgresql", "mysql")
def test_a_locked_result_holds_up_only_its_task(mill):
    results = [work.add.delay(number, 1) for number in range(60)]
    backend, jobs = results[0].backend, Job.objects.filter(wire_name="celery:mill.add")
    backend.store_result(results[5].id, None, "STARTED")
    with transaction.atomic():
        results[5].forget()
        backend.store_result(results[9].id, None, "STARTED")
        mill.start(slots=8)
        mill.runner.until(lambda: jobs.filter(state="succeeded").count() == 58)
        waiting = jobs.filter(state="leased").values_list("about", flat=True)
        assert set(waiting) == {results[5].id, results[9].id}
    assert [each.get(PATIENCE) for each in results] == list(range(1, 61))
    mill.runner.until(lambda: set(jobs.values_list("run", "state")) == {(1, "succeeded")})


def test_results_that_a_pump_stores_together_stay_apart(mill):
    results = [work.add.delay(number, 1) for number in range(100)]
    results[50].backend.store_result(results[50].id, "first", "SUCCESS")
    results[60].backend.store_result(results[60].id, None, "STARTED")
    mill.start(slots=50)
    mill.runner.until(
        lambda: Job.objects.filter(wire_name="celery:mill.add", state="succeeded").count() == 100
    )
    expected = ["first" if number == 50 else number + 1 for number in range(100)]
    assert [each.result for each in results] == expected


@pytest.mark.not_on_pool("uses Celery's prefork pool")
def test_prefork_runs_one_task_in_each_process_and_replaces_it_after_its_count(mill):
    pump, gate = mill.start(slots=8, MILL_POOL="prefork"), str(mill.runner.gate)
    builds = [work.build.delay(name, gate) for name in "abcdefg"]
    mill.runner.until(lambda: Job.objects.filter(state="leased").count() == 2)
    mill.runner.open_gate()
    names, pids = zip(*(each.get(PATIENCE) for each in builds), strict=True)
    assert ("".join(names), max(Counter(pids).values()) <= 3) == ("abcdefg", True)
    with pytest.raises(RuntimeError, match=r"Never call result\.get"):
        work.impatient.delay().get(PATIENCE)
    assert (pump.pid in pids, mill.notes.count("worker_ready")) == (False, 1)
    assert mill.notes.count("worker_process_init") >= len(set(pids)) > 2
    assert mill.notes.count("worker_init") == 1 or sys.platform != "linux"


@pytest.mark.not_on_pool("uses Celery's prefork pool")
def test_prefork_pool_is_not_said_to_run_on_threads(mill, admin_client):
    pump = mill.start(MILL_POOL="prefork", processes=1)
    mill.runner.until(Pump.objects.exists)
    for text in (pump.log, admin_client.get("/admin/backwave/pump/").text):
        assert "on threads" not in text
        assert "one job per process" in text


@pytest.mark.not_on_pool("uses Celery's prefork pool")
def test_a_pool_answers_ping_while_it_replaces_its_only_process(mill, conf):  # noqa: F811 - a fixture
    conf.update(broker_transport_options={"pool": "prefork"}, worker_max_tasks_per_child=3)
    mill.start(MILL_POOL="prefork", processes=1)
    assert work.add.delay(1, 2).get(PATIENCE) == 3
    results = [work.add.delay(1, 2) for _ in range(12)]
    mill.runner.until(
        lambda: work.app.control.ping() == [] or all(each.ready() for each in results)
    )
    assert all(each.ready() for each in results)


@pytest.mark.long
@pytest.mark.platform("linux")
@pytest.mark.not_on_pool("uses Celery's prefork pool")
def test_a_pool_goes_on_without_its_template(mill):
    pump = mill.start(MILL_POOL="prefork", processes=1)
    assert work.add.delay(1, 2).get(PATIENCE) == 3
    (template,) = psutil.Process(pump.pid).children()
    template.kill()
    assert [each.get(PATIENCE) for each in [work.add.delay(1, 2) for _ in range(4)]] == [3] * 4
    pump.terminate()
    assert pump.wait() == 0


@pytest.mark.long
@pytest.mark.not_on_pool("uses Celery's prefork pool")
def test_in_prefork_a_task_gets_the_signal_that_terminates_it(mill):
    mill.start(MILL_POOL="prefork")

    def asleep(name, **options):
        result = work.sleeper.delay(name, **options)
        mill.runner.until(lambda: any(each.startswith(f"sleeping {name}") for each in mill.notes))
        return result

    mill.runner.until(lambda: mill.has_begun)
    soft, handled = asleep("a"), asleep("b", handles="SIGUSR2")
    soft.revoke(terminate=True, signal="SIGUSR1")
    handled.revoke(terminate=True, signal="USR2")
    assert (soft.get(PATIENCE), handled.get(PATIENCE)) == ("soft", "handled")
    plain, stubborn = asleep("c"), asleep("d", stubborn=True)
    with pytest.raises(backwave.InvalidOption, match="SIGNOTHING"):
        plain.revoke(terminate=True, signal="SIGNOTHING")
    work.app.control.revoke([plain.id, stubborn.id], terminate=True)
    mill.runner.until(lambda: "ignored d" in mill.notes)
    stubborn.revoke(terminate=True, signal="SIGKILL")
    for each in (plain, stubborn):
        with pytest.raises(exceptions.TaskRevokedError):
            each.get(PATIENCE)
    assert_no_pump_has_halted(mill)


def assert_no_pump_has_halted(mill):
    """Ends that were ordered are no deaths, once the supervisor has noted them."""
    running = Pump.objects.filter(stopped_at=None)
    mill.runner.until(lambda: all(psutil.pid_exists(each.pid) for each in running.all()))
    assert not Pump.objects.filter(health="halted").exists()


@pytest.mark.long
@pytest.mark.not_on_pool("uses Celery's prefork pool")
def test_in_prefork_a_hard_limit_ends_the_process_and_a_held_interpreter_does_not(mill):
    pump = mill.start(MILL_POOL="prefork", MILL_LEASE="4")
    frozen = work.freeze.delay(7)
    stubborn = work.sleeper.apply_async(["a"], {"stubborn": True}, time_limit=1)
    with pytest.raises(exceptions.TimeLimitExceeded):
        stubborn.get(PATIENCE)
    assert ", in sleeper\n" in Outcome.objects.get(kind="timed_out").traceback
    pid = next(each for each in mill.notes if each.startswith("sleeping a")).split()[-1]
    mill.runner.until(lambda: f"(pid {pid}) has stopped, replacing it" in pump.log)
    with pytest.raises(exceptions.WorkerLostError):
        work.freeze.apply_async([600], time_limit=1).get(PATIENCE)
    assert frozen.get(PATIENCE) > 0
    assert_no_pump_has_halted(mill)


@pytest.mark.long
@pytest.mark.not_on_pool("uses Celery's prefork pool")
def test_in_prefork_tasks_that_kill_their_processes_do_not_end_the_pool(mill):
    pump = mill.start(MILL_POOL="prefork", processes=1)
    for result in [work.crash.delay() for _ in range(5)]:
        with pytest.raises(exceptions.WorkerLostError):
            result.get(PATIENCE)
    assert work.add.delay(1, 2).get(PATIENCE) == 3
    pump.terminate()
    assert pump.wait() == 0


@pytest.mark.long
@pytest.mark.not_on_pool("uses Celery's prefork pool")
def test_a_prefork_pool_is_ready_during_a_replacement_and_outlasts_failed_ones(mill, tmp_path):
    with socket.create_server(("127.0.0.1", 0)) as free:
        port = free.getsockname()[1]
    (start := tmp_path / "start").touch()
    (broken := tmp_path / "broken").write_text("broken")
    pump = mill.start(MILL_POOL="prefork", MILL_START=str(start), processes=1, port=port)
    assert work.add.delay(0, 0).get(PATIENCE) == 0
    for template in psutil.Process(pump.pid).children() if sys.platform == "linux" else ():
        template.kill()  # Without it, a replacement loads the project again.
    start.unlink()
    results = [work.add.delay(number, 1) for number in range(3)]
    mill.runner.until(lambda: "has stopped, replacing it" in pump.log)
    assert answer(port, "/readyz") == (200, "0 of 1 pumps are running\n")
    broken.rename(start)
    mill.runner.until(lambda: pump.log.count("died with exit code 1") >= MAX_DEATHS)
    assert answer(port, "/readyz")[0] == 503
    start.write_text("")
    assert [each.get(PATIENCE) for each in results] == [1, 2, 3]


@pytest.mark.not_on_pool("uses Celery's prefork pool")
def test_a_fork_does_not_end_its_task_and_a_task_does_not_get_the_terminal(mill):
    mill.start(MILL_POOL="prefork", prefix=["sh", "-c", 'exec "$@" </dev/zero', "sh"])
    for raises in (False, True):
        result = (work.fork.s(raises=raises) | work.echo.s()).delay()
        assert (result.get(PATIENCE), result.parent.get(PATIENCE)) == ("parent", "parent")
    assert work.listen.delay().get(PATIENCE)


@pytest.mark.parametrize("pool", CELERY_POOLS)
@pytest.mark.long
def test_a_shutdown_is_announced_while_it_waits_for_a_task(mill, pool):
    pump, result = mill.start(MILL_POOL=pool), work.build.delay("a", str(mill.runner.gate))
    mill.runner.until(
        lambda: Job.objects.filter(state="leased").exists() and "building a" in mill.notes
    )
    pump.terminate()
    mill.runner.until(lambda: "worker_shutting_down" in mill.notes)
    mill.runner.until(lambda: "waiting up to" in pump.log)
    if pool == "prefork":
        pump.terminate()
    seconds = int(re.search(r"waiting up to (\d+) s", pump.log)[1])
    mill.runner.open_gate()
    assert (pump.wait(), result.get(PATIENCE)[0], seconds > 86_400) == (0, "a", pool == "prefork")
    assert [mill.notes.count(f"worker_{each}") for each in ("shutting_down", "shutdown")] == [1, 1]


def steps(mill):
    return Counter(note for note in mill.notes if not note.startswith(("worker", "boot")))


@pytest.mark.long
def test_with_acks_late_a_canvas_ends_and_only_a_killed_step_repeats(mill):
    result = (
        late.s(0, name="a", dies="after")
        | late.s(name="b", dies="during")
        | chord([late.s(name="c", dies="after")], total.s())
    ).delay()
    for _ in range(3):
        assert mill.start().wait() < 0
    mill.start()
    assert result.get(PATIENCE) == 3
    mill.runner.until(lambda: not Job.objects.filter(terminal_at=None).exists())
    assert [steps(mill)[name] for name in "abc"] == [1, 2, 1]
    assert Job.objects.filter(wire_name__startswith="celery:").count() == 4


@pytest.mark.long
def test_without_acks_late_a_killed_step_fails_its_canvas_until_it_is_requeued(mill):
    members = [early.s(name="c", dies="during")]
    result = (early.s(0, name="a") | chord(members, total.s())).delay()
    assert mill.start().wait() < 0
    mill.start()
    with pytest.raises((exceptions.WorkerLostError, exceptions.ChordError)):
        result.get(PATIENCE)
    mill.runner.until(result.failed)
    lost = Job.objects.filter(cause="interrupted").values_list("id", flat=True)
    operations.requeue(lost, actor=backwave.Actor(name="maria"), now=database_clock())
    mill.runner.until(lambda: result.backend.get_state(result.id) == "SUCCESS")
    assert steps(mill) == {"a": 1, "c": 2, "total [2]": 1}


@pytest.mark.long
def test_a_task_stores_its_result_after_a_restart_of_the_database(mill, postgres_server, tmp_path):
    environ = {
        "DATABASE_URL": postgres_server.create_database(tmp_path.name),
        "DJANGO_SETTINGS_MODULE": "tests.support.celery.mill.settings",
    }

    def shell(code):
        code = f"from tests.support.celery.mill.work import grind; {code}"
        process = mill.runner.manage("shell", "-v0", "-c", code, environ=environ)
        assert process.wait() == 0, process.log
        return process.log

    assert mill.runner.manage("migrate", environ=environ).wait() == 0
    mill.runner.manage("runpumps", environ=environ)
    shell(
        "from tests.support.waiting import until;"
        f"result = grind.apply_async([{str(mill.runner.gate)!r}], task_id='t');"
        "until(lambda: result.state == 'PROGRESS')"
    )
    postgres_server.stop()
    mill.runner.open_gate()
    postgres_server.start()
    assert "flour" in shell("print(grind.AsyncResult('t').get(50))")


@pytest.mark.long
@pytest.mark.database("postgresql", "mysql")
@pytest.mark.parametrize("pool", CELERY_POOLS)
def test_task_resumes_early_after_a_kill_during_the_shutdown(mill, container, pool):
    result, runner = work.sift.delay(str(mill.runner.gate)), mill.runner
    worker = mill.start(prefix=container, MILL_POOL=pool, MILL_LEASE="600")
    runner.until(runner.gate.with_suffix(".begun").exists)
    stop_container(worker)
    runner.until(Pump.objects.exclude(shutdown_lock_server=None).exists)
    kill_container(worker)
    mill.start(prefix=container, MILL_POOL=pool)
    runner.until(Job.objects.filter(about=result.id, run=2, lost=0, interrupted=1).exists)
    runner.open_gate()
    assert result.get(PATIENCE) == "sifted"


@pytest.mark.long
@pytest.mark.parametrize("pool", CELERY_POOLS)
def test_task_whose_subprocess_dies_of_the_stop_signal_has_not_failed(mill, pool):
    result, worker = work.sift.delay(str(mill.runner.gate)), mill.start(MILL_POOL=pool)
    mill.runner.until(mill.runner.gate.with_suffix(".begun").exists)
    signal_descendants(worker.pid, signal.SIGTERM)
    worker.terminate()
    assert (worker.wait(), result.ready()) == (0, False)
    mill.runner.open_gate()
    mill.start(MILL_POOL=pool)
    assert result.get(PATIENCE) == "sifted"


@pytest.mark.long
@pytest.mark.parametrize("pool", CELERY_POOLS)
def test_task_that_cannot_run_again_fails_if_its_subprocess_dies_of_the_stop_signal(mill, pool):
    result, worker = work.sift_once.delay(str(mill.runner.gate)), mill.start(MILL_POOL=pool)
    mill.runner.until(mill.runner.gate.with_suffix(".begun").exists)
    signal_descendants(worker.pid, signal.SIGTERM)
    worker.terminate()
    assert (worker.wait(), result.state) == (0, "FAILURE")
    assert mill.notes.count("CalledProcessError") == 1
    assert list(Job.objects.values_list("state", flat=True)) == ["dead_lettered"]


def test_a_task_that_retries_after_a_crash_stays_one_job(mill):
    mill.start()
    assert work.persist.delay(0).get(PATIENCE) == 2
    pages = [line for line in mill.notes if line.startswith("page")]
    assert pages == ["page 0 0 False", "page 0 0 True", "page 1 1 False", "page 2 2 False"]
    job = Job.objects.get(wire_name="celery:mill.persist")
    errors = Outcome.objects.filter(job=job, kind="failed").values_list("error_class", flat=True)
    assert (job.queue, job.deadline is None) == ("mail", False)
    assert list(errors) == [f"{work.__name__}.Jam"] * 2
