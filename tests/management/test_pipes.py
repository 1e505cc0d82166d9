"""Commands whose output goes to a pipe."""

import os
import subprocess
import sys

import pytest

PRINTS_LINES = """
from django.conf import settings
settings.configure()
from backwave_django.management.terminal import EscapedOutputCommand

class Command(EscapedOutputCommand):
    requires_system_checks = []

    def handle(self, *args, **options):
        for _ in range({count}):
            self.stdout.write("a line")

Command().run_from_argv(["manage.py", "lines"])
"""


@pytest.mark.slow
@pytest.mark.parametrize("count", [1, 100_000])
def test_a_command_exits_quietly_when_its_reader_has_gone(count):
    reader, writer = os.pipe()
    os.close(reader)
    with os.fdopen(writer) as pipe:
        command = [sys.executable, "-c", PRINTS_LINES.format(count=count)]
        ended = subprocess.run(command, stdout=pipe, stderr=subprocess.PIPE, text=True, check=False)
    assert (ended.returncode, ended.stderr) == (1, "")
