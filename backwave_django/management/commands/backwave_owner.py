"""``manage.py backwave_owner close|erase|reopen|status OWNER``."""

from argparse import ArgumentParser, ArgumentTypeError
from datetime import timedelta
from typing import Any

from django.core.management.base import CommandError

from backwave_django import monitor, operations
from backwave_django.core.errors import UsageError
from backwave_django.core.strings import escape_control_chars, strip_invisible
from backwave_django.jobs.records import OwnerStatus
from backwave_django.management.base import (
    DatabaseCommand,
    actor_from_options,
    add_actor_arguments,
    parse_duration_argument,
)


class Command(DatabaseCommand):
    """Close, erase or reopen an owner, or show its status."""

    help = "Stop an owner's jobs, erase them, let them run again, or show the owner's status."

    def add_arguments(self, parser: ArgumentParser) -> None:
        """Add the action, the owner, and the delay of an erasure."""
        parser.add_argument(
            "action", choices=["close", "erase", "reopen", "status"], help="What to do."
        )
        parser.add_argument("owner", metavar="OWNER", help="The owner: shop.customer:42")
        parser.add_argument(
            "--after",
            type=_parse_delay,
            metavar="SPAN",
            help="How long to wait before erasing, with a unit: 12h, 30d. Default: no delay.",
        )
        parser.add_argument(
            "--new-owner",
            action="store_true",
            help="Close or erase the owner even if it has no jobs and no schedules.",
        )
        add_actor_arguments(parser)

    def handle(self, *args: Any, **options: Any) -> None:
        """Carry out the action, and print the owner's status."""
        action = options["action"]
        if options["after"] is not None and action != "erase":
            raise CommandError(f"--after applies only to erase, and not to {action}.")
        name = monitor.resolve_owner(options["owner"])
        if not monitor.is_known_owner(name):
            problem = f"No job or schedule has the owner {name!r}, and it is not closed."
            if action == "status":
                self.stderr.write(problem)
            elif action == "reopen":
                raise CommandError(f"{problem} Check its spelling.")
            elif not options["new_owner"]:
                raise CommandError(f"{problem} Check its spelling, or pass --new-owner.")
        try:
            status = _carry_out(action, name, options)
        except UsageError as error:
            raise CommandError(str(error)) from error
        self.stdout.write(escape_control_chars(monitor.describe_owner_status(status)))


def _carry_out(action: str, name: str, options: dict[str, Any]) -> OwnerStatus:
    actor = actor_from_options(options)
    match action:
        case "close":
            return operations.close_owner(name, actor=actor)
        case "erase":
            return operations.erase_owner(name, after=options["after"] or 0, actor=actor)
        case "reopen":
            return operations.reopen_owner(name, actor=actor)
        case _:
            return operations.owner_status(name)


def _parse_delay(text: str) -> timedelta:
    # Whoever types 30 means days, and an erasure after 30 seconds could not be undone.
    if strip_invisible(text)[-1:].isdigit():
        raise ArgumentTypeError(f"{text!r} has no unit: use 12h or 30d")
    return parse_duration_argument(text)
