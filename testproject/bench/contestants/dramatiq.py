"""dramatiq with a private Redis, on its Django integration."""

import os
import sys
from collections.abc import Sequence
from pathlib import Path

import dramatiq
import redis

from testproject.bench import bodies
from testproject.bench.contestants import protocol

URL = os.environ["BENCH_REDIS_URL"]
ACTORS = {
    name: dramatiq.actor(body, actor_name=f"bench.{name}", queue_name="bench")
    for name, body in {**bodies.BODIES, "async-queries": bodies.async_queries}.items()
}


class Contestant(protocol.Contestant):
    """``rundramatiq`` with one process."""

    vendors = ("postgresql", "sqlite", "mysql")

    def prepare(self) -> None:
        """Redis needs no setup."""

    def clear(self) -> None:
        """Empty this database of the server."""
        redis.Redis.from_url(URL).flushdb()

    def enqueue(self, body: str, number: int) -> None:
        """Send one message."""
        ACTORS[body].send(number)

    def enqueue_many(self, body: str, numbers: Sequence[int]) -> bool:
        """It has no bulk call."""
        return False

    def worker(self, *, slots: int) -> list[str]:
        """The documented command, told where the actors are."""
        manage = [sys.executable, "testproject/manage.py", "rundramatiq"]
        return [*manage, "--processes", "1", "--threads", str(slots), "--path", str(Path.cwd())]

    def unfinished(self) -> int:
        """Messages that wait or are not acknowledged."""
        client = redis.Redis.from_url(URL)
        return sum(client.hlen(key) for key in client.keys("dramatiq:*.msgs"))
