"""When a pool starts, lends and retires processes. Each test decides how a start ends."""

import threading
from concurrent.futures import Future
from queue import SimpleQueue
from uuid import UUID

import pytest

from backwave_django.conf import GroupSettings
from backwave_django.core.driver.commands import CancelReason
from backwave_django.jobs.runtime.cancellation import AttemptSignals
from backwave_django.pumps.own_process import pool as pool_module
from backwave_django.pumps.own_process.launcher import MemoryIsShort, Purpose
from backwave_django.pumps.own_process.pool import ProcessPool
from backwave_django.pumps.own_process.process import JobProcess
from tests.support.waiting import PATIENCE_SECONDS, until


class StandInProcess(JobProcess):
    is_dead = is_exit_overdue = was_asked_to_exit = is_closed = False

    def __init__(self):
        """Open no files."""

    def is_alive(self):
        return not self.is_dead

    def describe_end_with_pid(self):
        return "it has died"

    def ask_to_exit(self):
        self.was_asked_to_exit = True

    def close(self):
        self.is_closed = True


class Scene:
    """A pool, together with its launcher, its clock and the threads of its jobs."""

    def __init__(self, pool_type, size):
        self.seconds = 0.0
        self.launches = []
        self._results = SimpleQueue()
        group = GroupSettings(pool_type=pool_type, pool_size=size)
        self.pool = ProcessPool(self, group, pump_id=UUID(int=1), max_memory=None, clock=self)

    def monotonic(self):
        return self.seconds

    def launch(self, purpose, *, checks_memory, **_options):
        self.launches.append((purpose, checks_memory))
        if isinstance(result := self._results.get(), Exception):
            raise result
        return result

    @property
    def starting(self):
        with self.pool._lock:
            return self.pool._starting

    def end_start(self, result):
        """Let one start return or raise ``result``, and wait until the pool has acted on it."""
        threads = [each for each in threading.enumerate() if each.name == "backwave-launch"]
        self._results.put(result)
        until(lambda: not all(thread.is_alive() for thread in threads))
        return result

    def add_process(self):
        return self.end_start(StandInProcess())

    def add_job(self, signals=None):
        """Let a job ask for a process. Return the future answer once the job waits, or has it."""
        answer, waiting = Future(), len(self.pool._requests)

        def acquire():
            try:
                answer.set_result(self.pool.acquire(signals or AttemptSignals()))
            except MemoryIsShort as error:
                answer.set_exception(error)

        threading.Thread(target=acquire, daemon=True).start()
        until(lambda: answer.done() or len(self.pool._requests) > waiting)
        self.pool.tend()  # This takes the lock, so the pool has finished reacting.
        return answer

    def add_busy_process(self):
        answer = self.add_job()
        self.add_process()
        return got(answer)

    def advance(self, seconds):
        self.seconds += seconds
        self.pool.tend()

    def close(self):
        self.pool.close()
        while self.starting:
            self.end_start(None)
        while self.pool._requests:
            self.pool._requests.pop().answer.set_result(None)


def got(answer):
    return answer.result(PATIENCE_SECONDS)


@pytest.fixture
def new_scene(request, monkeypatch):
    monkeypatch.setattr(pool_module, "_MAX_STARTING", 2)  # It depends on the number of cores.

    def create(pool_type="processes", size=8):
        scene = Scene(pool_type, size)
        request.addfinalizer(scene.close)
        return scene

    return create


@pytest.fixture
def scene(new_scene):
    return new_scene()


@pytest.fixture
def first_start_ended(scene):
    """An event that is set once the first start of a pool that keeps a process has ended."""
    event = threading.Event()
    scene.pool.keep_a_process(on_first_start_ended=event.set)
    return event


def test_pool_is_ready_once_its_first_process_has_started(scene, first_start_ended):
    assert (scene.starting, scene.pool.is_ready, first_start_ended.is_set()) == (1, False, False)
    scene.add_process()
    assert (scene.starting, scene.pool.is_ready, first_start_ended.is_set()) == (0, True, True)


def test_failed_first_start_ends_the_wait_but_leaves_the_pool_unready(scene, first_start_ended):
    scene.end_start(None)
    assert (scene.pool.is_ready, first_start_ended.is_set()) == (False, True)
    scene.advance(1)
    scene.add_process()
    assert scene.pool.is_ready


def test_failed_starts_are_tried_at_intervals_that_double_up_to_a_minute(scene, first_start_ended):
    for delay in (1, 2, 4, 8, 16, 32, 60, 60):
        scene.end_start(None)
        scene.advance(delay - 0.5)
        assert scene.starting == 0
        scene.advance(0.5)
        assert scene.starting == 1
    assert scene.pool.failed_tries == 8


def test_success_resets_the_interval(scene, first_start_ended):
    for delay in (1, 2):
        scene.end_start(None)
        scene.advance(delay)
    scene.add_process().is_dead = True
    scene.advance(0)
    scene.end_start(None)
    scene.advance(1)
    assert scene.starting == 1


def test_jobs_wait_only_briefly_for_the_next_try(scene, first_start_ended):
    for delay in (1, 2, 4):
        scene.end_start(None)
        scene.advance(delay)
    scene.end_start(None)
    answer = scene.add_job()
    scene.advance(4)
    assert not answer.done()
    scene.advance(1)
    assert (got(answer), scene.starting) == (None, 0)


def test_jobs_of_a_group_of_threads_do_not_wait_for_the_next_try(new_scene):
    scene = new_scene("threads")
    answers = [scene.add_job() for _ in range(3)]
    scene.end_start(None)
    assert [got(answer) for answer in (*answers, scene.add_job())] == [None] * 4
    assert scene.launches == [(Purpose.PRECAUTION, True)]


def test_failure_beside_a_busy_process_turns_away_one_job_and_slows_the_starts(scene):
    process = scene.add_busy_process()
    first, second, third, _ = (scene.add_job() for _ in range(4))
    for _ in range(2):
        scene.end_start(None)
    assert (got(first), got(second), scene.pool.is_ready) == (None, None, True)
    scene.advance(30)
    assert scene.starting == 1
    scene.pool.release(process, is_reusable=True)
    assert got(third) is process


def test_first_process_starts_alone_and_later_ones_a_few_at_a_time(scene):
    for _ in range(6):
        scene.add_job()
    assert scene.starting == 1
    scene.add_process()
    assert scene.starting == 2
    until(lambda: len(scene.launches) == 3)
    assert [checks_memory for _, checks_memory in scene.launches] == [False, True, True]


def test_pool_does_not_grow_beyond_its_size(new_scene):
    scene = new_scene(size=1)
    scene.add_busy_process()
    scene.add_job()
    assert scene.starting == 0


def test_process_that_becomes_free_goes_to_the_job_that_has_waited_longest(scene):
    process = scene.add_busy_process()
    first, second = scene.add_job(), scene.add_job()
    scene.pool.release(process, is_reusable=True)
    assert (got(first), second.done()) == (process, False)


def test_cancelled_job_stops_waiting(scene):
    signals = AttemptSignals()
    answer = scene.add_job(signals)
    signals.cancel(CancelReason.OPERATOR)
    assert got(answer) is None
    process = scene.add_process()
    assert got(scene.add_job()) is process


def test_larger_pool_pauses_between_starts_until_a_job_waits_long(scene):
    for _ in range(2):
        scene.add_busy_process()
    scene.add_job()
    scene.seconds += 5
    scene.add_process()
    scene.add_job()
    assert scene.starting == 0
    scene.advance(0.2)
    assert scene.starting == 1


@pytest.mark.parametrize(("pool_type", "kept"), [("processes", 1), ("threads", 0)])
def test_spare_processes_exit_after_an_idle_minute(new_scene, pool_type, kept):
    scene = new_scene(pool_type)
    processes = [scene.add_busy_process() for _ in range(2)]
    for process in processes:
        scene.pool.release(process, is_reusable=True)
    scene.advance(59)
    assert len(scene.pool.list_processes()) == 2
    scene.advance(1)
    assert len(scene.pool.list_processes()) == kept
    assert sum(process.was_asked_to_exit for process in processes) == 2 - kept


def test_idle_process_that_was_used_last_is_taken_first(scene):
    processes = [scene.add_busy_process() for _ in range(2)]
    for process in processes:
        scene.pool.release(process, is_reusable=True)
    assert got(scene.add_job()) is processes[-1]


@pytest.mark.parametrize("is_stopping", [False, True])
def test_last_process_is_replaced_unless_the_pump_stops(scene, first_start_ended, is_stopping):
    process = scene.add_process()
    got(scene.add_job())
    if is_stopping:
        scene.pool.stop_keeping_a_process()
    scene.pool.release(process, is_reusable=False)
    assert (process.is_closed, scene.pool.is_ready) == (True, True)
    assert scene.starting == (0 if is_stopping else 1)


def test_jobs_wait_for_a_busy_process_while_memory_is_short(scene):
    process = scene.add_busy_process()
    answer = scene.add_job()
    scene.end_start(MemoryIsShort())
    assert (answer.done(), scene.starting) == (False, 0)
    scene.pool.release(process, is_reusable=True)
    assert got(answer) is process


def test_job_of_a_group_of_threads_hears_that_memory_is_short(new_scene):
    scene = new_scene("threads")
    answer = scene.add_job()
    scene.end_start(MemoryIsShort())
    with pytest.raises(MemoryIsShort):
        got(answer)


def test_closed_pool_retires_its_processes_and_kills_those_that_linger(scene):
    busy, idle = scene.add_busy_process(), scene.add_busy_process()
    scene.pool.release(idle, is_reusable=True)
    scene.pool.close()
    assert (idle.was_asked_to_exit, busy.was_asked_to_exit) == (True, False)
    scene.pool.release(busy, is_reusable=True)
    busy.is_exit_overdue = True
    scene.advance(1)
    assert (busy.is_closed, idle.is_closed, scene.starting) == (True, False, 0)
