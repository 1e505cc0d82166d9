"""Measure what Backwave adds to a new project: tables, startup time and test setup time.

The project has the apps that ``startproject`` installs. It takes turns with and without Backwave,
in a new process each time. The output has the medians of both, and of their paired differences.
"""

import argparse
import json
import statistics
import subprocess
import sys
from contextlib import ExitStack
from typing import Any

from psycopg.conninfo import conninfo_to_dict

from testproject.devpostgres import PrivatePostgres

_APPS = [
    f"django.contrib.{name}"
    for name in ("admin", "auth", "contenttypes", "sessions", "messages", "staticfiles")
]
#: This imports nothing of the test project, whose modules would count towards the startup.
_PROJECT = """
import json, sys, time
began = time.perf_counter()
import django
from django.conf import settings
settings.configure(**json.loads(sys.argv[1]))
django.setup()
started = time.perf_counter()
from django.db import connection
name = connection.settings_dict["NAME"]
connection.creation.create_test_db(verbosity=0, autoclobber=True)
created = time.perf_counter()
tables = len(connection.introspection.table_names())
connection.creation.destroy_test_db(name, verbosity=0)
figures = {"tables": tables, "startup_s": started - began, "test_database_s": created - started}
print(json.dumps(figures))
"""


def main() -> None:
    """Print the figures as JSON."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--postgres", action="store_true", help="use a private PostgreSQL server")
    parser.add_argument("--repeat", type=int, default=9, help="the number of paired rounds")
    options = parser.parse_args()
    if options.repeat < 1:
        parser.error("--repeat must be at least 1")
    with ExitStack() as stack:
        database: dict[str, Any] = {"ENGINE": "django.db.backends.sqlite3", "NAME": ":memory:"}
        if options.postgres:
            address = conninfo_to_dict(stack.enter_context(PrivatePostgres()).url())
            database = {
                "ENGINE": "django.db.backends.postgresql",
                "NAME": address.pop("dbname"),
                "OPTIONS": address,
            }
        _, *rounds = [  # The first round only compiles the modules.
            (_measure(_APPS, database), _measure([*_APPS, "backwave_django"], database))
            for _ in range(options.repeat + 1)
        ]
    samples = {
        "without": [plain for plain, _ in rounds],
        "with": [ours for _, ours in rounds],
        "added": [{key: ours[key] - plain[key] for key in ours} for plain, ours in rounds],
    }
    sys.stdout.write(json.dumps({name: _medians(each) for name, each in samples.items()}) + "\n")


def _measure(apps: list[str], database: dict[str, Any]) -> dict[str, float]:
    settings = {"INSTALLED_APPS": apps, "DATABASES": {"default": database}, "SECRET_KEY": "bench"}
    command = [sys.executable, "-c", _PROJECT, json.dumps(settings)]
    figures: dict[str, float] = json.loads(subprocess.check_output(command))
    return figures


def _medians(rounds: list[dict[str, float]]) -> dict[str, float]:
    return {key: round(statistics.median(each[key] for each in rounds), 3) for key in rounds[0]}


if __name__ == "__main__":
    main()
