"""``manage.py backwave_pause QUEUE``, ``--type NAME`` or ``--all``."""

from argparse import ArgumentParser
from datetime import datetime
from typing import Any

from django.core.management.base import CommandError

from backwave_django import monitor, operations
from backwave_django.core.bounds import ALL_QUEUES
from backwave_django.management.base import (
    DatabaseCommand,
    actor_from_options,
    add_actor_arguments,
    add_allow_new_queue_argument,
    add_pause_target_arguments,
    assume_utc,
    parse_datetime_argument,
    parse_duration_argument,
    resolve_job_type_name,
    resolve_queue_option,
)


class Command(DatabaseCommand):
    """Pause a queue, a job type or everything."""

    help = (
        "Pause a queue or a job type. Running jobs continue. New jobs are enqueued but do not "
        "start."
    )

    def add_arguments(self, parser: ArgumentParser) -> None:
        """Add what to pause, and the optional end of the pause."""
        add_pause_target_arguments(
            parser, help_of_all="Pause all queues and schedules, including those that appear later."
        )
        end = parser.add_mutually_exclusive_group()
        end.add_argument(
            "--for",
            dest="length",
            type=parse_duration_argument,
            metavar="SPAN",
            help=(
                "The duration of the pause: seconds, or 30m, 4h, 1d. Default: until you resume it."
            ),
        )
        end.add_argument(
            "--until",
            type=parse_datetime_argument,
            metavar="TIME",
            help=(
                "When the pause ends: 2027-03-01T14:30, in UTC unless you add an offset or a time "
                "zone."
            ),
        )
        add_allow_new_queue_argument(parser)
        add_actor_arguments(parser)

    def handle(self, *args: Any, **options: Any) -> None:
        """Pause the target, and print when the pause ends."""
        now = monitor.database_clock()
        until = options["until"] and assume_utc(self, "--until", options["until"])
        until = now + options["length"] if options["length"] else until
        pause = self._pause_queues if options["type"] is None else self._pause_job_type
        subject = pause(options, until=until, now=now)
        if until:
            end = f"The pause ends {monitor.format_instant(until, now=now)}."
        else:
            end = "Jobs start again when you resume it."
        self.stdout.write(f"Paused {subject}. {end}")

    def _pause_job_type(
        self, options: dict[str, Any], *, until: datetime | None, now: datetime
    ) -> str:
        name = resolve_job_type_name(options["type"])
        if not operations.pause_job_type(
            name, until=until, actor=actor_from_options(options), now=now
        ):
            existing_pause = monitor.describe_pause(
                monitor.paused_types(clock=now)[name], clock=now
            )
            raise CommandError(
                f"{existing_pause} To shorten this pause, resume the job type first."
            )
        for warning in monitor.schedule_backlog_warnings(name):
            self.stderr.write(warning)
        return f"job type {name}"

    def _pause_queues(
        self, options: dict[str, Any], *, until: datetime | None, now: datetime
    ) -> str:
        queue = ALL_QUEUES if options["all"] else resolve_queue_option(self, options)
        if options["all"]:
            operations.pause_all(until=until, actor=actor_from_options(options), now=now)
        else:
            operations.pause(queue, until=until, actor=actor_from_options(options), now=now)
        view = monitor.read_queue_view(queue, clock=now)
        # The stored end differs if the queue was already paused for longer.
        if view.queue_row is not None and view.queue_row.paused_until != until:
            existing_pause = monitor.describe_pause(view.queue_row, clock=now)
            raise CommandError(f"{existing_pause} To shorten this pause, resume the queue first.")
        return "all queues and schedules" if options["all"] else f"queue {queue}"
