"""``manage.py backwave_dismiss``, by id or ``--type mail.* --owner shop.customer:42``."""

from argparse import ArgumentParser
from typing import Any

from backwave_django.management.base import DatabaseCommand
from backwave_django.management.selection import (
    add_job_selection_arguments,
    run_action_on_selected_jobs,
)


class Command(DatabaseCommand):
    """Dismiss failed jobs."""

    help = (
        "Close dead-lettered, quarantined and expired jobs without running them again. They leave "
        "the failures and the alerts, and requeues skip them. Exits with 1 if any job was not "
        "changed."
    )

    def add_arguments(self, parser: ArgumentParser) -> None:
        """Add the arguments that select jobs."""
        add_job_selection_arguments(parser)

    def handle(self, *args: Any, **options: Any) -> None:
        """Dismiss the selected jobs, and print the results."""
        run_action_on_selected_jobs(self, "dismiss", options)
