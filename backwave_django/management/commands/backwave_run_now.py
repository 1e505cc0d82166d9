"""``manage.py backwave_run_now``, by id or ``--type mail.* --timing retrying``."""

from argparse import ArgumentParser
from typing import Any

from backwave_django.management.base import DatabaseCommand
from backwave_django.management.selection import (
    add_job_selection_arguments,
    run_action_on_selected_jobs,
)


class Command(DatabaseCommand):
    """Make scheduled jobs due now."""

    help = (
        "Make delayed and retrying jobs due now, so that a worker runs them. Pauses and limits "
        "still apply, and this does not end a sleep or a wait for an event. Exits with 1 if any "
        "job was not changed."
    )

    def add_arguments(self, parser: ArgumentParser) -> None:
        """Add the arguments that select jobs by ID or by conditions."""
        add_job_selection_arguments(parser)
        parser.add_argument(
            "--with-parts",
            action="store_true",
            help="Also run the jobs that they gather, at any depth.",
        )

    def handle(self, *args: Any, **options: Any) -> None:
        """Make the selected jobs due, and print the results."""
        run_action_on_selected_jobs(self, "run_now", options)
