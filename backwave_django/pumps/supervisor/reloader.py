"""``--reload``: a parent that restarts its child when code changes, for development."""

from __future__ import annotations

import threading
from collections.abc import Callable, Iterator
from pathlib import Path
from queue import Empty, SimpleQueue
from typing import Final

from django.apps import apps
from django.utils.autoreload import (
    StatReloader,
    autoreload_started,
    file_changed,
    iter_all_python_module_files,
)

from backwave_django.jobs.runtime.libraries import is_library_file
from backwave_django.jobs.validators import JOB_MODULES
from backwave_django.logs import SafeLogger
from backwave_django.pumps.node.shutdown import ABANDONED, DRAINED, StopSignals, code_of
from backwave_django.pumps.supervisor.children import Child, end_all

logger = SafeLogger("backwave.pump")

LOOK_SECONDS: Final = 1.0


def snapshot() -> dict[Path, float]:
    """Return the modification times of imported files, and of other modules in project folders.

    A child that cannot start may have failed in a module that this process has never imported.
    """
    paths = set(iter_all_python_module_files())
    folders = {path.parent for path in paths if not is_library_file(str(path))}
    paths.update(path for folder in folders for path in folder.glob("*.py"))
    found = dict.fromkeys(_job_modules(), 0.0)
    for path in paths.union(found):
        try:
            found[path] = path.stat().st_mtime
        except OSError:
            continue  # deleted, or being replaced by an editor right now
    return found


def _job_modules() -> Iterator[Path]:
    """Yield the files that a pump would import from each app, whether they exist or not."""
    for app in apps.get_app_configs():
        for name in JOB_MODULES:
            yield Path(app.path, f"{name}.py")
            yield Path(app.path, name, "__init__.py")


def watch_files(report: Callable[[str], None]) -> None:
    """Watch this process's files as ``runserver`` does, and ``report`` each that needs a restart.

    The parent does not know the modules that job functions import while they run.
    """

    class Watcher(StatReloader):
        def notify_file_changed(self, path: object) -> None:
            # Django reloads templates and translations without a restart.
            if not any(done for _, done in file_changed.send(sender=self, file_path=path)):
                report(str(path))

    watcher = Watcher()
    autoreload_started.send(sender=watcher)
    threading.Thread(target=watcher.run_loop, name="backwave-reload", daemon=True).start()


class Reloader:
    """The parent process of ``--reload``, which restarts its child whenever code changes.

    On a change, the child shuts down gracefully, and then the next one starts. A child that fails,
    by a syntax error for example, is started again with the next change.
    """

    def __init__(self) -> None:
        self._events: SimpleQueue[Child | int] = SimpleQueue()
        self._files = snapshot()
        self._child: Child | None = None
        self._stale = False
        self.is_draining = self._is_done = False
        self._code = DRAINED

    def run(self, *, ends_process: bool = False) -> int:
        """Keep a child process running until a stop signal. Return the last child's exit code.

        With ``ends_process``, later signals are ignored, because the caller exits with this code.
        """
        put = self._events.put
        with StopSignals(first=put, again=put, ends_process=ends_process):
            self._start()
            while not (self._is_done or (self.is_draining and self._child is None)):
                try:
                    event = self._events.get(timeout=LOOK_SECONDS)
                except Empty:
                    self._check_files()
                    continue
                if isinstance(event, Child):
                    self._on_child_ended(event)
                elif self.is_draining:
                    end_all((self._child,) if self._child else ())
                    return code_of(event)
                else:
                    self.is_draining = True
                    if self._child is not None:
                        self._child.drain()
        return self._code

    def pids(self) -> tuple[int, ...]:
        """Return the id of the running process, if there is one. Safe from any thread."""
        child = self._child
        return () if child is None else (child.pid,)

    def _start(self) -> None:
        self._stale = False
        self._child = Child(ended=self._events.put)

    def _check_files(self) -> None:
        files = snapshot()
        changed = sorted(str(path) for path, at in files.items() if self._files.get(path, at) != at)
        self._files = files
        if self._child is not None and self._child.changed and not self._stale:
            changed.append(self._child.changed)
        if not changed or self.is_draining:
            return
        logger.info("%s changed, restarting", changed[0])
        if self._child is None:
            self._start()
        elif not self._stale:
            self._stale = True
            self._child.drain()

    def _on_child_ended(self, child: Child) -> None:
        self._child = None
        self._code = child.code or DRAINED
        if self.is_draining:
            return
        if self._stale:
            self._start()
        elif child.announced in {DRAINED, ABANDONED}:
            self._is_done, self.is_draining = True, not child.is_done
        else:
            logger.error("the process ended with exit code %s, waiting for a change", child.code)
