"""``manage.py backwave_import_beat``."""

from argparse import ArgumentParser
from typing import Any

from django.core.management.base import CommandError
from django.db import connections

from backwave_django import monitor, operations
from backwave_django.conf import get_config
from backwave_django.core.actions import ActionResult, Actor
from backwave_django.core.errors import UsageError
from backwave_django.core.schedules.rules import ScheduleRule
from backwave_django.core.schedules.schedule import ScheduleSpec
from backwave_django.core.settings.validators import choice_validator
from backwave_django.jobs.masking.text import mask_text
from backwave_django.management.base import DatabaseCommand, actor_from_options, add_actor_arguments
from backwave_django.management.beat import read_beat_schedules
from backwave_django.store.opening import atomic


class Command(DatabaseCommand):
    """Import the schedules of django-celery-beat."""

    help = (
        "Import the schedules of django-celery-beat from its tables. Their start_time and expires "
        "become the start and the end. Without --write, only show what would be imported."
    )

    def add_arguments(self, parser: ArgumentParser) -> None:
        """Add the source database, and the options that save and enable the schedules."""
        parser.add_argument(
            "--write", action="store_true", help="Save the schedules, in a paused state."
        )
        parser.add_argument(
            "--enable",
            action="store_true",
            help="With --write: start the schedules that are enabled in beat. Stop beat first.",
        )
        parser.add_argument(
            "--database",
            default="default",
            help="The alias of the database that has beat's tables. Default: default.",
        )
        add_actor_arguments(parser)

    def handle(self, *args: Any, **options: Any) -> None:
        """Import each row that can be imported, and print why the others cannot."""
        if options["enable"] and not options["write"]:
            raise CommandError("--enable needs --write")
        rows = read_beat_schedules(
            using=choice_validator(*connections)(options["database"], "--database")
        )
        if rows is None:
            raise CommandError(
                f"database {options['database']!r} has no django-celery-beat tables: pass "
                "--database"
            )
        options["reason"] = options["reason"] or "import from django-celery-beat"
        actor = actor_from_options(options)
        refused_count = 0
        for row in rows:
            try:
                spec = row.spec()
                if options["write"]:
                    _save_imported_schedule(
                        spec, enabled=options["enable"] and row.enabled, actor=actor
                    )
            except (UsageError, ValueError) as error:
                refused_count += 1
                problem = mask_text(str(error))
                self.stdout.write(self.style.ERROR(f"refused   {row.name}: {problem}"))
                continue
            ignored_note = (
                f", without {', '.join(row.ignored_columns)}" if row.ignored_columns else ""
            )
            rule = _describe_rule(spec.rule)
            self.stdout.write(f"ok        {row.name}: {spec.wire_name}, {rule}{ignored_note}")
        self._print_summary(len(rows) - refused_count, refused_count, options)

    def _print_summary(self, valid: int, refused: int, options: dict[str, Any]) -> None:
        if not options["write"]:
            self.stdout.write(f"{valid} can be imported, {refused} cannot. Pass --write to import.")
            return
        state = "" if options["enable"] else ", paused"
        self.stdout.write(f"Imported {valid} schedules{state}.")
        if refused:
            raise CommandError(f"{refused} schedules were not imported")


def _describe_rule(rule: ScheduleRule) -> str:
    parts = [rule.cron or f"every {rule.every_seconds:.15g} s"]
    for word, instant in (("from", rule.start_at), ("until", rule.end_at)):
        if instant is not None:
            parts.append(f"{word} {instant:%Y-%m-%d %H:%M:%S} UTC")
    return ", ".join(parts)


def _save_imported_schedule(spec: ScheduleSpec, *, enabled: bool, actor: Actor) -> None:
    """Save one schedule, either enabled or paused.

    Raises ``ValueError`` if it cannot be changed.
    """
    now = monitor.database_clock()
    with atomic(get_config().database):
        answer = operations.save_schedule(spec, actor=actor, now=now)
        if answer.result is not ActionResult.DONE:
            raise ValueError(answer.detail)
        resume_or_pause = operations.resume_schedule if enabled else operations.pause_schedule
        resume_or_pause(spec.name, actor=actor, now=now)
