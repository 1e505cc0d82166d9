"""``manage.py backwave_resume QUEUE``, or ``--all``."""

from argparse import ArgumentParser
from typing import Any

from backwave_django import monitor, operations
from backwave_django.management.base import (
    DatabaseCommand,
    actor_from,
    add_actor_arguments,
    add_queue_or_all,
    queue_from,
)


class Command(DatabaseCommand):
    """Resume a queue."""

    help = "Resume a paused queue. Pumps start its jobs again."

    def add_arguments(self, parser: ArgumentParser) -> None:
        """Add the queue, the actor and the reason."""
        add_queue_or_all(
            parser,
            help_of_all="End the pause of all queues and schedules. Those that were paused by "
            "name stay paused.",
        )
        add_actor_arguments(parser)

    def handle(self, *args: Any, **options: Any) -> None:
        """Resume the queue, and print a confirmation."""
        now = monitor.database_clock()
        if options["all"]:
            operations.resume_all(actor=actor_from(options), now=now)
            self.stdout.write("Resumed all queues and schedules, except those paused by name.")
            return
        queue = queue_from(self, options, undo=True)
        operations.resume(queue, actor=actor_from(options), now=now)
        self.stdout.write(f"Resumed queue {queue}.")
        if monitor.queue_view(queue, clock=now).paused:
            self.stderr.write("All queues are still paused. Run: manage.py backwave_resume --all")
