"""Every assignment finds a worker, although one worker is woken at a time."""

import threading
from queue import Empty

import pytest

from backwave_django.pumps.pump.workers import WorkQueue
from tests.pumps.waiting import until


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
