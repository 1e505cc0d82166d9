"""Every assignment finds a worker, although one worker is woken at a time."""

import threading
import time
import weakref
from concurrent.futures import ThreadPoolExecutor
from queue import Empty

import pytest

from backwave_django.pumps.pump.load import LoadMeter
from backwave_django.pumps.pump.work_queue import STALL_SECONDS, WorkQueue
from tests.support.waiting import until


def test_each_assignment_is_taken_once_whatever_the_threads_do():
    handout: WorkQueue[int | None] = WorkQueue()
    taken: list[int] = []
    workers = [
        threading.Thread(target=lambda: taken.extend(iter(handout.take, None))) for _ in range(4)
    ]
    for worker in workers:
        worker.start()
    for first in range(0, 3_000, 3):
        handout.put(range(first, first + 3))
    handout.put([None] * 4)
    for worker in workers:
        worker.join()
    assert sorted(taken) == list(range(3_000))


def test_busy_worker_does_not_block_others():
    handout: WorkQueue[str | None] = WorkQueue()
    busy: list[str] = []
    over = threading.Event()

    def work():
        while (assignment := handout.take()) is not None:
            busy.append(assignment)
            over.wait()

    workers = [threading.Thread(target=work) for _ in range(3)]
    for worker in workers:
        worker.start()
    handout.put("abc")
    until(lambda: sorted(busy) == ["a", "b", "c"])
    over.set()
    handout.put([None] * 3)
    for worker in workers:
        worker.join()


def test_waiting_ends():
    with pytest.raises(Empty):
        WorkQueue().take(seconds=0.001)


def test_thread_that_waited_in_vain_keeps_no_item_alive():
    class Item:
        pass

    queue = WorkQueue()
    queue.put([], [(Item(), 1), (Item(), 1)])
    queue.take()
    with ThreadPoolExecutor() as pool:
        # An idle worker keeps this exception, and so the frame of ``take``, while it waits again.
        error = pool.submit(queue.take, seconds=0.001).exception()
    second = weakref.ref(queue.take())
    assert (type(error), second()) == (Empty, None)


def test_held_back_pieces_take_turns_and_all_begin_when_they_are_stuck():
    queue, busy, over = WorkQueue(), [], threading.Event()

    def work():
        while (piece := queue.take()) is not None:
            busy.append(piece)
            over.wait()

    queue.put([], [(name, 1) for name in "abc"])
    workers = [threading.Thread(target=work) for _ in range(4)]
    workers[0].start()
    until(lambda: busy == ["a"])
    for worker in workers[1:]:
        worker.start()
    queue.put(["free"])
    until(lambda: "free" in busy)
    over.wait(2 * STALL_SECONDS)
    assert busy == ["a", "free"]

    assert queue.lift_limits_if_stalled() is None
    until(lambda: sorted(busy) == ["a", "b", "c", "free"])
    over.set()
    queue.put([None] * 4)
    for worker in workers:
        worker.join()


@pytest.mark.parametrize(
    ("load", "threads"),
    [(0.9, {"empty": 1, "near": 2, "distant": 5}), (0.2, {"empty": 1})],
)
def test_job_types_are_measured_by_their_best_attempt(monkeypatch, load, threads):
    monkeypatch.setattr("backwave_django.pumps.pump.load._HAS_GIL", True)
    meter = LoadMeter()
    now, used = time.perf_counter(), time.process_time()
    for name, seconds, cpu_seconds in [
        ("empty", 0.0001, 0.0001),
        ("near", 0.03, 0.002),
        ("near", 0.003, 0.002),
        ("distant", 0.009, 0.002),
        ("waits", 0.015, 0.002),
        ("long", 0.5, 0.5),
    ]:
        meter.record_attempt(name, seconds, cpu_seconds)
    with monkeypatch.context() as patch:
        patch.setattr(time, "perf_counter", lambda: now + 100)
        patch.setattr(time, "process_time", lambda: used + 100 * load)
        found = meter.changed_thread_limits()
    assert found == threads
