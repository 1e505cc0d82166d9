"""``manage.py backwave_cancel``, by id or ``--queue mail --state scheduled``."""

from argparse import ArgumentParser
from typing import Any

from backwave_django.management.base import DatabaseCommand
from backwave_django.management.selection import (
    add_job_selection_arguments,
    run_action_on_selected_jobs,
)


class Command(DatabaseCommand):
    """Cancel jobs."""

    help = (
        "Cancel jobs. Waiting jobs will not start. Running jobs are asked to stop, but may still "
        "finish. Exits with 1 if any job was not changed."
    )

    def add_arguments(self, parser: ArgumentParser) -> None:
        """Add the arguments that select jobs by ID or by conditions."""
        add_job_selection_arguments(parser)
        parser.add_argument(
            "--with-parts",
            action="store_true",
            help="Also cancel the jobs that they gather, at any depth.",
        )

    def handle(self, *args: Any, **options: Any) -> None:
        """Cancel the selected jobs, and print the results."""
        run_action_on_selected_jobs(self, "cancel", options)
