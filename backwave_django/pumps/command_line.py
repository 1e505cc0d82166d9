"""The command lines with which a worker starts further processes of its project, on POSIX."""

from __future__ import annotations

import os
import sys
from pathlib import Path
from typing import NamedTuple

from django.utils.autoreload import get_child_arguments


class PinnedCommand(NamedTuple):
    """How to start ``runpumps`` so that it loads the same release as this process has.

    Many deploys move a link, such as ``current``, to the new release. So these paths have no links.
    """

    words: list[str]
    environ: dict[str, str]
    folder: Path


def repeat_command_line() -> list[str]:
    """Return the command line of this process. Raises ``RuntimeError`` if its script is gone."""
    python, *arguments = map(str, get_child_arguments())
    return [python, *_list_interpreter_options(), *arguments]


def pin_command_line() -> PinnedCommand:
    """Return the command of this process, which must be ``runpumps``."""
    python, *arguments = repeat_command_line()
    script = sys.argv[0]
    arguments = [os.path.realpath(word) if word == script else word for word in arguments]
    environ = {}
    if search_path := os.environ.get("PYTHONPATH"):
        environ = _pin_search_path(search_path.split(os.pathsep))
    return PinnedCommand([_pin_python(Path(python)), *arguments], environ, Path.cwd())


def pin_runpumps_of_web_process() -> PinnedCommand:
    """Return a ``runpumps`` command for this process, which has another command line."""
    python = Path(sys.executable)
    if not python.name.lower().startswith(("python", "pypy")):  # uWSGI names itself there
        python = Path(sys.exec_prefix, "bin", "python3")
    words = [_pin_python(python), *_list_interpreter_options(), "-m", "django", "runpumps"]
    return PinnedCommand(words, _pin_search_path(sys.path), Path.cwd())


def _list_interpreter_options() -> list[str]:
    """Return the options that jobs would notice, and that Django does not pass on."""
    is_unbuffered = getattr(sys.__stdout__, "write_through", False)
    return ["-u"] * is_unbuffered + ["-O"] * sys.flags.optimize


def _pin_python(python: Path) -> str:
    # The program itself is usually a link that leads out of its virtual environment.
    environment = python.parent.parent
    return str(environment.resolve() / python.relative_to(environment))


def _pin_search_path(folders: list[str]) -> dict[str, str]:
    return {"PYTHONPATH": os.pathsep.join(map(os.path.realpath, folders))}
