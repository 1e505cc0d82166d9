"""The command lines with which a worker starts further processes of its project, on POSIX."""

import os
import sys
from pathlib import Path
from typing import Final, NamedTuple, Self

from django.utils.autoreload import get_child_arguments


class Command(NamedTuple):
    """A command line, and the whole environment to run it in."""

    words: list[str]
    environ: dict[str, str]


class ReleaseCommand:
    """Builds the command for processes that must load the same release as this one has.

    Many deploys move a symlink, such as ``current``, to the new release. So create this object when
    the process starts. If ``current`` points to ``v1`` then, the command is::

        at first                     current/.venv/bin/python current/manage.py runpumps
        once the link points to v2   v1/.venv/bin/python v1/manage.py runpumps

    ``_folders_of_programs`` says which folder each of these two programs belongs to, and
    ``_targets`` where each folder pointed at the start.
    """

    def __init__(self, words: list[str], *, search_path: list[str]) -> None:
        self._words = words
        self._search_path = search_path
        # Python and the script may be symlinks too. Only their folders are resolved, because both
        # programs can depend on the name by which they are started.
        self._folders_of_programs = {
            words[0]: str(Path(words[0]).parent.parent),  # the virtual environment
            sys.argv[0]: str(Path(sys.argv[0]).parent),
        }
        # ``sys.path`` has the folder of ``--pythonpath``.
        folders = (*self._folders_of_programs.values(), *search_path, *map(str, sys.path))
        #: The real path of each folder at this moment, with all symlinks resolved.
        self._targets = {each: Path(each).resolve() for each in filter(os.path.isdir, folders)}
        #: The directory that relative paths refer to. A job may change this process's own.
        self.working_directory: Final = Path.cwd()

    @classmethod
    def of_runpumps(cls) -> Self:
        """Repeat this process's command line. Raises ``RuntimeError`` if its script is gone."""
        python, *arguments = map(str, get_child_arguments())
        search_path = os.environ.get("PYTHONPATH", "").split(os.pathsep)
        return cls([python, *_list_interpreter_options(), *arguments], search_path=search_path)

    @classmethod
    def of_web_process(cls) -> Self:
        """Start ``runpumps`` for this process, which has another command line."""
        python = Path(sys.executable)
        if not python.name.lower().startswith(("python", "pypy")):  # uWSGI names itself there
            python = Path(sys.exec_prefix, "bin", "python3")
        words = [str(python), *_list_interpreter_options(), "-m", "django", "runpumps"]
        words.append("--skip-checks")  # A web server doesn't run them either.
        return cls(words, search_path=list(map(os.path.abspath, sys.path)))

    def build(self) -> Command:
        """Return the command, with the old target of each link that has moved.

        A path whose link has not moved is left as it was written, because settings may derive
        further paths from it without resolving links. If the old release has been deleted, the
        command starts the new one.
        """
        moved = {
            folder: target
            for folder, target in self._targets.items()
            if (self.working_directory / folder).resolve() != target
        }
        if not all(target.is_dir() for target in moved.values()):
            moved = {}
        environ = dict(os.environ)
        if any(self._search_path):
            folders = (str(moved.get(folder, folder)) for folder in self._search_path)
            environ["PYTHONPATH"] = os.pathsep.join(folders)
        return Command([self._replace_moved_path(word, moved) for word in self._words], environ)

    def _replace_moved_path(self, word: str, moved: dict[str, Path]) -> str:
        """Return a word of the command, with the old target in place of any ``moved`` folder."""
        folder = self._folders_of_programs.get(word)
        if folder is not None and folder in moved:
            return str(moved[folder] / Path(word).relative_to(folder))
        option, equals, value = word.rpartition("=")  # as in --pythonpath=current
        return f"{option}{equals}{moved[value]}" if value in moved else word


def _list_interpreter_options() -> list[str]:
    """Return the options that jobs would notice, and that Django does not pass on."""
    is_unbuffered = getattr(sys.__stdout__, "write_through", False)
    return ["-u"] * is_unbuffered + ["-O"] * sys.flags.optimize
