"""A generated project, and the environment that it runs in."""

import os
import subprocess
import sys
from dataclasses import dataclass
from pathlib import Path

from tests.support.paths import ROOT

#: Anything that would let a project see this checkout, or the test run that has started it.
NOT_INHERITED = ("DATABASE_URL", "DJANGO_", "PYTEST_", "PYTHON", "VIRTUAL_ENV")


def run(*command: object, cwd: Path) -> str:
    """Run a command that has to succeed, and return all of its output."""
    process = subprocess.run(
        [str(part) for part in command],
        cwd=cwd,
        env={key: value for key, value in os.environ.items() if not key.startswith(NOT_INHERITED)},
        stdin=subprocess.DEVNULL,
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        errors="replace",
        check=False,
        timeout=600,
    )
    assert process.returncode == 0, f"{command}\n{process.stdout[-6000:]}"
    return process.stdout


def create_environment(directory: Path, *requirements: str) -> Path:
    """Install ``requirements``, in the locked versions if they have one. Return the Python."""
    run(sys.executable, "-m", "venv", "--without-pip", directory, cwd=ROOT)
    python = directory / ("Scripts/python.exe" if os.name == "nt" else "bin/python")
    install = ("install", "-q", "--python", python, "-c", ".ci/lock.txt", *requirements)
    run(sys.executable, "-m", "uv", "pip", *install, cwd=ROOT)
    return python


@dataclass(frozen=True)
class Project:
    python: Path
    place: Path

    def manage(self, *arguments: object) -> str:
        return run(self.python, "manage.py", *arguments, cwd=self.place)

    def shell(self, code: str) -> str:
        """Run ``code`` in the project, and return the last line that it prints."""
        return self.manage("shell", "-v0", "-c", code).strip().rpartition("\n")[2]

    def append(self, path: str, text: str) -> None:
        with (self.place / path).open("a") as file:
            file.write(f"\n{text}\n")
