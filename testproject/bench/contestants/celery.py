"""Celery's tasks with stored results: on its own worker with Redis, or on ``backwave://``."""

import sys
from collections.abc import Sequence

import redis
from celery import Celery, chain

from testproject.bench import bodies
from testproject.bench.contestants import protocol

app = Celery("bench")
app.config_from_object("django.conf:settings", namespace="CELERY")
TASKS = {name: app.task(body, name=f"bench.{name}") for name, body in bodies.BODIES.items()}


class Contestant(protocol.Contestant):
    """``celery worker`` at its defaults, with a private Redis at its defaults."""

    vendors = ("postgresql", "sqlite", "mysql")
    sent = 0

    def prepare(self) -> None:
        """Connect to its Redis."""
        self.broker = redis.Redis.from_url(app.conf.broker_url)
        self.results = redis.Redis.from_url(app.conf.result_backend)

    def clear(self) -> None:
        """Empty the server."""
        self.broker.flushall()
        self.sent = 0

    def enqueue(self, body: str, number: int) -> None:
        """Send one message."""
        TASKS[body].delay(number)
        self.sent += 1

    def enqueue_many(self, body: str, numbers: Sequence[int]) -> bool:
        """It has no bulk call."""
        return False

    def enqueue_chain(self, numbers: Sequence[int]) -> None:
        """Send the first task, whose message has the others."""
        chain(*map(TASKS["noop"].si, numbers)).delay()
        self.sent += len(numbers)

    def worker(self, *, slots: int) -> list[str]:
        """The documented command. It starts a process for each core."""
        return [sys.executable, "-m", "celery", "-A", __name__, "worker", "-Q", "bench"]

    def unfinished(self) -> int:
        """Tasks without a stored result."""
        return max(self.sent - self.results.dbsize(), 0)
