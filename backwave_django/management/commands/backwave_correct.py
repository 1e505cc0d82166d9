"""``manage.py backwave_correct JOB_ID --args '{"to": "ada@example.com"}'``."""

from argparse import ArgumentParser
from typing import Any

from django.core.management.base import CommandError

from backwave_django import monitor, operations
from backwave_django.core.errors import UsageError, ValueDoesNotFit
from backwave_django.jobs.declare.job_type import get_typed_arguments
from backwave_django.jobs.declare.registry import registry
from backwave_django.management.base import DatabaseCommand, actor_from_options, add_actor_arguments
from backwave_django.management.commands.backwave_enqueue import parse_json_arguments
from backwave_django.management.ids import resolve_job_ids


class Command(DatabaseCommand):
    """Correct a failed job."""

    help = (
        "Run a failed job again with other arguments, as a new job, and dismiss the failed one. "
        "Exits with 1 if the job was not corrected."
    )

    def add_arguments(self, parser: ArgumentParser) -> None:
        """Add the job, its new arguments, and the confirmation that work may be repeated."""
        parser.add_argument("job", metavar="JOB_ID", help="The ID of the failed job.")
        parser.add_argument(
            "--args",
            dest="arguments",
            type=parse_json_arguments,
            required=True,
            metavar="JSON",
            help="The arguments to change, as a JSON object. All others stay as they are.",
        )
        parser.add_argument(
            "--repeat-work",
            action="store_true",
            help="Correct the job even if it has saved steps, or has started with at_most_once. "
            "The new job starts from the beginning.",
        )
        add_actor_arguments(parser)

    def handle(self, *args: Any, **options: Any) -> None:
        """Correct the job, and print the ID of the new one."""
        _positional, named = options["arguments"]
        if not named:
            raise CommandError("""--args must name the arguments to change: '{"order_id": 42}'""")
        (job_id,) = resolve_job_ids(self, "correct", [options["job"]])
        record = monitor.read_record(job_id)
        if record is None:
            raise CommandError(f"Did not find job {job_id}.")
        try:
            typed = get_typed_arguments(registry.get(record.wire_name))
            (_args, arguments), notes = typed.load_typed_in(((), named))
            answer = operations.correct(
                job_id,
                arguments=arguments,
                repeat_work=options["repeat_work"],
                actor=actor_from_options(options),
            )
        except (UsageError, ValueDoesNotFit) as error:
            raise CommandError(str(error)) from error
        if answer.corrected_as is None:
            detail = answer.detail.replace("repeat_work", "--repeat-work") or "it was deleted"
            raise CommandError(f"Could not correct job {job_id}: {detail}.")
        for note in notes:
            self.stderr.write(note)
        self.stdout.write(f"Corrected job {job_id}, as job {answer.corrected_as}.")
