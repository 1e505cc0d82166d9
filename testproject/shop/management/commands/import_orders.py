"""``import_orders``: take in the orders of a CSV file."""

from pathlib import Path
from time import perf_counter
from typing import Any

from django.core.management.base import BaseCommand, CommandError, CommandParser
from django.template.defaultfilters import pluralize

from testproject.shop.generate_orders import CSV_PATH
from testproject.shop.order_file import read_orders
from testproject.shop.orders import jobs_for, take_in


class Command(BaseCommand):
    """Import orders; each in one transaction with its jobs."""

    help = "Import a CSV of order lines; each order enqueues its charge, invoice and receipt."

    def add_arguments(self, parser: CommandParser) -> None:
        """Where from, and how many."""
        parser.add_argument(
            "path", nargs="?", type=Path, default=CSV_PATH, help="the file (default: the shipped)"
        )
        parser.add_argument(
            "--orders", type=int, metavar="N", help="import the first N orders (default: all)"
        )
        parser.add_argument(
            "--encoding",
            metavar="NAME",
            help="the file's encoding, such as cp1252 (default: UTF-8, or by its byte order mark)",
        )

    def handle(self, *_args: Any, **options: Any) -> None:
        """Import and say how much."""
        path: Path = options["path"]
        began = perf_counter()
        try:
            orders = read_orders(path, encoding=options["encoding"])[: options["orders"]]
        except OSError as error:
            raise CommandError(f"{path} cannot be read: {error.strerror}") from error
        except ValueError as error:
            raise CommandError(f"{path}: {error}. Nothing was imported.") from error
        taken_in = [lines for lines in orders if take_in(lines) is not None]
        jobs = [len(jobs_for(lines)) + len(lines) for lines in taken_in]
        new = len(jobs)
        known = len(orders) - new
        self.stdout.write(
            f"Imported {new} order{pluralize(new)} with {sum(jobs)} jobs"
            f" in {perf_counter() - began:.1f} s"
            + (f"; {known} imported earlier." if known else ".")
        )
