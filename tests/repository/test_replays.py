"""A failed run of the tests can be repeated."""

import subprocess
import sys

import pytest

from tests.support.paths import ROOT


@pytest.mark.long
def test_a_failed_run_names_a_command_that_fails_again():
    def run(*arguments):
        done = subprocess.run(
            [sys.executable, *arguments], cwd=ROOT, capture_output=True, text=True, check=False
        )
        assert done.returncode == 1, done.stdout
        return done.stdout.splitlines()

    plugin = "tests.support.plugins.fifth_test_fails"
    first = run("-m", "tests", "--database", "sqlite", "-n2", "-p", plugin, "tests/core/limits")
    replay = next(line for line in first if line.startswith("Replay: "))
    again = run(*replay.partition("python ")[2].split(), "-p", plugin)
    (failure,) = {line for line in again if line.startswith("E ")}
    assert failure in first
    for line in first + again:
        if line.startswith("Replay: "):
            (ROOT / line.rpartition("@")[2]).unlink(missing_ok=True)
