"""The process that forks a child for each attempt that has one to itself.

It has set up Django, has opened nothing, and has one thread: a fork copies no other thread, and the
locks that those hold would never open again. Only OpenTelemetry's threads are allowed. The template
alone ends and reaps its children, so that no signal meets another process. When its pump is
gone, so are all of them.
"""

from __future__ import annotations

import ctypes
import faulthandler
import logging
import os
import resource
import selectors
import signal
import socket
import sys
import threading
from contextlib import suppress
from datetime import datetime, timedelta
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final, NoReturn
from uuid import UUID

from django.db import connections

from backwave_django import telemetry
from backwave_django.core.commands import CancelReason
from backwave_django.jobs.registry import registry
from backwave_django.logs import SafeLogger
from backwave_django.pumps import error_reports
from backwave_django.pumps.attempts import Assignment
from backwave_django.pumps.clock import SystemClock
from backwave_django.pumps.joblog import keep_log_lines
from backwave_django.pumps.messages import Line, event_fields, read_job
from backwave_django.pumps.nodes import load_middleware, make_attempts
from backwave_django.pumps.own_process import ABORT
from backwave_django.pumps.progress import ProgressBoard
from backwave_django.pumps.sessions.connections import AttemptConnections

if TYPE_CHECKING:
    from collections.abc import Callable

    from backwave_django.conf import Config
    from backwave_django.pumps.plans import NodePlan

_LISTEN_SECONDS: Final = 0.2
_FILES: Final = 3
#: The prefix of OpenTelemetry's thread names. Its SDK supports forks, and restarts these threads.
_MADE_FOR_FORKS: Final = "Otel"
_PR_SET_PDEATHSIG: Final = 1


def serve(descriptor: int, *, plan: NodePlan, config: Config) -> None:
    """Fork children for the pumps of ``plan`` until their process is gone."""
    keep_log_lines()
    middleware = load_middleware(config.middleware)
    for alias in connections:
        connections[alias]  # imports its driver, which each child would have to do otherwise
    groups = {group.name: group for group in plan.groups}

    def run(line: Line, said: dict[str, Any], *since: dict[str, Any]) -> None:
        clock, progress = SystemClock(), ProgressBoard()
        clock.adopt(
            datetime.fromisoformat(said["now"]), sent_at=said["mark"], received_at=said["mark"]
        )
        assignment = Assignment(
            read_job(said["job"]),
            pump_id=UUID(said["pump_id"]),
            tell=lambda saved: line.tell(setbacks=saved.setbacks),
        )
        attempts = make_attempts(
            groups[said["group"]],
            config=config,
            clock=clock,
            progress=progress,
            connections=AttemptConnections(None),
            middleware=middleware,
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

    _Template(socket.socket(fileno=descriptor), run).serve()


class _Template:
    """Forks on request, and ends children when it is told to."""

    def __init__(self, requests: socket.socket, run: Callable[..., object]) -> None:
        self._requests = requests
        self._run = run
        self._children: dict[int, socket.socket] = {}
        self._selector = selectors.DefaultSelector()
        self._wake, self._woken = socket.socketpair()

    def serve(self) -> None:
        # A supervisor may signal every process of a service; the pump decides what ends here. Not
        # SIG_IGN, which the programs that job functions start would inherit.
        for signum in (signal.SIGTERM, signal.SIGINT, signal.SIGCHLD):
            signal.signal(signum, lambda *_: None)
        self._wake.settimeout(0)
        signal.set_wakeup_fd(self._wake.fileno())
        self._selector.register(self._requests, selectors.EVENT_READ, self._requested)
        self._selector.register(self._woken, selectors.EVENT_READ, self._reap)
        while self._requests.fileno() >= 0:
            for key, _ in self._selector.select():
                key.data()

    def _requested(self) -> None:
        """Fork a child that gets the files which came with the request."""
        message, files, _, _ = socket.recv_fds(self._requests, 1, _FILES)
        if not message:
            for pid in self._children:
                _kill(pid)
            self._selector.unregister(self._requests)
            self._requests.close()
            return
        talk, life = (socket.socket(fileno=each) for each in files[:2])
        with talk, os.fdopen(files[2], "wb") as trace:
            names = [each.name for each in threading.enumerate()[1:]]
            others = [name for name in names if not name.startswith(_MADE_FOR_FORKS)]
            if others:
                Line(life).tell(
                    refused="jobs cannot have a process of their own, because the project starts "
                    f"threads when it is imported: {', '.join(others)}"
                )
                life.close()
                return
            # Said before it is true: if this process dies now, the job function may have begun.
            Line(life).tell(began=True)
            try:
                pid = os.fork()
            except OSError:
                life.close()
                return
            if not pid:
                life.close()
                self._begin_child(talk, trace=trace.fileno())
        self._children[pid] = life
        self._selector.register(life, selectors.EVENT_READ, lambda: self._obey(pid))

    def _begin_child(self, talk: socket.socket, *, trace: int) -> NoReturn:
        """Run one attempt, and end."""
        try:
            os.setsid()
            signal.set_wakeup_fd(-1)
            signal.signal(signal.SIGCHLD, signal.SIG_DFL)
            _die_with_parent()
            self._selector.close()
            for each in (self._requests, self._wake, self._woken, *self._children.values()):
                each.close()
            faulthandler.enable(trace)
            with suppress(OSError):  # when memory runs out, this is what may go first
                Path("/proc/self/oom_score_adj").write_text("1000")
            line = Line(talk)
            talk_ready = selectors.DefaultSelector()
            talk_ready.register(talk, selectors.EVENT_READ)
            found: list[dict[str, Any]] = []
            while not (found or line.closed):
                talk_ready.select()
                found = list(line.heard())
            if found:
                self._run(line, *found)
            logging.shutdown()
            sys.stdout.flush()
            sys.stderr.flush()
            error_reports.flush()
            telemetry.flush()
        except BaseException:
            SafeLogger("backwave.job").exception("the process of a job broke")
            os._exit(1)
        os._exit(0)

    def _obey(self, pid: int) -> None:
        """Do to a child what its pump says; a pump that says nothing more is done with it."""
        life, said = self._children.get(pid), b""
        if life is None:
            return  # it has ended at the same moment, and was reaped first
        with suppress(OSError):
            said = life.recv(1)
        if said == ABORT:
            os.kill(pid, signal.SIGABRT)
        else:
            _kill(pid)
            self._selector.unregister(life)

    def _reap(self) -> None:
        self._woken.recv(4096)
        for pid in tuple(self._children):
            ended, status = os.waitpid(pid, os.WNOHANG)
            if ended:
                life = self._children.pop(pid)
                with suppress(KeyError):
                    self._selector.unregister(life)
                Line(life).tell(ended=os.waitstatus_to_exitcode(status))
                life.close()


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
    job_type = registry.declared(wire_name)
    if job_type is None or job_type.memory_limit is None:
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


def _kill(pid: int) -> None:
    """End a child with all processes of its session. Its pid is its own until it is reaped."""
    os.kill(pid, signal.SIGKILL)
    with suppress(ProcessLookupError):
        os.killpg(pid, signal.SIGKILL)
