"""``manage.py backwave_requeue``, by id or ``--type mail.* --state dead-lettered --since 2h``."""

from argparse import ArgumentParser
from typing import Any

from django.core.management.base import CommandError

from backwave_django import monitor
from backwave_django.management.base import DatabaseCommand
from backwave_django.management.selection import (
    add_job_selection_arguments,
    run_action_on_selected_jobs,
)


class Command(DatabaseCommand):
    """Requeue jobs."""

    help = (
        "Requeue finished jobs that did not succeed. The jobs run again with all attempts "
        "available. Requeue cancelled jobs by ID or with --state cancelled. Exits with 1 if any "
        "job was not changed."
    )

    def add_arguments(self, parser: ArgumentParser) -> None:
        """Add the arguments that select jobs, and the options that say where they start again."""
        add_job_selection_arguments(parser)
        parser.add_argument(
            "--with-parts",
            action="store_true",
            help="Also requeue the failed and cancelled jobs that they have gathered.",
        )
        parser.add_argument(
            "--with-gatherers",
            action="store_true",
            help="Also requeue the jobs that have gathered these parts, and have died of them.",
        )
        parser.add_argument(
            "--repeat-succeeded",
            action="store_true",
            help="Requeue a job even if another job with its unique key has succeeded since.",
        )
        parser.add_argument(
            "--include-dismissed",
            action="store_true",
            help="Requeue a job even if an operator has dismissed or corrected it.",
        )
        parser.add_argument(
            "--drop-events",
            action="store_true",
            help="With --from-step or --from-beginning, discard the events that the job has "
            "received, such as approvals, so that it waits for them again.",
        )
        start = parser.add_mutually_exclusive_group()
        start.add_argument(
            "--from-beginning",
            action="store_true",
            help=(
                "Discard the saved positions and step results. Otherwise, the jobs resume where "
                "they left off."
            ),
        )
        start.add_argument(
            "--from-step",
            metavar="NAME",
            help=(
                "Repeat this step (a remembered call or a wait) and all later ones. Earlier steps "
                "are kept."
            ),
        )

    def handle(self, *args: Any, **options: Any) -> None:
        """Requeue the selected jobs, and print the results."""
        option_names = (
            "from_beginning",
            "from_step",
            "repeat_succeeded",
            "include_dismissed",
            "drop_events",
            "with_gatherers",
        )
        if options["drop_events"] and not (options["from_beginning"] or options["from_step"]):
            raise CommandError("--drop-events needs --from-step or --from-beginning")
        clock = monitor.database_clock()
        for pause in dict.fromkeys(monitor.paused_types(clock=clock).values()):
            description = monitor.describe_pause(pause, clock=clock, details=False)
            self.stderr.write(f"{description} Its jobs do not start, even if you requeue them.")
        run_action_on_selected_jobs(
            self, "requeue", options, **{name: options[name] for name in option_names}
        )
