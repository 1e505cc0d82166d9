"""``--reload``: a parent that restarts its child when code changes, for development."""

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
from backwave_django.pumps.descendants import terminate_unless_detached
from backwave_django.pumps.node.shutdown import (
    EXIT_DRAINED,
    EXIT_JOBS_ABANDONED,
    STOP_SIGNALS,
    StopSignals,
    exit_code_for_signal,
)
from backwave_django.pumps.node.terminal import restore_terminal_modes
from backwave_django.pumps.own_process.reloading import files_imported_by_pools, reloaded_files
from backwave_django.pumps.platforms import IS_LINUX
from backwave_django.pumps.pump.dead_pumps import recover_jobs_of_dead_process
from backwave_django.pumps.supervisor.children import ChildProcess, kill_children

logger = SafeLogger("backwave.pump")

POLL_INTERVAL_SECONDS: Final = 1.0
#: The exit codes of a process without handlers for the stop signals. The last is that of Windows.
_INTERRUPTED_EXIT_CODES: Final = (*(-signum for signum in STOP_SIGNALS), 0xC000013A)


def read_source_mtimes() -> dict[Path, float]:
    """Return the modification times of imported files, and of other modules in project folders.

    A child that cannot start may have failed in a module that this process has never imported.
    """
    paths = set(iter_all_python_module_files())
    folders = {path.parent for path in paths if not is_library_file(str(path))}
    paths.update(path for folder in folders for path in folder.glob("*.py"))
    # A missing job module gets the time 0, so that creating it counts as a change.
    mtimes = dict.fromkeys(_iter_job_module_paths(), 0.0)
    for path in paths.union(mtimes):
        try:
            mtimes[path] = path.stat().st_mtime
        except OSError:
            continue  # deleted, or being replaced by an editor right now
    return mtimes


def _iter_job_module_paths() -> Iterator[Path]:
    """Yield the files that a pump would import from each app, whether they exist or not."""
    for app in apps.get_app_configs():
        for name in JOB_MODULES:
            yield Path(app.path, f"{name}.py")
            yield Path(app.path, name, "__init__.py")


def watch_files(on_change: Callable[[str], None]) -> None:
    """Watch this process's files as ``runserver`` does.

    ``on_change`` is called with each changed file that needs a restart. The parent cannot watch
    them all, because it does not know the modules that job functions import while they run.
    """

    class Watcher(StatReloader):
        def snapshot_files(self) -> Iterator[tuple[Path, float]]:
            self.extra_files.update(map(Path, files_imported_by_pools.copy()))
            return super().snapshot_files()

        def notify_file_changed(self, path: object) -> None:
            # Django reloads templates and translations without a restart.
            if any(is_handled for _, is_handled in file_changed.send(sender=self, file_path=path)):
                reloaded_files[str(path)] += 1
            else:
                on_change(str(path))

    watcher = Watcher()
    autoreload_started.send(sender=watcher)
    threading.Thread(target=watcher.run_loop, name="backwave-reload", daemon=True).start()


class Reloader:
    """The parent process of ``--reload``, which restarts its child whenever code changes.

    On a change, the child shuts down gracefully, and then the next one starts. A child that fails,
    by a syntax error for example, is started again with the next change.

    As under ``runserver``, the child shares the terminal, so that a debugger can use it. Ctrl-C
    therefore reaches both processes.
    """

    def __init__(self, *, using: str) -> None:
        self._using = using
        self._events: SimpleQueue[ChildProcess | int] = SimpleQueue()
        self._mtimes = read_source_mtimes()
        self._child: ChildProcess | None = None
        self._is_restart_pending = False
        #: Whether somebody has asked for a shutdown, by a signal or in the admin.
        self.is_draining = False
        #: Whether a child has exited in good order, and not to be restarted for a change.
        self._has_child_quit = False
        self._exit_code = EXIT_DRAINED

    def run(self) -> int:
        """Keep a child process running until a stop signal. Return the last child's exit code."""
        put = self._events.put
        # Only the command line may use --reload, so this process ends with the reloader.
        with StopSignals(on_first=put, on_repeat=put, ends_process=True) as signals:
            self._start_child()
            while not (self._has_child_quit or (self.is_draining and self._child is None)):
                try:
                    event = self._events.get(timeout=POLL_INTERVAL_SECONDS)
                except Empty:
                    self._restart_if_files_changed()
                    continue
                if isinstance(event, ChildProcess):
                    self._on_child_ended(event)
                # Any other event is the number of a signal. A second signal kills the child.
                elif self.is_draining:
                    kill_children((self._child,) if self._child else ())
                    return exit_code_for_signal(event)
                else:
                    signals.log_first_signal()
                    self.is_draining = True
                    if self._child is not None:
                        self._child.drain()
        return self._exit_code

    def pids(self) -> tuple[int, ...]:
        """Return the id of the running process, if there is one. Safe from any thread."""
        child = self._child
        return () if child is None else (child.pid,)

    def are_pools_ready(self) -> bool:
        """Return whether each group of processes can run a job. Safe from any thread."""
        child = self._child
        return child is not None and child.are_pools_ready

    def _start_child(self) -> None:
        self._is_restart_pending = False
        self._child = ChildProcess(ended=self._events.put, shares_terminal=True)

    def _restart_if_files_changed(self) -> None:
        mtimes = read_source_mtimes()
        changed = sorted(
            str(path) for path, mtime in mtimes.items() if self._mtimes.get(path, mtime) != mtime
        )
        self._mtimes = mtimes
        if self._child is not None and self._child.changed and not self._is_restart_pending:
            changed.append(self._child.changed)
        if not changed or self.is_draining:
            return
        logger.info("%s changed, restarting", changed[0])
        if self._child is None:
            self._start_child()
        elif not self._is_restart_pending:
            self._is_restart_pending = True
            self._child.drain_for_reload()

    def _on_child_ended(self, child: ChildProcess) -> None:
        self._child = None
        self._exit_code = child.code or EXIT_DRAINED
        terminate_unless_detached(child.descendants)
        restore_terminal_modes()
        if child.pump_ids and not IS_LINUX:  # On Linux, the next worker finds the dead pumps.
            recover_jobs_of_dead_process(child.pid, using=self._using, pump_ids=child.pump_ids)
        if self.is_draining:
            if child.code in _INTERRUPTED_EXIT_CODES:  # It was still loading, and had no job.
                self._exit_code = EXIT_DRAINED
            return
        if self._is_restart_pending:
            self._start_child()
        elif child.announced_exit_code in {EXIT_DRAINED, EXIT_JOBS_ABANDONED}:
            self._has_child_quit = True
            # A child that has not met a stop condition was asked to shut down.
            self.is_draining = not child.has_met_stop_condition
        else:
            logger.error("the process exited with code %s, waiting for a change", child.code)
