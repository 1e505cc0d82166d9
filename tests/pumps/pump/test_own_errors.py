"""No error of ours strands a job: each call between a claim and its report fails once.

The calls are found by tracing a job of each kind. The test takes a sample, which grows with
``TEST_SCALE``.
"""

import gc
import sys
import threading
from contextlib import contextmanager
from pathlib import Path
from random import Random  # noqa: TID251 - seeded

import pytest

import backwave_django as backwave
from backwave_django.models import Job, Lease
from backwave_django.pumps.own_process.client import OwnProcessRunner
from backwave_django.pumps.pump.workers import Worker
from backwave_django.switch_interval import short_switch_interval
from tests.release.processes.app import jobs as field_jobs
from tests.support.pumps.running import RunningNode
from tests.support.scale import SCALE
from tests.support.variants import long_except
from tests.support.waiting import until

pytestmark = pytest.mark.django_db(transaction=True)

PACKAGE = str(Path(backwave.__file__).parent)
ONCE = backwave.Retry(max_attempts=1)
#: The functions below which a job is on its way from a claim to a report.
ROOTS = {
    "Dispatcher.execute",
    "Worker.run_queued_jobs",
    "Worker.run_async_job",
    "_LoopThread.create_attempt_tasks",
}
#: These run between jobs, or after the last one.
IDLE = {"Worker._wait_for_assignment", "Worker.halt_pump", "BaseConnectionHandler.close_all"}


@backwave.job("errors.plain", retry=ONCE)
def plain(ctx: backwave.JobContext = backwave.context()) -> int:
    ctx.progress(1)
    return 1


@backwave.job("errors.failing", retry=ONCE)
def failing() -> None:
    raise ValueError


@backwave.job("errors.on_loop", retry=ONCE)
async def on_loop() -> int:
    return 1


@backwave.job("errors.atomic", retry=ONCE, atomic=True)
def atomic() -> int:
    return 1


KINDS = {"plain": plain, "failing": failing, "async": on_loop, "atomic": atomic}
KINDS |= {"own process": field_jobs.apart_and_idle, "pump": plain}


class Injector:
    """Notes the calls that our code makes, also into C. Raises ``OSError`` in place of one."""

    def __init__(self, kind="plain"):
        self.roots = {"PumpLoop._process_event"} if kind == "pump" else ROOTS
        self.seen, self.target, self.has_struck = {}, None, False

    def __call__(self, frame, event, function):
        if event == "call":
            caller, name = frame.f_back, frame.f_code.co_qualname
        elif event == "c_call":
            caller, name = frame, function.__qualname__
        else:
            return
        # No code can recover if Python's own release of a lock fails.
        if caller is None or name.lower().endswith("lock.__exit__"):
            return
        if not caller.f_code.co_filename.startswith(PACKAGE) or not self._is_on_the_way(caller):
            return
        call = (caller.f_code.co_qualname, caller.f_lineno, name)
        self.seen[call] = None
        if call == self.target and name not in IDLE:
            self.target, self.has_struck = None, True
            raise OSError("injected")

    def _is_on_the_way(self, frame):
        while frame is not None and frame.f_code.co_qualname not in self.roots | IDLE:
            frame = frame.f_back
        return frame is not None and frame.f_code.co_qualname in self.roots


@contextmanager
def traced(injector):
    threading.setprofile(injector)
    try:
        yield
    finally:
        threading.setprofile(None)


@pytest.fixture
def processes(child_environ, monkeypatch):
    environ = child_environ | {"DJANGO_SETTINGS_MODULE": "tests.release.processes.app.settings"}
    for name in ("DATABASE_URL", "DJANGO_SETTINGS_MODULE", "SHOP_VAR_DIR"):
        monkeypatch.setenv(name, environ[name])
    shared = OwnProcessRunner(started_by_runpumps=False)
    close = shared.close
    shared.close = lambda: None  # One fork server serves all nodes of a test.
    yield shared
    close()


def attempt(job_type, injector, processes, *, seconds=60):
    """Run one job under the injector. Return whether its attempt ended, or the pump halted."""
    Job.objects.all().delete()
    job_type.enqueue()
    running = RunningNode(name="field", own_processes=processes, POOL_SIZE=1, SHUTDOWN_TIMEOUT=0)
    (pump,) = running.node.pumps

    def result():
        if pump.exit_result is not None and pump.exit_result.problem:
            return "halted"
        is_over = Job.objects.filter(run__gt=0).exists() and not Lease.objects.exists()
        return is_over and not pump.executing and "ended"

    with traced(injector), running:
        return until(result, seconds=seconds, what=f"the attempt ends: {injector.target}")


@pytest.fixture
def _leftovers_collected(caplog):
    """Free the objects that injected errors have left open, or they would fail a later test."""
    yield
    for record in caplog.get_records("call"):
        record.exc_info, record.args = None, ()  # An exception keeps the variables of its frames.
    gc.collect()


@pytest.fixture
def _switch_interval_restored(monkeypatch):
    """Undo an injected error that has left the whole process inside ``short_switch_interval``."""
    monkeypatch.setattr(short_switch_interval, "_users", 0)
    usual = sys.getswitchinterval()
    yield
    sys.setswitchinterval(usual)


# An object whose constructor has failed may not be closed.
@pytest.mark.usefixtures("_leftovers_collected", "_switch_interval_restored")
@pytest.mark.filterwarnings(
    "ignore::ResourceWarning", "ignore::pytest.PytestUnraisableExceptionWarning"
)
@pytest.mark.slow
@pytest.mark.parametrize("kind", long_except(KINDS, "failing", "pump"))
def test_attempt_ends_or_pump_halts_whichever_call_fails(kind, processes, caplog):
    tracer = Injector(kind)
    assert attempt(KINDS[kind], tracer, processes) == "ended"
    tracer.seen.clear()  # The first attempt fills caches.
    attempt(KINDS[kind], tracer, processes)
    calls = sorted(tracer.seen)
    assert len(calls) > 50
    results = []
    rng = Random(kind)  # noqa: S311 - no secret
    for call in rng.sample(calls, min(8 * SCALE, len(calls))):
        caplog.clear()
        injector = Injector(kind)
        injector.target = call
        result = attempt(KINDS[kind], injector, processes)
        assert result == "ended" or "halted" in caplog.text, call
        results += [result] * injector.has_struck
    print(kind, len(calls), {each: results.count(each) for each in set(results)})  # noqa: T201
    assert results


@pytest.mark.filterwarnings("ignore::pytest.PytestUnhandledThreadExceptionWarning")
def test_injection_catches_a_worker_that_dies_in_silence(processes, monkeypatch):
    def die(_workers, *arguments):
        raise arguments[-1]

    tracer = Injector()
    attempt(plain, tracer, processes)
    monkeypatch.setattr(Worker, "_log_and_build_lost_event", die)
    monkeypatch.setattr(Worker, "halt_pump", die)
    injector = Injector()
    injector.target = next(
        call for call in tracer.seen if call[2] == "AttemptRunner._run_on_this_thread"
    )
    with pytest.raises(AssertionError, match="the attempt ends"):
        attempt(plain, injector, processes, seconds=1)
