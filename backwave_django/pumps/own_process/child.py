"""The start and the exit of a job's process. In between, ``workers`` runs its attempts.

Such a process runs a single job, or one job after another if it belongs to a pump's *pool*. Each
starts in the same steps, so that a job finds the same environment there as on a worker thread:

1. ``load_project`` imports what the worker has imported. A fork inherits this from the fork server.
2. ``run_and_exit`` ties the process to its parent, and asks the pump what the process is for.
3. ``_serve_pump`` adjusts the database settings, sends Celery's ``worker_process_init``, calls
   ``SERVICES``, and only then takes the snapshot of what jobs inherit.
4. ``ProcessWorker`` prepares the thread in a new context, and tells the pump that a job can begin.

The messages to and from the pump are dicts; see ``protocol``. The pump's side is in ``client``.
"""

import ctypes
import faulthandler
import logging
import os
import signal
import socket
import sys
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from contextvars import Context
from multiprocessing import current_process
from pathlib import Path
from shutil import rmtree
from typing import Any, Final, NoReturn

from django.core import checks
from django.db import connections

from backwave_django import telemetry
from backwave_django.conf import GroupSettings, get_config
from backwave_django.jobs.declare.registry import registry
from backwave_django.jobs.runtime import services
from backwave_django.logs import SafeLogger
from backwave_django.pumps.attempts.environment import InheritedEnvironment
from backwave_django.pumps.attempts.setup import import_urlconf, load_middleware
from backwave_django.pumps.forks import default_sigterm_in_forks
from backwave_django.pumps.identity import VERSION
from backwave_django.pumps.integrations.sentry import SentryTracker
from backwave_django.pumps.joblog import install_job_log_capture
from backwave_django.pumps.own_process.process import database_addresses, is_same_version
from backwave_django.pumps.own_process.protocol import Channel
from backwave_django.pumps.own_process.workers import ProcessWorker, flush_output
from backwave_django.pumps.platforms import IS_LINUX
from backwave_django.pumps.sessions.connections import (
    close_connections,
    set_default_network_timeouts,
    shrink_django_pools,
)
from backwave_django.pumps.sessions.threads import close_connections_on_thread_exit

logger = SafeLogger("backwave.job")

_PR_SET_PDEATHSIG: Final = 1


def load_project(*, runs_checks: bool) -> None:
    """Import the same modules as a pump's process, so that the same receivers are connected."""
    # A service manager may signal every process of a service, but only the pump may end this one.
    # ``SIG_IGN`` would not do, because the programs that job functions start would inherit it.
    for signum in (signal.SIGTERM, signal.SIGINT):
        signal.signal(signum, lambda *_: None)
    install_job_log_capture()
    import_urlconf()
    if runs_checks:
        with suppress(Exception):  # The worker has reported their results.
            checks.run_checks()
    load_middleware(get_config().middleware)
    if registry.source is not None:
        registry.source.run_worker_init()
    for alias in connections:
        connections[alias]  # imports its driver, which each child would have to do otherwise
    preload_store()


def preload_store() -> None:
    """Import the store now. By a job's first write, its files could be of another version."""
    import backwave_django.store.store  # noqa: PLC0415

    if "psycopg" in sys.modules:  # A project on another database may not have it.
        import backwave_django.pumps.sessions.postgresql_sources  # noqa: F401, PLC0415


def run_and_exit(job_socket: socket.socket, *, trace: int) -> NoReturn:
    """Run the attempts that the pump sends, and exit.

    The job's log, and the traceback of a crash, go to the file descriptor ``trace``.
    """
    try:
        if IS_LINUX:
            _die_with_parent()
            with suppress(OSError):  # the OOM killer should pick this process first
                Path("/proc/self/oom_score_adj").write_text("1000")
        job_socket.set_inheritable(False)
        faulthandler.enable(trace)
        channel = Channel(job_socket)
        channel.send(ready=os.getpid(), version=VERSION)
        messages: list[dict[str, Any]] = []
        while not (messages or channel.closed):
            messages = channel.wait_for_messages()
        if messages and is_same_version(messages[0]):
            with _removing_temporary_folder():
                _serve_pump(channel, messages[0], trace=trace)
        logging.shutdown()
        flush_output()
        telemetry.flush()
    except BaseException:
        logger.exception("a job's process failed unexpectedly")
        os._exit(1)
    os._exit(0)


@contextmanager
def _removing_temporary_folder() -> Iterator[None]:
    """Remove the folder that ``multiprocessing`` makes in the block, as a normal exit would."""
    settings: Any = getattr(current_process(), "_config", {})
    inherited = settings.get("tempdir")
    try:
        yield
    finally:
        if (folder := settings.get("tempdir")) != inherited:
            rmtree(folder, ignore_errors=True)


def _serve_pump(channel: Channel, request: dict[str, Any], *, trace: int) -> None:
    """Set up this process as the pump's first message says, and run one job or those of a pool."""
    pool_settings = request["pool"]
    group = get_config().group(request["group"])
    # This comes first, because the project's own setup may connect.
    close_connections()
    set_default_network_timeouts()
    if pool_settings:
        shrink_django_pools()
        close_connections_on_thread_exit()
    with default_sigterm_in_forks(), registry.worker_lifecycle(is_main=False):
        if _needs_services_at_start(group, databases_of_worker=request["databases"]):
            services.build_registry()
            if pool_settings:
                shrink_django_pools()  # It may have added a database.
        environment = InheritedEnvironment()
        environment.capture(SentryTracker())
        worker = ProcessWorker(channel, group, environment, trace=trace)
        # As on a worker thread, jobs start without this thread's context variables.
        if pool_settings:
            Context().run(worker.run_jobs_of_pool, pool_settings)
        else:
            Context().run(worker.run_one_job)


def _needs_services_at_start(group: GroupSettings, *, databases_of_worker: dict[str, str]) -> bool:
    """Return whether to call ``SERVICES`` now, rather than when a job first uses a service.

    In a group of threads, the project may not expect that function to run in further processes. It
    may bind a port, for example. But no job can do without the databases that it adds.
    """
    if get_config().services is None:
        return False
    return group.uses_processes or databases_of_worker != database_addresses()


def _die_with_parent() -> None:
    """Have the kernel kill this process when its parent dies. Exit if it is already dead."""
    parent = os.getppid()
    ctypes.CDLL(None).prctl(_PR_SET_PDEATHSIG, signal.SIGKILL)
    if os.getppid() != parent or parent == 1:
        os._exit(1)
