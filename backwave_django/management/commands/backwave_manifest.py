"""``manage.py backwave_manifest``."""

import sys
from argparse import ArgumentParser
from pathlib import Path
from typing import Any

from django.core.management.base import CommandError

from backwave_django.jobs.declare import manifest
from backwave_django.jobs.declare.registry import registry
from backwave_django.management.manifests import (
    DEFAULT_MANIFEST_PATH,
    print_manifest_changes,
    read_manifest,
)
from backwave_django.management.terminal import EscapedOutputCommand


class Command(EscapedOutputCommand):
    """Write the job manifest, which lists what waiting jobs rely on."""

    help = (
        "Write each job type with its queue, version and parameters to a file. Commit the file, so "
        "that a diff shows changes that break waiting jobs. The command refuses such a change and "
        "exits with 1, unless you pass --accept."
    )

    def add_arguments(self, parser: ArgumentParser) -> None:
        """Add the manifest's path, and the option that accepts breaking changes."""
        parser.add_argument(
            "--file",
            default=DEFAULT_MANIFEST_PATH,
            metavar="PATH",
            help=f"The manifest. Default: {DEFAULT_MANIFEST_PATH}.",
        )
        parser.add_argument(
            "--accept",
            action="store_true",
            help="Write the file even if changes break waiting jobs.",
        )

    def handle(self, *args: Any, **options: Any) -> None:
        """Print how the code differs from the manifest, and write it unless jobs would break."""
        path = Path(options["file"])
        current_entries = manifest.build_manifest(registry.all())
        changes = manifest.diff_manifests(read_manifest(path) or {}, current_entries)
        print_manifest_changes(self, changes)
        breaking = sum(change.is_breaking for change in changes)
        if breaking and not options["accept"]:
            self.stdout.write(
                f"{path} was not written. Changes that break waiting jobs: {breaking}. Add the old "
                "name as an alias, or raise the version and add an upcaster. If no such job is "
                "waiting, pass --accept."
            )
            sys.exit(1)
        try:
            path.write_text(manifest.render_manifest(current_entries), encoding="utf-8")
        except OSError as error:
            raise CommandError(f"{path} cannot be written: {error.strerror}") from error
        self.stdout.write(
            f"Wrote {path}. Job types: {len(current_entries)}. Changes: {len(changes)}."
        )
