"""Processes of the ``keeper`` project, on the test's database."""

import os

import pytest
from django.db import connection

from tests.release.processes.processes import ProcessRunner


@pytest.fixture
def runner(database_url, tmp_path):
    options = "?transaction_mode=IMMEDIATE&timeout=20" if connection.vendor == "sqlite" else ""
    environ = {"DATABASE_URL": database_url + options, "DJANGO_SETTINGS_MODULE": "keeper.settings"}
    runner = ProcessRunner(environ=os.environ | environ, directory=tmp_path)
    yield runner
    runner.close()
    print(runner.logs())  # noqa: T201 - shown with a failure
