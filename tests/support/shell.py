"""Writing a reader's files, and running their commands."""

import subprocess
from collections.abc import Mapping
from pathlib import Path


def write(block: str, place: Path) -> None:
    """Write a file, or add to it, as the first line of a python block says."""
    first, _, text = block.partition("\n")
    name, _, way = first.removeprefix("# ").partition(": ")
    target = place / name
    before = target.read_text() if way == "add" else ""
    target.write_text(before + text)


def run(command: str, *, place: Path, environ: Mapping[str, str]) -> str:
    activated = f"[ -e .venv/bin/activate ] && . .venv/bin/activate; {command}"
    done = subprocess.run(
        ["/bin/bash", "-c", activated],
        cwd=place,
        env=dict(environ),
        capture_output=True,
        text=True,
        check=False,
        timeout=300,
    )
    assert done.returncode == 0, f"{command}\n{done.stdout}\n{done.stderr}"
    return done.stdout + done.stderr
