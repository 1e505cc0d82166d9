"""``manage.py backwave_pause QUEUE``."""

from argparse import ArgumentParser
from typing import Any

from django.core.management.base import CommandError

from backwave_django import monitor, operations
from backwave_django.management.base import (
    DatabaseCommand,
    actor_from,
    add_actor_arguments,
    add_queue_check,
    assume_utc,
    instant,
    queue_from,
    span,
)


class Command(DatabaseCommand):
    """Pause a queue."""

    help = "Pause a queue. Running jobs continue. New jobs are enqueued but do not start."

    def add_arguments(self, parser: ArgumentParser) -> None:
        """Add the queue, and the optional end of the pause."""
        parser.add_argument("queue", metavar="QUEUE", help="The name of the queue.")
        end = parser.add_mutually_exclusive_group()
        end.add_argument(
            "--for",
            dest="length",
            type=span,
            metavar="SPAN",
            help="Length of the pause: seconds, or 30m, 4h, 1d. Default: until you resume it.",
        )
        end.add_argument(
            "--until",
            type=instant,
            metavar="TIME",
            help="End of the pause: 2027-03-01T14:30, in UTC unless you add an offset or a zone.",
        )
        add_queue_check(parser)
        add_actor_arguments(parser)

    def handle(self, *args: Any, **options: Any) -> None:
        """Pause the queue, and print when the pause ends."""
        now = monitor.database_clock()
        queue = queue_from(self, options)
        until = options["until"] and assume_utc(self, "--until", options["until"])
        until = now + options["length"] if options["length"] else until
        operations.pause(queue, until=until, actor=actor_from(options), now=now)
        view = monitor.queue_view(queue, clock=now)
        if view.switches is not None and view.switches.paused_until != until:
            longer = monitor.paused_text(view.switches, clock=now)
            raise CommandError(f"{longer} To shorten this pause, resume the queue first.")
        end = (
            f"The pause ends {monitor.format_instant(until, now=now)}."
            if until
            else "Jobs start again when you resume it."
        )
        self.stdout.write(f"Paused queue {queue}. {end}")
