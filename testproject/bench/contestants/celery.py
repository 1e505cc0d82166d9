"""Celery's tasks with stored results: on its own worker with Redis, or on ``backwave://``."""

import atexit
import os
import shutil
import socket
import subprocess
import sys
from collections.abc import Sequence
from contextlib import suppress

import redis
from celery import Celery

from testproject.bench import bodies
from testproject.bench.contestants import protocol
from testproject.bench.workers import wait_until

app = Celery("bench")
app.config_from_object("django.conf:settings", namespace="CELERY")
TASKS = {name: app.task(body, name=f"bench.{name}") for name, body in bodies.BODIES.items()}


class Contestant(protocol.Contestant):
    """``celery worker`` at its defaults, with a private Redis at its defaults."""

    vendors = ("postgresql", "sqlite", "mysql")
    sent = 0

    def prepare(self) -> None:
        """Start Redis. Celery reads its address from the environment."""
        program = shutil.which("redis-server")
        if program is None:
            raise SystemExit("celery needs the program redis-server")
        with socket.create_server(("127.0.0.1", 0)) as server:
            port = server.getsockname()[1]
        options = ["--bind", "127.0.0.1", "--port", str(port), "--save", ""]
        atexit.register(subprocess.Popen([program, *options], stdout=subprocess.DEVNULL).kill)
        os.environ["CELERY_BROKER_URL"] = f"redis://127.0.0.1:{port}/0"
        os.environ["CELERY_RESULT_BACKEND"] = f"redis://127.0.0.1:{port}/1"
        self.broker, self.results = (redis.Redis("127.0.0.1", port, db) for db in (0, 1))
        wait_until(self._answers, seconds=30, what="Redis")

    def _answers(self) -> bool:
        with suppress(redis.ConnectionError):
            return bool(self.broker.ping())
        return False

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

    def worker(self, *, slots: int) -> list[str]:
        """The documented command. It starts a process for each core."""
        return [sys.executable, "-m", "celery", "-A", __name__, "worker", "-Q", "bench"]

    def unfinished(self) -> int:
        """Tasks without a stored result."""
        return max(self.sent - self.results.dbsize(), 0)
