"""The process that one attempt has to itself, from the inside."""

from __future__ import annotations

import ctypes
import faulthandler
import logging
import os
import resource
import selectors
import signal
import sys
import threading
from contextlib import suppress
from datetime import datetime, timedelta
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final, NoReturn
from uuid import UUID

from django.core import checks
from django.db import connections

from backwave_django import telemetry
from backwave_django.conf import get_config
from backwave_django.core.commands import CancelReason
from backwave_django.jobs.registry import registry
from backwave_django.logs import SafeLogger
from backwave_django.pumps import error_reports
from backwave_django.pumps.attempts import Assignment
from backwave_django.pumps.clock import SystemClock
from backwave_django.pumps.forks import default_sigterm_in_forks
from backwave_django.pumps.joblog import keep_log_lines
from backwave_django.pumps.messages import Line, event_fields, read_job
from backwave_django.pumps.nodes import import_urls, load_middleware, make_attempts
from backwave_django.pumps.own_process import IS_LINUX, database_addresses
from backwave_django.pumps.progress import ProgressBoard
from backwave_django.pumps.sessions.connections import AttemptConnections

if TYPE_CHECKING:
    import socket

_LISTEN_SECONDS: Final = 0.2
_PR_SET_PDEATHSIG: Final = 1


def load_project() -> None:
    """Import what the process of a pump has imported, so that the same receivers are connected."""
    # A supervisor may signal every process of a service; the pump decides what ends here. Not
    # SIG_IGN, which the programs that job functions start would inherit.
    for signum in (signal.SIGTERM, signal.SIGINT):
        signal.signal(signum, lambda *_: None)
    keep_log_lines()
    import_urls()
    with suppress(Exception):  # The pump has reported their results, or was told to skip them.
        checks.run_checks()
    load_middleware(get_config().middleware)
    for alias in connections:
        connections[alias]  # imports its driver, which each child would have to do otherwise


def run_and_exit(talk: socket.socket, *, trace: int) -> NoReturn:
    """Ask the pump at ``talk`` for a job, run one attempt, and end. A crash writes to ``trace``."""
    try:
        if IS_LINUX:
            _die_with_parent()
            with suppress(OSError):  # when memory runs out, this is what may go first
                Path("/proc/self/oom_score_adj").write_text("1000")
        talk.set_inheritable(False)
        faulthandler.enable(trace)
        line = Line(talk)
        line.tell(ready=os.getpid(), databases=database_addresses())
        if found := _first_messages(line):
            with default_sigterm_in_forks():
                _run(line, *found)
        logging.shutdown()
        sys.stdout.flush()
        sys.stderr.flush()
        error_reports.flush()
        telemetry.flush()
    except BaseException:
        SafeLogger("backwave.job").exception("the process of a job broke")
        os._exit(1)
    os._exit(0)


def _first_messages(line: Line) -> list[dict[str, Any]]:
    found: list[dict[str, Any]] = []
    with selectors.DefaultSelector() as selector:
        selector.register(line, selectors.EVENT_READ)
        while not (found or line.closed):
            selector.select()
            found = list(line.heard())
    return found


def _run(line: Line, said: dict[str, Any], *since: dict[str, Any]) -> None:
    config = get_config()
    clock, progress = SystemClock(), ProgressBoard()
    clock.adopt(datetime.fromisoformat(said["now"]), sent_at=said["mark"], received_at=said["mark"])
    assignment: Assignment = Assignment(
        read_job(said["job"]),
        pump_id=UUID(said["pump_id"]),
        tell=lambda _progress: line.tell(setbacks=assignment.job.setbacks),
    )
    attempts = make_attempts(
        config.group(said["group"]),
        config=config,
        clock=clock,
        progress=progress,
        connections=AttemptConnections(None),
        middleware=load_middleware(config.middleware),
    )
    with _Listening(line, assignment, progress) as listening:
        listening.obey(*since)
        attempts.warm()
        telemetry.follow(said.get("span"))
        _limit_memory(assignment.job.wire_name)
        event = attempts.run(assignment)
    if note := progress.last(assignment.job.lease_id):
        line.tell(progress=(note.done, note.total, note.message))
    line.tell(event=event_fields(event))


class _Listening:
    """Tells an attempt what its pump says, and the pump how far the attempt is, from a thread."""

    def __init__(self, line: Line, assignment: Assignment, progress: ProgressBoard) -> None:
        self._line = line
        self._assignment = assignment
        self._signals = assignment.signals
        self._progress = progress
        self._over = threading.Event()
        self._thread = threading.Thread(target=self._listen, name="backwave-line", daemon=True)

    def __enter__(self) -> _Listening:
        self._thread.start()
        return self

    def __exit__(self, *_: object) -> None:
        self._over.set()
        self._thread.join()

    def obey(self, *messages: dict[str, Any]) -> None:
        """Pass on to the job function what its pump says."""
        for message in messages:
            if "lease" in message:
                until, self._assignment.void = message["lease"]
                self._assignment.renewed_until = until and datetime.fromisoformat(until)
            if "stop" in message:
                self._signals.stop(timedelta(seconds=message["stop"]))
            if "cancel" in message:
                self._signals.cancel(CancelReason(message["cancel"]))

    def _listen(self) -> None:
        while not self._over.wait(_LISTEN_SECONDS):
            self.obey(*self._line.heard())
            for note in self._progress.take():
                self._line.tell(progress=(note.done, note.total, note.message))
            for _lease_id, log in self._progress.take_logs():
                self._line.tell(log=log)


def _limit_memory(wire_name: str) -> None:
    """Let this process take no more memory than the job type says, on top of what it has.

    That is its data, and not its address space: a single thread adds 70 MB to that.
    """
    job_type = registry.find(wire_name)
    if job_type is None or job_type.memory_limit is None or not IS_LINUX:
        return
    status = Path("/proc/self/status").read_text()
    kilobytes = int(status.partition("VmData:")[2].split()[0])
    _, most = resource.getrlimit(resource.RLIMIT_DATA)
    limit = kilobytes * 1024 + job_type.memory_limit
    resource.setrlimit(resource.RLIMIT_DATA, (limit if most < 0 else min(limit, most), most))


def _die_with_parent() -> None:
    """Have the kernel end this process when its parent dies; it may have died already."""
    parent = os.getppid()
    ctypes.CDLL(None).prctl(_PR_SET_PDEATHSIG, signal.SIGKILL)
    if os.getppid() != parent or parent == 1:
        os._exit(1)
