"""``manage.py backwave_failures``."""

from collections.abc import Iterator
from datetime import datetime
from typing import Any

from backwave_django import monitor
from backwave_django.conf import get_config
from backwave_django.core.celery_names import readable_job_name
from backwave_django.management.base import DatabaseCommand


class Command(DatabaseCommand):
    """Show the current failures."""

    help = (
        "Show failures by job type and error, with the number of jobs and when each was first "
        "seen. To requeue all jobs of a failure, pass its fingerprint to backwave_requeue "
        "--fingerprint. To requeue only those with one error message, add --message with its code."
    )

    def handle(self, *args: Any, **options: Any) -> None:
        """Print a line for each job type and error. Failures with the most jobs come first."""
        clock = monitor.database_clock()
        rows = monitor.read_failure_groups(now=clock)
        if not rows:
            self.stdout.write("no failures")
            return
        self.stdout.write(f"{'failed':>8}{'retried':>9}  {'last seen':<18}{'fingerprint':<18}type")
        messages = monitor.read_failure_messages(rows)
        for row in rows:
            ago = f"{monitor.format_duration(clock - row.last_at)} ago"
            counts = f"{row.dead!s:>8}{row.retrying!s:>9}"
            self.stdout.write(
                f"{counts}  {ago:<18}{row.fingerprint:<18}{readable_job_name(row.wire_name)}"
            )
            for note in (
                *_format_failure_notes(row, clock),
                *_format_message_lines(row, messages[row.key]),
            ):
                self.stdout.write(f"{'':19}{note}")


def _format_message_lines(
    row: monitor.FailureGroupSummary, messages: list[monitor.FailureMessageGroup]
) -> Iterator[str]:
    shown = messages[: monitor.MAX_MESSAGES]
    for message in shown:
        text = f": {message.text}" if message.text and get_config().expose_sensitive else ""
        yield f"{message.number:,} with --message {message.code}{text}"
    remaining_count = row.total.number - sum(message.number for message in shown)
    if shown and remaining_count > 0:
        others = monitor.CappedCount(remaining_count, row.total.more)
        yield f"{others} with other messages, or not read"


def _format_failure_notes(row: monitor.FailureGroupSummary, clock: datetime) -> Iterator[str]:
    yield f"{row.error}, first seen {monitor.format_duration(clock - row.first_at)} ago"
    if row.has_at_most_once:
        yield "has at_most_once: the work may already be done, so check before you requeue"
    if row.has_recurred and row.back_at is not None:
        yield f"came back {monitor.format_duration(clock - row.back_at)} ago"
    if row.is_acknowledged:
        yield f"acknowledged by {row.acknowledged_by}{row.note and f': {row.note}'}"
