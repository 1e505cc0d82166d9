"""``manage.py backwave_adopt``."""

from argparse import ArgumentParser
from typing import Any

from backwave_django import monitor, operations
from backwave_django.management.base import DatabaseCommand, actor_from, add_actor_arguments


class Command(DatabaseCommand):
    """Adopt a copy of another environment's database."""

    help = (
        "Let the pumps of this ENVIRONMENT use a copy of another environment's database. All "
        "queues and schedules are paused, until you run backwave_resume --all."
    )

    def add_arguments(self, parser: ArgumentParser) -> None:
        """Add the actor and the reason."""
        add_actor_arguments(parser)

    def handle(self, *args: Any, **options: Any) -> None:
        """Adopt the database, and print the next step."""
        owner = operations.adopt(actor=actor_from(options), now=monitor.database_clock())
        if owner is None:
            self.stdout.write(
                "The database belongs to no other environment, so nothing was changed. To pause "
                "its jobs, run: manage.py backwave_pause --all"
            )
        else:
            self.stdout.write(
                f"Adopted the database of {owner!r}, and paused all queues and schedules. Review "
                "or cancel the copied jobs, then run: manage.py backwave_resume --all"
            )
