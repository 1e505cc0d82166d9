"""``manage.py backwave_sync_schedules``."""

import sys
from argparse import ArgumentParser
from typing import Any

from django.core.management.base import CommandError
from django.db import transaction

from backwave_django.compat.deprecation import warn
from backwave_django.core.errors import UsageError
from backwave_django.core.schedules.schedule import ScheduleSyncStatus
from backwave_django.management.base import DatabaseCommand
from backwave_django.store import default_store
from backwave_django.store.declared_schedules import sync_schedules


class Command(DatabaseCommand):
    """Sync the schedules that the code declares."""

    help = (
        "Deprecated, because `migrate` does this. Create, update and retire schedules, to match "
        "the code. Exits with 1 if one is refused."
    )

    def add_arguments(self, parser: ArgumentParser) -> None:
        """Add the schedules' owner, the release number, and the option for a dry run."""
        parser.add_argument("--owner", help='Default: BACKWAVE["SCHEDULE_OWNER"].')
        parser.add_argument(
            "--release",
            type=int,
            metavar="NUMBER",
            help=(
                "Change no schedule if a higher release number has already synced. Default: no "
                "such check."
            ),
        )
        parser.add_argument(
            "--check", action="store_true", help="Change nothing. Exit with 1 if anything differs."
        )

    def handle(self, *args: Any, **options: Any) -> None:
        """Sync the schedules, and print each one that differed from the code."""
        warn("backwave_sync_schedules", "run migrate")
        store = default_store()
        is_check = options["check"]
        with store.executor.transaction():
            sync_options = {"owner": options["owner"], "release": options["release"]}
            try:
                rows = sync_schedules(store, now=store.clock(), **sync_options)
            except UsageError as error:
                raise CommandError(str(error)) from error
            # ``--check`` does the same sync, and then rolls it back.
            transaction.set_rollback(is_check, using=store.executor.using)
        changed = [row for row in rows if row.result is not ScheduleSyncStatus.UNCHANGED]
        refused = [row for row in rows if row.result is ScheduleSyncStatus.REFUSED]
        for row in changed:
            self.stdout.write(f"{row.name}: {row.result}{row.detail and f' ({row.detail})'}")
        self.stdout.write(
            f"{len(rows) - len(changed)} of {len(rows)} schedules match the code."
            if is_check
            else f"{len(rows)} schedules, {len(changed) - len(refused)} changed."
        )
        if refused or (is_check and changed):
            sys.exit(1)
