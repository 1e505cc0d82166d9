"""``manage.py backwave_resume QUEUE``."""

from argparse import ArgumentParser
from typing import Any

from backwave_django import monitor, operations
from backwave_django.management.base import (
    DatabaseCommand,
    actor_from,
    add_actor_arguments,
    queue_from,
)


class Command(DatabaseCommand):
    """Resume a queue."""

    help = "Resume a paused queue. Pumps start its jobs again."

    def add_arguments(self, parser: ArgumentParser) -> None:
        """Add the queue, the actor and the reason."""
        parser.add_argument("queue", metavar="QUEUE", help="The name of the queue.")
        add_actor_arguments(parser)

    def handle(self, *args: Any, **options: Any) -> None:
        """Resume the queue, and print a confirmation."""
        now = monitor.database_clock()
        queue = queue_from(self, options, undo=True)
        operations.resume(queue, actor=actor_from(options), now=now)
        self.stdout.write(f"Resumed queue {queue}.")
