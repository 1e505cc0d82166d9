"""Writing a reader's files, and running their commands."""

import os
import subprocess
from collections.abc import Mapping
from pathlib import Path


def write(block: str, place: Path) -> None:
    """Write a file, or add to it, as the first line of a python block says."""
    first, _, text = block.partition("\n")
    name, _, way = first.removeprefix("# ").partition(": ")
    target = place / name
    before = target.read_text(encoding="utf-8") if way == "add" else ""
    target.write_text(before + text, encoding="utf-8")


def run(command: str, *, place: Path, environ: Mapping[str, str]) -> str:
    """Run a command in bash or cmd.exe, with the virtual environment of ``place`` if it has one."""
    is_windows = os.name == "nt"
    activate = r"call .venv\Scripts\activate" if is_windows else ". .venv/bin/activate"
    done = subprocess.run(  # noqa: S602 - the reader types it into a shell
        f"{activate} && {command}" if (place / ".venv").exists() else command,
        shell=True,
        executable=None if is_windows else "/bin/bash",
        cwd=place,
        env=dict(environ),
        capture_output=True,
        text=True,
        check=False,
        timeout=300,
    )
    assert done.returncode == 0, f"{command}\n{done.stdout}\n{done.stderr}"
    return done.stdout + done.stderr
