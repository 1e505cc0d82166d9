"""Sets Django up on a private database, for a measuring command."""

import os
import sys
import tempfile
from collections.abc import Iterator, Mapping
from contextlib import ExitStack, contextmanager
from pathlib import Path

import django
from django.core.management import call_command

from testproject.devpostgres import PrivatePostgres
from tests.support.databases import database_server

SETTINGS = "tests.release.processes.faults.settings"


@contextmanager
def private_django_database(
    database: str, *, settings: Mapping[str, str] | None = None
) -> Iterator[Path]:
    """Set Django up on an empty database, and yield a temporary directory.

    ``settings`` are PostgreSQL's. Call this once per process, before anything imports a model.
    """
    with ExitStack() as stack:
        directory = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="field-")))
        if database == "postgresql":
            server = stack.enter_context(
                PrivatePostgres(settings={"fsync": "off", **(settings or {})})
            )
            os.environ["DATABASE_URL"] = server.create_database("field")
        elif database != "sqlite":
            os.environ["DATABASE_URL"] = stack.enter_context(database_server(database)).url
        else:
            os.environ["DATABASE_URL"] = f"sqlite:///{directory / 'field.sqlite3'}"
        os.environ["DJANGO_SETTINGS_MODULE"] = SETTINGS
        os.environ["DEBUG"] = "0"
        os.environ["FIELD_LEDGER"] = str(directory / "ledger")
        django.setup()
        call_command("migrate", verbosity=0)
        yield directory


def print_line(line: str = "") -> None:
    sys.stdout.write(f"{line}\n")
    sys.stdout.flush()
