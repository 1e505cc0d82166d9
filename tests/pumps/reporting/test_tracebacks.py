"""Tracebacks: how they are shortened, and that they are the same wherever the package is."""

import os
import subprocess
import sys

import pytest

from backwave_django.pumps.reporting.tracebacks import truncate_middle
from tests.support.paths import ROOT

PROGRAM = """
from backwave_django.pumps.reporting import tracebacks
try:
    tracebacks.truncate_middle(None, maximum=1)
except TypeError as error:
    print(tracebacks.failure_from_exception(error))
"""


@pytest.mark.slow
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


def test_notice_counts_every_character_that_was_cut():
    # In this range, the number gains digits and a comma, which lengthen the notice itself.
    for length in range(101, 1_200):
        shortened = truncate_middle("x" * length, maximum=100)
        assert len(shortened) == 100
        assert f"... {length - shortened.count('x'):,} characters cut ..." in shortened
