"""``manage.py backwave_rerun``, by id or ``--type reports.* --since 2h --number 12``."""

from argparse import ArgumentParser
from typing import Any

from backwave_django.management.base import DatabaseCommand
from backwave_django.management.selection import (
    add_job_selection_arguments,
    run_action_on_selected_jobs,
)


class Command(DatabaseCommand):
    """Rerun succeeded jobs."""

    help = (
        "Run succeeded jobs again, as new jobs with the same arguments. A bulk rerun skips jobs "
        "that have been rerun before, and jobs that another selected job has started with "
        "ctx.gather. Exits with 1 if any job was not rerun."
    )

    def add_arguments(self, parser: ArgumentParser) -> None:
        """Add the arguments that select jobs, confirm their number, and say where they start."""
        add_job_selection_arguments(parser)
        parser.add_argument(
            "--number",
            type=int,
            help=(
                "The number of matching jobs, as a confirmation. You need it if you select jobs "
                "by conditions such as --type. Without it, the command only prints what it would "
                "repeat. Jobs given by ID are rerun immediately."
            ),
        )
        parser.add_argument(
            "--from-step",
            metavar="NAME",
            help="Keep the results of earlier steps, and repeat only this step and all later ones.",
        )

    def handle(self, *args: Any, **options: Any) -> None:
        """Rerun the selected jobs, and print the results."""
        run_action_on_selected_jobs(self, "rerun", options, from_step=options["from_step"])
