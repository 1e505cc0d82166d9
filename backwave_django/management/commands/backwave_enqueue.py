"""``manage.py backwave_enqueue WIRE_NAME``."""

from argparse import ArgumentParser, ArgumentTypeError
from typing import Any

from django.core.management.base import CommandError

from backwave_django.core.errors import InvalidOption, UsageError, ValueDoesNotFit
from backwave_django.core.lifecycle.job import IfDuplicate
from backwave_django.core.strings import strip_invisible
from backwave_django.jobs.declare.job_type import get_typed_arguments
from backwave_django.jobs.declare.registry import registry
from backwave_django.jobs.payload.documents import read_json_arguments
from backwave_django.management.base import (
    DatabaseCommand,
    actor_from_options,
    parse_duration_argument,
)
from backwave_django.operations.manual_runs import enqueue_as_operator

_ARGUMENTS_FORMAT_HINT = (
    """use "[42]" or '{"order_id": 42}'. In cmd.exe, use """
    r'"{\"order_id\": 42}", and in Windows PowerShell also put --% before --args'
)


def parse_json_arguments(text: str) -> tuple[tuple[Any, ...], dict[str, Any]]:
    """Return a JSON list or object as the arguments of a call, for argparse."""
    try:
        value = read_json_arguments(text, option="--args")
    except InvalidOption as error:
        if "not valid JSON" not in error.hint:
            raise ArgumentTypeError(f"it is {error.hint}") from None
        raise ArgumentTypeError(
            f"{error.value!r} is {error.hint}{_explain_quoting(text)}: {_ARGUMENTS_FORMAT_HINT}"
        ) from None
    if isinstance(value, list):
        return tuple(value), {}
    if isinstance(value, dict):
        return (), value
    raise ArgumentTypeError(f"{text!r} is neither a list nor an object: {_ARGUMENTS_FORMAT_HINT}")


def _explain_quoting(invalid_json: str) -> str:
    """Return a clause about what a shell may have done to the quotes, or an empty string."""
    if invalid_json.startswith("'"):
        return ", because your shell has passed the single quotes on, as cmd.exe does"
    if "\\" in invalid_json:
        return ", perhaps because your shell has passed the backslashes on, as PowerShell does"
    if invalid_json.startswith(("[", "{")) and not {'"', "'"}.intersection(invalid_json):
        return ", perhaps because your shell has removed double quotes, as Windows PowerShell does"
    return ""


class Command(DatabaseCommand):
    """Enqueue one job."""

    help = "Enqueue one job and print its ID. The audit log records it."

    def add_arguments(self, parser: ArgumentParser) -> None:
        """Add the job type, its arguments, and the options that override those of the type."""
        parser.add_argument("wire_name", metavar="WIRE_NAME", help="The name of the job type.")
        parser.add_argument(
            "--args",
            dest="arguments",
            type=parse_json_arguments,
            default="[]",
            metavar="JSON",
            help='The arguments as JSON: a list, or an object of named arguments. Default: "[]".',
        )
        parser.add_argument("--queue", help="The queue. Default: the queue of the job type.")
        parser.add_argument(
            "--priority",
            type=int,
            help="An integer from -100 to 100. Jobs with a higher priority run first.",
        )
        parser.add_argument(
            "--unique",
            metavar="KEY",
            help=(
                "The unique key. By default, nothing is enqueued if a job with this key is "
                "unfinished or has succeeded. The job type's if_duplicate option can change that."
            ),
        )
        parser.add_argument(
            "--delay",
            type=parse_duration_argument,
            metavar="SPAN",
            help="The delay before the job is due: seconds, or 30m, 4h, 1d.",
        )

    def handle(self, *args: Any, **options: Any) -> None:
        """Enqueue the job, and print its ID."""
        option_names = ("queue", "priority", "unique", "delay")
        overrides = {name: options[name] for name in option_names if options[name] is not None}
        try:
            job_type = registry.get(registry.stored_name(strip_invisible(options["wire_name"])))
            if "unique" in overrides and job_type.unique is None:
                overrides["if_duplicate"] = IfDuplicate.ALLOW_AFTER_FAILURE
            typed = get_typed_arguments(job_type)
            (job_args, job_kwargs), notes = typed.load_typed_in(options["arguments"])
            handle = enqueue_as_operator(
                job_type.options(**overrides).s(*job_args, **job_kwargs),
                actor=actor_from_options({"actor": "", "reason": ""}),
            )
        except (UsageError, ValueDoesNotFit) as error:
            raise CommandError(str(error)) from error
        for note in notes:
            self.stderr.write(note)
        self.stdout.write(str(handle.id))
