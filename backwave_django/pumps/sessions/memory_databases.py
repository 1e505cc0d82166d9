"""SQLite databases in memory, which Django's tests use by default.

Their connections lock whole tables and never wait for each other, so jobs on threads would fail.
"""

import sqlite3
from collections.abc import Iterator
from contextlib import ExitStack, closing, contextmanager
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any

from django.db import connections

from backwave_django.core.errors import ConfigurationError
from backwave_django.core.groups import PumpStopConditions


@contextmanager
def copy_memory_databases_to_files(stop: PumpStopConditions) -> Iterator[None]:
    """Copy each in-memory database to a temporary file for the block, and back at the end.

    Raises ``ConfigurationError`` if ``stop`` lets the pumps run forever, because the test would
    then use the database while they run.
    """
    with ExitStack() as stack:
        for wrapper in filter(_is_open_in_memory, connections.all(initialized_only=True)):
            if stop == PumpStopConditions():
                raise ConfigurationError(
                    f"Database {wrapper.alias!r} is in memory, where pumps cannot run beside "
                    "other code.",
                    f'Pass drain=True, or set DATABASES["{wrapper.alias}"]["TEST"]["NAME"] to a '
                    "file.",
                )
            stack.enter_context(_move_database_to_temp_file(wrapper))
        yield


def _is_open_in_memory(wrapper: Any) -> bool:
    is_open = wrapper.connection is not None and not wrapper.in_atomic_block
    return is_open and wrapper.vendor == "sqlite" and wrapper.is_in_memory_db()


@contextmanager
def _move_database_to_temp_file(wrapper: Any) -> Iterator[None]:
    name = wrapper.settings_dict["NAME"]
    memory = wrapper.connection
    with TemporaryDirectory(ignore_cleanup_errors=True) as folder:
        path = str(Path(folder, "database.sqlite3"))
        with closing(sqlite3.connect(path)) as file:
            memory.backup(file)
            # Other threads must get an error for a write that the copy would overwrite.
            memory.execute("BEGIN IMMEDIATE")
            # The connections of all threads share these settings.
            wrapper.settings_dict["NAME"] = path
            wrapper.connection = None
            try:
                yield
            finally:
                wrapper.close()
                wrapper.settings_dict["NAME"] = name
                wrapper.connection = memory
                memory.execute("ROLLBACK")
                file.backup(memory)
