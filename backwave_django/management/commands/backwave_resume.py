"""``manage.py backwave_resume QUEUE``, ``--type NAME`` or ``--all``."""

from argparse import ArgumentParser
from typing import Any

from backwave_django import monitor, operations
from backwave_django.management.base import (
    DatabaseCommand,
    actor_from_options,
    add_actor_arguments,
    add_pause_target_arguments,
    resolve_job_type_name,
    resolve_queue_option,
)
from backwave_django.monitor.named_pauses import describe_named_pauses


class Command(DatabaseCommand):
    """Resume a queue, a job type or everything."""

    help = "Resume a paused queue or job type. Pumps start its jobs again."

    def add_arguments(self, parser: ArgumentParser) -> None:
        """Add what to resume, the actor and the reason."""
        add_pause_target_arguments(
            parser,
            help_of_all="End the pause of all queues and schedules. Those that were paused by "
            "name stay paused.",
        )
        add_actor_arguments(parser)

    def handle(self, *args: Any, **options: Any) -> None:
        """Resume the target, and print a confirmation."""
        now = monitor.database_clock()
        if options["all"]:
            operations.resume_all(actor=actor_from_options(options), now=now)
            self.stdout.write("Resumed all queues and schedules, except those paused by name.")
            for line in describe_named_pauses(clock=now):
                self.stderr.write(line)
            return
        if options["type"] is not None:
            name = resolve_job_type_name(options["type"])
            was_paused = operations.resume_job_type(
                name, actor=actor_from_options(options), now=now
            )
            self.stdout.write(
                f"Resumed job type {name}." if was_paused else f"Job type {name} is not paused."
            )
            return
        # ``undo`` accepts the name of a paused queue even if that name looks like a typo.
        queue = resolve_queue_option(self, options, undo=True)
        operations.resume(queue, actor=actor_from_options(options), now=now)
        self.stdout.write(f"Resumed queue {queue}.")
        if monitor.read_queue_view(queue, clock=now).paused:
            self.stderr.write("All queues are still paused. Run: manage.py backwave_resume --all")
