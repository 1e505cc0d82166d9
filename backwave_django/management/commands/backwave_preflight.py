"""``manage.py backwave_preflight``."""

import sys
from argparse import ArgumentParser
from pathlib import Path
from typing import Any

from django.core.management.base import CommandError

from backwave_django import monitor
from backwave_django.jobs.declare import manifest
from backwave_django.jobs.declare.registry import registry
from backwave_django.management.base import DatabaseCommand
from backwave_django.management.manifests import (
    DEFAULT_MANIFEST_PATH,
    print_manifest_changes,
    read_manifest,
)
from backwave_django.monitor.database import read_while_server_responds
from backwave_django.monitor.health.early_purges import early_purge_alerts_before_migrate
from backwave_django.monitor.health.environment import environment_mismatch_alerts
from backwave_django.monitor.health.former_queues import find_queues_losing_retention
from backwave_django.monitor.health.preflight import find_limits_inheriting_declared_rate
from backwave_django.monitor.migrations import find_unapplied
from backwave_django.store.opening import connection


class Command(DatabaseCommand):
    """Check before a deploy that this code can run the jobs that are waiting."""

    help = (
        "Check before a deploy that this code can run all unfinished jobs and all schedules. Run "
        "it with the new code, before `migrate`. It changes nothing, and exits with 1 if the "
        "release would strand jobs. With --manifest it needs no database and compares the code "
        "with the committed manifest."
    )
    requires_system_checks: list[str] = []  # some query the database, which may be the old one

    def add_arguments(self, parser: ArgumentParser) -> None:
        """Add the option that compares the code with a manifest instead of the database."""
        parser.add_argument(
            "--manifest",
            nargs="?",
            const=DEFAULT_MANIFEST_PATH,
            metavar="PATH",
            help=f"Compare the code with this file instead. Default: {DEFAULT_MANIFEST_PATH}.",
        )

    def handle(self, *args: Any, **options: Any) -> None:
        """Print each job or schedule that this code cannot run.

        Exits with 1 if there is one.
        """
        if options["manifest"] is not None:
            self._compare_with_manifest(Path(options["manifest"]))
        else:
            read_while_server_responds(self._compare_with_database)

    def _compare_with_database(self) -> None:
        # The database remembers its environment only since this migration. Any mismatch ends the
        # command.
        if "0040_environment" not in find_unapplied(connection()):
            mismatches = list(environment_mismatch_alerts())
            if mismatches:
                raise CommandError(f"{mismatches[0].text} {mismatches[0].remedy}")
        for key in find_limits_inheriting_declared_rate():
            self.stdout.write(
                f"An operator's limit of {key} has no rate, so a rate in the code will apply to it."
            )
        clock = monitor.database_clock()
        for alert in early_purge_alerts_before_migrate(clock=clock):
            self.stdout.write(self.style.WARNING(f"{alert.text} {alert.remedy}"))
        retention_by_queue = find_queues_losing_retention(now=clock)
        for queue, age in sorted(retention_by_queue.items()):
            text = (
                f"No group serves queue {queue!r}, so this code deletes its finished jobs after as "
                f"little as {monitor.format_duration(age)}. To keep them longer, list the queue "
                "in a group with a longer RETENTION."
            )
            self.stdout.write(self.style.WARNING(text))
        unrunnable, checked_count = monitor.find_unrunnable_work()
        for (wire_name, problem, schedule), count in unrunnable.most_common():
            if schedule:
                subject = f"schedule {schedule} with"
            else:
                subject = f"{count:,} {'job' if count == 1 else 'jobs'} of"
            self.stdout.write(self.style.ERROR(f"!! strands {subject} {wire_name}: {problem}"))
        if unrunnable:
            self.stdout.write(
                "Add the old name as an alias, give new parameters a default, or raise the version "
                "and add an upcaster."
            )
            sys.exit(1)
        jobs = "the 1 waiting job" if checked_count == 1 else f"all {checked_count:,} waiting jobs"
        self.stdout.write(f"This code can run {jobs} and all schedules.")

    def _compare_with_manifest(self, path: Path) -> None:
        committed = read_manifest(path)
        current = manifest.build_manifest(registry.all())
        if committed is None:
            raise CommandError(f"{path} does not exist: create it with `backwave_manifest`")
        if committed == current:
            self.stdout.write(f"{path} matches the code.")
            return
        changes = manifest.diff_manifests(committed, current)
        print_manifest_changes(self, changes)
        breaking = sum(change.is_breaking for change in changes)
        if breaking:
            advice = f"Changes that break waiting jobs: {breaking}."
        else:
            advice = "Run `backwave_manifest` to update it."
        self.stdout.write(f"{path} differs from the code. {advice}")
        sys.exit(1)
