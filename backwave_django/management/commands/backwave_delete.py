"""``manage.py backwave_delete``, by id or ``--tag customer=42 --number 37``."""

from argparse import ArgumentParser
from typing import Any

from django.core.management.base import CommandError

from backwave_django.conf import get_config
from backwave_django.management.base import DatabaseCommand
from backwave_django.management.selection import (
    add_job_selection_arguments,
    run_action_on_selected_jobs,
)


class Command(DatabaseCommand):
    """Delete ended jobs."""

    help = (
        "Delete finished jobs with their arguments, outputs, attempts and log lines. With "
        "--include-waiting, also cancel and delete jobs that are waiting. Running jobs are kept. "
        "Exits with 1 if any job was not deleted."
    )

    def add_arguments(self, parser: ArgumentParser) -> None:
        """Add the arguments that select jobs, and the number that confirms the deletion."""
        add_job_selection_arguments(parser)
        parser.add_argument(
            "--with-parts",
            action="store_true",
            help="Also cancel and delete the jobs that they have gathered, at any depth.",
        )
        parser.add_argument(
            "--number",
            type=int,
            help=(
                "The number of matching jobs, as a confirmation. You need it if you select jobs "
                "by conditions such as --type. Without it, the command only prints the number. "
                "Jobs given by ID are deleted immediately."
            ),
        )
        parser.add_argument(
            "--include-waiting",
            action="store_true",
            help="Also cancel and delete matching jobs that are still waiting.",
        )

    def handle(self, *args: Any, **options: Any) -> None:
        """Delete the selected jobs, and print the results."""
        if options["job"] and options["include_waiting"]:
            raise CommandError(
                "--include-waiting needs conditions: cancel individual jobs by ID first"
            )
        if options["search"] and get_config().secret_keys:
            self.stderr.write(
                "--search cannot read encrypted email or arguments, so such jobs are kept."
            )
        run_action_on_selected_jobs(self, "delete", options)
