"""Celery's own integration tests pass against a real pump."""

import os
import subprocess
import sys

import pytest

from tests.support.paths import ROOT

pytestmark = [
    pytest.mark.long,
    pytest.mark.database("postgresql"),
    pytest.mark.timeout(1800),
]


def test_integration_tests_of_celery_pass(need_program):
    need_program("redis-server")
    environ = {name: value for name, value in os.environ.items() if not name.startswith("PYTEST_")}
    command = [sys.executable, "-m", "tests.release.celery.upstream"]
    assert subprocess.run(command, cwd=ROOT, env=environ, check=False).returncode == 0
