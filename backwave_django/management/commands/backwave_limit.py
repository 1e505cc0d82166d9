"""``manage.py backwave_limit --queue NAME LIMIT --rate RATE``."""

from argparse import ArgumentParser, ArgumentTypeError
from typing import Any, Final

from django.core.management.base import CommandError

from backwave_django import monitor, operations
from backwave_django.core.bounds import MAX_CONCURRENCY_LIMIT
from backwave_django.core.errors import InvalidOption
from backwave_django.core.limits.keys import LimitChange, queue_key
from backwave_django.core.limits.rates import Rate
from backwave_django.core.settings.validators import allow_none, integer_validator
from backwave_django.core.strings import match_ignoring_case
from backwave_django.management.base import (
    DatabaseCommand,
    actor_from_options,
    add_actor_arguments,
    add_allow_new_queue_argument,
    resolve_queue_option,
)
from backwave_django.monitor.limits import unknown_key_warnings

#: A sentinel for an option that was not passed, so that its value does not change.
UNCHANGED: Final = sentinel("UNCHANGED")


def parse_limit_argument(text: str) -> int | None:
    """Parse an integer, or the word ``none`` as ``None``, for argparse."""
    try:
        return allow_none(integer_validator(minimum=0, maximum=MAX_CONCURRENCY_LIMIT))(
            text, "limit"
        )
    except InvalidOption as error:
        raise ArgumentTypeError(f"{text!r} is not a limit: {error.hint}") from None


def parse_rate_argument(text: str) -> str | None:
    """Return a valid rate string, or ``None`` for the word ``none``, for argparse."""
    if match_ignoring_case(text, ["none"]):
        return None
    try:
        Rate.parse(text)
    except InvalidOption as error:
        raise ArgumentTypeError(f"{text!r} is not a rate: {error.hint}, or none") from None
    return text


class Command(DatabaseCommand):
    """Limit how many jobs run at the same time, and how many start in a period."""

    help = (
        "Set the concurrency limit or rate limit of a queue or a limit key. Values that you leave "
        "out do not change. Pass none to remove an operator's limit: the limit in BACKWAVE (for a "
        "queue) or in your code (for a key) applies again."
    )

    def add_arguments(self, parser: ArgumentParser) -> None:
        """Add the queue or the limit key, the concurrency limit and the rate."""
        target = parser.add_mutually_exclusive_group(required=True)
        target.add_argument("--queue", metavar="NAME", help="Limit this queue.")
        target.add_argument(
            "--key",
            metavar="KEY",
            help=(
                "Limit the jobs under this limit key. End it with * to give every key with that "
                "prefix the same limit: 'tenant:*'."
            ),
        )
        parser.add_argument(
            "limit",
            type=parse_limit_argument,
            nargs="?",
            default=UNCHANGED,
            metavar="LIMIT",
            help=(
                "The concurrency limit, or how many jobs may run at the same time: an integer, or "
                "none. 0 stops the queue or key. To lift a limit that your code declares, pass a "
                "very large number."
            ),
        )
        parser.add_argument(
            "--rate",
            type=parse_rate_argument,
            default=UNCHANGED,
            metavar="RATE",
            help=(
                "The rate limit, or how many jobs may start per period, including retries: "
                "10/second, 100/5 minutes, or none."
            ),
        )
        strictness = parser.add_mutually_exclusive_group()
        strictness.add_argument(
            "--strict",
            action="store_true",
            help="Make the rate strict, so that it is never exceeded in any period.",
        )
        strictness.add_argument(
            "--no-strict",
            action="store_true",
            help="Make the rate non-strict. Without this, a strict rate stays strict.",
        )
        parser.add_argument(
            "--lift-hold",
            action="store_true",
            help="Lift the hold that a job has put on this key. An outage's jobs become due.",
        )
        add_allow_new_queue_argument(parser)
        add_actor_arguments(parser)

    def handle(self, *args: Any, **options: Any) -> None:
        """Set the given limits or lift a hold, and print the result. Running jobs continue."""
        requested = {"number": options["limit"], "rate": options["rate"]}
        change: LimitChange = {  # type: ignore[assignment]  # argparse made them what they must be
            name: value for name, value in requested.items() if value is not UNCHANGED
        }
        if options["strict"] or options["no_strict"]:
            change["strict"] = options["strict"]
        if options["lift_hold"]:
            if change or options["key"] is None:
                raise CommandError("Pass --lift-hold with a --key, and without a LIMIT or --rate.")
            self._lift_limit_key_hold(monitor.normalize_entered_limit_key(options["key"]), options)
            return
        if not change:
            raise CommandError("Pass a LIMIT, a --rate, or both.")
        # When a limit is being removed, even a misspelled name is accepted as it was typed.
        undo = all(new_value is None for new_value in change.values())
        queue = resolve_queue_option(self, options, undo=undo) if options["key"] is None else None
        if queue is None:
            key = monitor.normalize_entered_limit_key(options["key"], undo=undo)
        else:
            key = queue_key(queue)
        now = monitor.database_clock()
        has_changed = operations.set_limit(
            key, actor=actor_from_options(options), now=now, **change
        )
        view = monitor.read_limit_views([key], clock=now)[key]
        subject = f"key {key}" if queue is None else f"queue {queue}"
        notes = " ".join(monitor.describe_limits(view)) or "No limit applies."
        if has_changed:
            self.stdout.write(f"Changed the limit of {subject}. {notes}")
        else:
            self.stdout.write(f"The limit of {subject} is unchanged. {notes}")
        for note in unknown_key_warnings(view):
            self.stderr.write(note)

    def _lift_limit_key_hold(self, key: str, options: dict[str, Any]) -> None:
        now = monitor.database_clock()
        if not operations.lift_hold(key, actor=actor_from_options(options), now=now):
            views = monitor.list_known_limits(clock=now)
            held_keys = [view.key for view in views if view.is_held_or_reopening]
            raise CommandError(
                f"Key {key} is not on hold. Held keys: {', '.join(held_keys) or 'none'}."
            )
        self.stdout.write(f"Lifted the hold on key {key}.")
