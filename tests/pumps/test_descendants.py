"""Finding and ending the programs that jobs have left running."""

import signal
import subprocess

import pytest

from backwave_django.pumps import descendants


@pytest.mark.parametrize(
    "is_linux", [pytest.param(True, marks=pytest.mark.platform("linux")), False]
)
@pytest.mark.platform("posix")
def test_programs_are_found_and_only_detached_ones_are_spared(monkeypatch, need_program, is_linux):
    if not is_linux:
        need_program("ps")
    monkeypatch.setattr(descendants, "IS_LINUX", is_linux)
    with (
        subprocess.Popen(["/bin/cat"], stdin=subprocess.PIPE) as plain,
        subprocess.Popen(["/bin/cat"], stdin=subprocess.PIPE, process_group=0) as detached,
    ):
        assert {plain.pid, detached.pid} <= set(descendants.find_descendants())
        descendants.terminate_unless_detached([plain.pid, detached.pid])
    assert (plain.returncode, detached.returncode) == (-signal.SIGTERM, 0)
