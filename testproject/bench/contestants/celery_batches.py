"""celery-batches on Redis, with the unlimited prefetch that its manual asks for."""

import sys
from typing import Any

from celery_batches import Batches

from testproject.bench import bodies
from testproject.bench.contestants import celery_tuned
from testproject.bench.contestants.celery import app


def _serve(requests: list[Any]) -> None:
    bodies.items([request.args[0] for request in requests])


ITEMS = app.task(
    _serve,
    name="bench.items",
    base=Batches,
    flush_every=bodies.BATCH_SIZE,
    flush_interval=bodies.BATCH_WAIT_SECONDS,
)


class Contestant(celery_tuned.Contestant):
    """``celery worker`` with its prefork pool. It keeps the waiting items in its memory."""

    batch_bodies = ("items",)

    def enqueue(self, body: str, number: int) -> None:
        """Send one message."""
        if body != "items":
            raise SystemExit("it has only the workload items")
        ITEMS.delay(number)

    def worker(self, *, slots: int) -> list[str]:
        """The documented command."""
        return [sys.executable, "-m", "celery", "-A", __name__, "worker", "-Q", "bench"]
