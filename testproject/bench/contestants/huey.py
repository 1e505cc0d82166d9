"""huey with its PostgreSQL storage, on its Django integration."""

import sys
from collections.abc import Sequence

from huey.contrib.djhuey import HUEY, db_task

from testproject.bench import bodies
from testproject.bench.contestants import protocol

TASKS = {name: db_task(name=f"bench.{name}")(body) for name, body in bodies.BODIES.items()}


class Contestant(protocol.Contestant):
    """``run_huey`` with a thread for each slot."""

    vendors = ("postgresql",)

    def prepare(self) -> None:
        """It creates its tables when it is configured."""

    def clear(self) -> None:
        """Empty its tables."""
        HUEY.flush()

    def enqueue(self, body: str, number: int) -> None:
        """Enqueue one task."""
        TASKS[body](number)

    def enqueue_many(self, body: str, numbers: Sequence[int]) -> bool:
        """It has no bulk call."""
        return False

    def worker(self, *, slots: int) -> list[str]:
        """Its management command, in a process that has imported the tasks."""
        return [sys.executable, "-c", f"from {__name__} import main; main({slots})"]

    def unfinished(self) -> int:
        """Count the waiting tasks. It deletes a task before it runs it."""
        return int(HUEY.pending_count())


def main(slots: int) -> None:
    """Run one worker until it is told to stop."""
    import django
    from django.core.management import call_command

    django.setup()
    call_command("run_huey", "--quiet", "--no-periodic", f"--workers={slots}")
