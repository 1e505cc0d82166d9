"""``manage.py backwave_adopt``."""

from argparse import ArgumentParser
from typing import Any

from django.core.management.base import CommandError
from django.db import connections

from backwave_django import monitor, operations
from backwave_django.conf import get_config
from backwave_django.core.errors import ConfigurationError
from backwave_django.management.base import DatabaseCommand, actor_from_options, add_actor_arguments
from backwave_django.store import default_store


class Command(DatabaseCommand):
    """Adopt a copy of another environment's database."""

    help = (
        "Let your workers use a copy of another environment's database, by storing the name from "
        "your ENVIRONMENT setting in it. All queues and schedules are paused until you run "
        "backwave_resume --all. Running the command again changes nothing, so a release script can "
        "run it every time."
    )

    def add_arguments(self, parser: ArgumentParser) -> None:
        """Add ``--not-a-copy``, the actor and the reason."""
        parser.add_argument(
            "--not-a-copy",
            action="store_true",
            help="Pause nothing. Use this only on your real database, after you have changed or "
            "removed the ENVIRONMENT setting, or turned DEBUG on.",
        )
        add_actor_arguments(parser)

    def handle(self, *args: Any, **options: Any) -> None:
        """Adopt the database, and print the next step."""
        database = _describe_database()
        is_copy = not options["not_a_copy"]
        try:
            owner = operations.adopt(
                actor=actor_from_options(options), now=monitor.database_clock(), is_copy=is_copy
            )
        except ConfigurationError as error:
            reason = " ".join(str(error).split())
            raise CommandError(f"Did not adopt the database {database}. {reason}") from error
        # ``owner`` is the environment that the database belonged to, if that was another one.
        origin = f" from {owner!r}" if owner else ""
        if owner is not None and is_copy:
            self.stdout.write(
                f"Adopted the database {database}{origin}, and paused all queues and "
                "schedules. Review or cancel the copied jobs, then run: "
                "manage.py backwave_resume --all"
            )
        elif owner is not None:
            self.stdout.write(f"Adopted the database {database}{origin}. Nothing was paused.")
        elif not is_copy or default_store().is_adopted(get_config().environment):
            self.stdout.write(
                f"The database {database} already belongs to this environment, so nothing has "
                "changed. If you have just restored it, run: manage.py backwave_pause --all"
            )
        else:
            raise CommandError(
                f"The database {database} belongs to no other environment, so nothing was paused. "
                "If it is a copy, run: manage.py backwave_pause --all"
            )


def _describe_database() -> str:
    database_settings = connections[get_config().database].settings_dict
    name = f"'{database_settings['NAME']}'"
    return f"{name} on {database_settings['HOST']}" if database_settings["HOST"] else name
