"""Tasks of the real Celery in the pool."""

import pytest
from celery import exceptions

from backwave_django.models import Pump
from tests.celery_broker.conftest import app, conf  # noqa: F401 - fixtures
from tests.release.processes.features.test_celery import PATIENCE, Mill
from tests.release.processes.processes import await_death
from tests.release.processes.studio.project import Studio
from tests.support.celery.mill import work
from tests.support.pool_types import POOL_TYPE_VARIABLE

pytestmark = [pytest.mark.long, pytest.mark.usefixtures("app")]


@pytest.fixture
def child_environ(child_environ):
    return {**child_environ, POOL_TYPE_VARIABLE: "processes"}


@pytest.fixture
def mill(runner, tmp_path):
    return Mill(runner, tmp_path / "book")


def pid_of_next_task():
    return work.freeze.delay(0).get(PATIENCE)


def test_tasks_share_a_process_and_store_their_results(mill):
    worker = mill.start()
    pid = pid_of_next_task()
    assert (work.add.s(1, 2) | work.add.s(3)).delay().get(PATIENCE) == 6
    with pytest.raises(work.Jam, match="the wheel is stuck"):
        work.jam.delay().get(PATIENCE)
    assert pid_of_next_task() == pid != worker.pid


def test_soft_limit_interrupts_a_wait_and_keeps_the_process(mill):
    mill.start()
    pid = pid_of_next_task()
    assert work.sleeper.apply_async(["a"], soft_time_limit=2).get(PATIENCE) == "soft"
    assert pid_of_next_task() == pid


def test_limits_of_a_finished_task_do_not_hit_the_next(mill):
    mill.start()
    pid = pid_of_next_task()
    work.freeze.apply_async([0], soft_time_limit=2, time_limit=3)
    assert work.freeze.delay(5).get(PATIENCE) == pid


def test_hard_limit_kills_only_the_process_of_its_task(mill, runner):
    mill.start(slots=2)
    bystander = work.build.delay("a", str(runner.gate))
    with pytest.raises(exceptions.TimeLimitExceeded):
        work.sleeper.apply_async(["b"], {"stubborn": True}, time_limit=3).get(PATIENCE)
    (note,) = (each for each in mill.notes if each.startswith("sleeping b"))
    await_death(int(note.split()[-1]))
    runner.open_gate()
    assert (bystander.get(PATIENCE)[0], mill.notes.count("building a")) == ("a", 1)


def test_each_process_is_initialized_once(mill, runner):
    worker = mill.start()
    runner.until(lambda: mill.has_begun and "worker_ready" in mill.notes)
    first = {pid_of_next_task() for _ in range(3)}
    with pytest.raises(exceptions.WorkerLostError):
        work.crash.delay().get(PATIENCE)
    second = {pid_of_next_task() for _ in range(3)}
    assert runner.stop(worker) == [0]
    notes = mill.notes[mill.notes.index("worker_ready") :]
    assert notes.count("worker_process_init") == len(first | second) == 2


@pytest.mark.parametrize("command", ["check", "runpumps", "runpumps --skip-checks"])
def test_prefork_is_refused(runner, command):
    environ = {
        "DJANGO_SETTINGS_MODULE": "tests.support.celery.mill.settings",
        "MILL_POOL": "prefork",
    }
    process = runner.manage(*command.split(), environ=environ)
    assert process.wait() != 0
    assert '"POOL_TYPE": "processes"' in process.log
    assert '"pool": "prefork"' in process.log
    assert "Traceback" not in process.log
    assert not Pump.objects.exists()


SERVICES_AFTER_SIGNAL = """
from celery import signals

CLIENTS = []
signals.worker_process_init.connect(lambda **_: CLIENTS.append("ready"), weak=False)
BACKWAVE["SERVICES"] = "studio_settings.register"

def register(registry):
    print(f"<clients {CLIENTS}>")
"""


def test_services_can_use_what_worker_process_init_has_set_up(runner, tmp_path):
    studio = Studio(runner, tmp_path)
    studio.configure(SERVICES_AFTER_SIGNAL)
    studio.shell("tasks.look.delay()")
    assert "<clients ['ready']>" in studio.run_jobs("--drain")
