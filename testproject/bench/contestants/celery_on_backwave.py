"""The tasks of ``celery``, with Backwave as their broker, worker and result backend."""

from collections.abc import Sequence

from testproject.bench.contestants import backwave
from testproject.bench.contestants.celery import TASKS


class Contestant(backwave.Contestant):
    """``runpumps``. A job ends after its task has stored its result."""

    def enqueue(self, body: str, number: int) -> None:
        """Send one message."""
        TASKS[body].delay(number)

    def enqueue_many(self, body: str, numbers: Sequence[int]) -> bool:
        """Celery has no bulk call."""
        return False
