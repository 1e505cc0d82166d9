"""The base class of the commands, and their shared options, argument types and output."""

import getpass
from argparse import ArgumentParser, ArgumentTypeError
from collections.abc import Sequence
from datetime import UTC, datetime, timedelta
from difflib import get_close_matches
from typing import Any

from django.core.management.base import BaseCommand, CommandError

from backwave_django import monitor
from backwave_django.core.actions import Actor
from backwave_django.core.bounds import MAX_ACTOR_CHARS
from backwave_django.core.errors import InvalidOption, StoreError
from backwave_django.core.strings import escape_control_chars, match_ignoring_case, strip_invisible
from backwave_django.jobs.declare.registry import registry
from backwave_django.management.terminal import EscapedOutputCommand
from backwave_django.store.sql.faults import translate_errors
from backwave_django.store.sql.time_limits import StatementTimeout


class DatabaseCommand(EscapedOutputCommand):
    """A command that reports a database error or a refused value in one line."""

    #: The exit code after a database error.
    outage_exit_code = 1

    def execute(self, *args: Any, **options: Any) -> Any:
        """Run the checks and the command."""
        try:
            return translate_errors(super().execute)(*args, **options)
        except StoreError as error:
            message = (
                f"Cannot use the database: {escape_control_chars(' '.join(str(error).split()))}"
            )
            raise CommandError(message, returncode=self.outage_exit_code) from error
        except StatementTimeout as error:
            message = "The database did not respond in time. Check its locks and its load."
            raise CommandError(message, returncode=self.outage_exit_code) from error
        except InvalidOption as error:
            raise CommandError(str(error)) from error
        except UnicodeEncodeError as error:
            raise CommandError(f"{error.object!a} is not valid {error.encoding}") from error


def add_actor_arguments(parser: ArgumentParser) -> None:
    """Add ``--actor`` and ``--reason``, which the audit log records."""
    parser.add_argument(
        "--reason",
        default="",
        help="The reason, for the audit log.",
    )
    parser.add_argument(
        "--actor",
        default="",
        help="Your name, for the audit log. Default: the user that runs this process.",
    )


def actor_from_options(options: dict[str, Any]) -> Actor:
    """Return the ``Actor`` for the audit log, from ``--actor`` and ``--reason``."""
    name = strip_invisible(options["actor"]) or _get_os_username()
    return Actor(name=name[:MAX_ACTOR_CHARS], source="command", reason=options["reason"].strip())


def _get_os_username() -> str:
    try:
        return getpass.getuser()
    except KeyError, OSError, ImportError:
        return "unknown"  # a container's user may have no name


def parse_duration_argument(text: str) -> timedelta:
    """Parse a duration such as ``30m``, ``4h``, ``1d`` or a number of seconds, for argparse."""
    try:
        return monitor.parse_duration(text, option="span")
    except InvalidOption as error:
        raise ArgumentTypeError(f"{text!r} is not a duration: {error.hint}") from None


def parse_datetime_argument(text: str) -> datetime:
    """Parse a date and time, for argparse.

    The result is naive unless the string includes a time zone.
    """
    hint = "use 2027-03-01T14:30, or add an offset: +02:00"
    try:
        if parsed := monitor.parse_user_datetime(text, option="time"):
            return parsed
    except InvalidOption as error:
        hint = error.hint
    raise ArgumentTypeError(f"{text!r} is not a date and time: {hint}")


def assume_utc(command: BaseCommand, option: str, at: datetime) -> datetime:
    """Read a naive time as UTC, and warn if the project's time zone has another offset."""
    if at.tzinfo is not None:
        return at
    at = at.replace(tzinfo=UTC)
    if (zoned := monitor.to_local_time(at)).utcoffset():
        command.stderr.write(
            f"{option} was read as UTC, which is {zoned:%Y-%m-%d %H:%M} in {zoned.tzinfo}. "
            f"For local time, add the zone: '{at:%Y-%m-%d %H:%M} {zoned.tzinfo}'."
        )
    return at


def add_pause_target_arguments(parser: ArgumentParser, *, help_of_all: str) -> None:
    """Add the name of a queue, and ``--type`` and ``--all`` as alternatives to it."""
    target = parser.add_mutually_exclusive_group(required=True)
    target.add_argument("queue", nargs="?", metavar="QUEUE", help="The name of the queue.")
    target.add_argument(
        "--type",
        metavar="NAME",
        help="The name of a job type, regardless of the queue that its jobs are in.",
    )
    target.add_argument("--all", action="store_true", help=help_of_all)


def add_allow_new_queue_argument(parser: ArgumentParser) -> None:
    """Add the option that skips the check of a queue's name."""
    parser.add_argument(
        "--new-queue",
        action="store_true",
        help="The queue is not in use yet. Accept its name even if it looks like a typo.",
    )


def resolve_queue_option(
    command: BaseCommand, options: dict[str, Any], *, undo: bool = False
) -> str:
    """Return the queue that the options name. Raises ``CommandError`` for a likely typo.

    With ``undo``, the name of a queue that has an operator's pause, limit or window is accepted
    exactly as it was typed, even if it is misspelled.
    """
    raw_name = options["queue"]
    name = strip_invisible(raw_name)
    view = monitor.read_queue_view(raw_name, clock=monitor.database_clock()) if undo else None
    if view is not None and (view.has_own_pause or "operator" in view.setting_sources.values()):
        return str(raw_name)
    if options.get("new_queue") or not name or name.endswith("*"):
        return name
    known_queues = monitor.queues_in_use()
    if exact_match := match_ignoring_case(name, known_queues):
        return exact_match
    problem = f"No group, job type or waiting job has the queue {name!r}."
    if "type" in options and registry.declared(name) is not None:
        raise CommandError(f"{problem} For the job type of that name, pass --type {name}.")
    if suggestions := get_close_matches(name, known_queues, n=1, cutoff=0.8):
        new_queue_hint = "" if undo else " If not, pass --new-queue."
        raise CommandError(f"{problem} Did you mean {suggestions[0]!r}?{new_queue_hint}")
    command.stderr.write(problem)
    return name


def resolve_job_type_name(text: str) -> str:
    """Resolve a user's input to the name of a job type.

    Raises ``CommandError`` if there is no such job type.
    """
    clock = monitor.database_clock()
    name = registry.stored_name(strip_invisible(text))
    known_names = monitor.known_wire_names(monitor.read_pump_views(clock=clock, gone=False))
    known_names.update(monitor.paused_types(clock=clock))
    if name.endswith("*"):
        matching = ", ".join(
            sorted(known_name for known_name in known_names if known_name.startswith(name[:-1]))
        )
        raise CommandError(f"Name one job type at a time. {name!r} matches: {matching or 'none'}.")
    if monitor.read_job_type_view(name, clock=clock) is not None:
        return name
    if exact_match := match_ignoring_case(name, known_names):
        return exact_match
    if name and registry.load_on_demand(name) is not None:
        return name
    if suggestions := get_close_matches(name, known_names, n=1, cutoff=0.5):
        advice = f"Did you mean {suggestions[0]!r}?"
    else:
        advice = "The Job types page lists the names."
    raise CommandError(f"No code, pump or stored job has the job type {name!r}. {advice}")


def print_alerts(command: BaseCommand, alerts: Sequence[monitor.Alert]) -> None:
    """Print each alert with its remedy."""
    for alert in alerts:
        style = command.style.ERROR if alert.severe else command.style.WARNING
        command.stdout.write(style(f"{'!!' if alert.severe else '! '} {alert.text}"))
        if alert.remedy:
            command.stdout.write(f"   {alert.remedy}")
