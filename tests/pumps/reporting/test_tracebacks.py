"""Tracebacks, wherever the package is installed."""

import os
import subprocess
import sys

import pytest

from tests.support.paths import ROOT

PROGRAM = """
from backwave_django.pumps.reporting import tracebacks
try:
    tracebacks.truncate_middle(None, maximum=1)
except TypeError as error:
    print(tracebacks.failure_from_exception(error))
"""


@pytest.mark.cost("slow")
def test_failure_is_the_same_under_a_symlink(tmp_path):
    (tmp_path / "current").symlink_to(ROOT)
    direct, linked = (
        subprocess.check_output(
            [sys.executable, "-c", PROGRAM],
            cwd=tmp_path,
            env=os.environ | {"PYTHONPATH": str(path)},
        )
        for path in (ROOT, tmp_path / "current")
    )
    assert linked == direct
    assert b"tracebacks.py" not in linked
