"""A job's process, which runs one attempt, or one after another if it belongs to a pool.

The messages to and from the pump are dicts; see ``protocol``. The pump's side is in ``client``.
"""

from __future__ import annotations

import ctypes
import faulthandler
import logging
import os
import signal
import socket
import sys
from contextlib import suppress
from contextvars import Context, copy_context
from datetime import datetime
from functools import partial
from itertools import dropwhile
from pathlib import Path
from typing import Any, Final, NoReturn
from uuid import UUID

from django.core import checks
from django.db import connections
from msgspec.structs import replace

from backwave_django import telemetry
from backwave_django.conf import GroupSettings, get_config
from backwave_django.jobs.declare.registry import registry
from backwave_django.jobs.runtime import services
from backwave_django.logs import SafeLogger
from backwave_django.pumps.attempts.environment import InheritedEnvironment
from backwave_django.pumps.attempts.setup import (
    build_attempt_runner,
    import_urlconf,
    load_middleware,
)
from backwave_django.pumps.clock import SystemClock
from backwave_django.pumps.forks import default_sigterm_in_forks
from backwave_django.pumps.identity import get_process_identity, memory_bytes
from backwave_django.pumps.integrations.sentry import SentryTracker
from backwave_django.pumps.joblog import ProcessLog, install_job_log_capture
from backwave_django.pumps.limitations import IS_LINUX
from backwave_django.pumps.own_process.memory_limit import lift_memory_limit_on_error, limit_memory
from backwave_django.pumps.own_process.process import database_addresses
from backwave_django.pumps.own_process.protocol import Channel
from backwave_django.pumps.own_process.relay import AttemptLink, Relay
from backwave_django.pumps.plans import pump_info
from backwave_django.pumps.reporting.attempt_log import AttemptEnd, AttemptLogger
from backwave_django.pumps.reporting.progress import ProgressBuffer
from backwave_django.pumps.sessions.connections import (
    AttemptConnections,
    close_connections,
    set_default_network_timeouts,
    shrink_django_pools,
)
from backwave_django.pumps.sessions.other_threads import guard_connections_of_other_threads
from backwave_django.pumps.sessions.pool import SessionPools
from backwave_django.pumps.sessions.threads import close_connections_on_thread_exit
from backwave_django.store.backends.postgresql.endpoints import verified_session_poolers
from backwave_django.store.hints import Hint, hub
from backwave_django.telemetry import opentelemetry

logger = SafeLogger("backwave.job")

#: How often an idle process looks for connections to close.
_IDLE_CHECK_SECONDS: Final = 1.0
_PR_SET_PDEATHSIG: Final = 1


def load_project() -> None:
    """Import the same modules as a pump's process, so that the same receivers are connected."""
    # A supervisor may signal every process of a service; the pump decides what ends here. Not
    # SIG_IGN, which the programs that job functions start would inherit.
    for signum in (signal.SIGTERM, signal.SIGINT):
        signal.signal(signum, lambda *_: None)
    install_job_log_capture()
    import_urlconf()
    with suppress(Exception):  # The pump has reported their results, or was set to skip them.
        checks.run_checks()
    load_middleware(get_config().middleware)
    if registry.source is not None:
        registry.source.run_worker_init()
    for alias in connections:
        connections[alias]  # imports its driver, which each child would have to do otherwise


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
        channel.send(ready=os.getpid(), databases=database_addresses(), can_be_reused=True)
        messages: list[dict[str, Any]] = []
        while not (messages or channel.closed):
            messages = channel.wait_for_messages()
        if messages:
            _serve_pump(channel, messages, trace=trace)
        logging.shutdown()
        _flush_output()
        telemetry.flush()
    except BaseException:
        logger.exception("a job's process failed unexpectedly")
        os._exit(1)
    os._exit(0)


def _serve_pump(channel: Channel, messages: list[dict[str, Any]], *, trace: int) -> None:
    """Run the job that the pump's first message has, or all jobs if it says to join a pool."""
    pool = messages[0].get("join_pool")
    if pool:
        close_connections()
        set_default_network_timeouts()
        shrink_django_pools()
        close_connections_on_thread_exit()
    with default_sigterm_in_forks(), registry.worker_lifecycle(is_main=False):
        environment = InheritedEnvironment()
        environment.capture(SentryTracker())
        group = get_config().group((pool or messages[0])["group"])
        # As on a worker thread, jobs start without this thread's context variables.
        context = Context()
        worker = context.run(_ProcessWorker, channel, group, environment, pool=pool, trace=trace)
        if pool:
            context.run(worker.run_jobs_until_dismissed)
        else:
            context.run(worker.run_job, *messages)


class _PooledAttemptLogger(AttemptLogger):
    """Logs only starts and failures. The pump logs the rest, under one limit for its whole pool."""

    def on_attempt_ended(self, end: AttemptEnd) -> None:
        """Leave the line to the pump."""


class _ProcessWorker:
    """What the main thread of a job's process does. ``pool`` has the settings of its pool."""

    def __init__(
        self,
        channel: Channel,
        group: GroupSettings,
        environment: InheritedEnvironment,
        *,
        pool: dict[str, Any] | None,
        trace: int,
    ) -> None:
        self._channel = channel
        self._pool = pool
        self._trace = trace
        self._clock = SystemClock()
        self._progress = ProgressBuffer()
        self._sessions = SessionPools(group.connections if pool else "new_session")
        middleware = load_middleware(get_config().middleware)
        attempt_logger = None
        if pool:
            pump = pump_info(group, get_process_identity(), now=self._clock.now())
            attempt_logger = _PooledAttemptLogger(replace(pump, id=UUID(pool["pump_id"])))
        self._attempts = build_attempt_runner(
            group,
            config=get_config(),
            clock=self._clock,
            progress=self._progress,
            connections=AttemptConnections(self._sessions),
            environment=environment,
            error_tracker=SentryTracker(),
            middleware=middleware if pool else (lift_memory_limit_on_error, *middleware),
            attempt_logger=attempt_logger,
        )
        self._relay = Relay()
        hub.subscribe(partial(_forward_hint, channel, pid=os.getpid(), is_pooled=bool(pool)))
        if pool and get_config().services is not None:
            services.registry()  # This must not count towards the first job's timeout.
        close_connections()  # The attempt would inherit them, and nothing could cancel their SQL.
        self._attempts.prepare_worker_thread()
        guard_connections_of_other_threads()

    def run_jobs_until_dismissed(self) -> None:
        """Run the jobs of a pool until the pump closes the channel, and then clean up."""
        self._channel.send(joined=True)
        while not self._channel.closed:
            messages = self._channel.wait_for_messages(seconds=_IDLE_CHECK_SECONDS)
            # Whatever precedes a job was meant for the previous one.
            messages = list(dropwhile(lambda message: "job" not in message, messages))
            if messages and self._channel.send(began=True):
                copy_context().run(self.run_job, *messages)
            self._sessions.close_idle()
            self._attempts.attempt_logger.log_suppressed_count()
        services.close_registry()
        self._sessions.close()

    def run_job(self, request: dict[str, Any], *later_messages: dict[str, Any]) -> None:
        """Run the attempt that ``request`` describes, and tell the pump how it has ended."""
        # "mark" is when the pump read "now", by the monotonic clock that both processes share.
        self._clock.set_to_database_time(
            datetime.fromisoformat(request["now"]),
            sent_at=request["mark"],
            received_at=request["mark"],
        )
        verified_session_poolers.update(request.get("session_poolers", ()))
        opentelemetry.attach_parent_span(request.get("span"))
        link = AttemptLink(
            self._channel, request, trace=self._trace, progress=self._progress, clock=self._clock
        )
        link.apply(*later_messages)
        if not self._pool:
            limit_memory(link.assignment.job.wire_name)
        with self._relay.serving(link):
            event = self._attempts.run(link.assignment)
            signal.alarm(0)
            _flush_output()
            ProcessLog.detach()
            link.end(event, is_last=self._must_exit())

    def _must_exit(self) -> bool:
        if not self._pool:
            return True
        if self._pool["max_memory"] and (size := memory_bytes()) > self._pool["max_memory"]:
            logger.warning("a process of the pool has grown to %d MB, replacing it", size // 2**20)
            return True
        return False


def _forward_hint(channel: Channel, hint: Hint, *, pid: int, is_pooled: bool) -> None:
    """Wake the pumps of the worker's process, as a job on one of its threads would."""
    if os.getpid() != pid:
        return  # A fork may have inherited the channel's lock while it was held.
    if is_pooled:
        channel.try_send(hint=hint)  # Between jobs, nobody reads.
    elif hint.settle:  # An older pump knows only this kind.
        channel.send(settle=hint.settle)


def _flush_output() -> None:
    for stream in (sys.stdout, sys.stderr):
        with suppress(Exception):  # A job may have closed or replaced it.
            stream.flush()


def _die_with_parent() -> None:
    """Have the kernel kill this process when its parent dies. Exit if it is already dead."""
    parent = os.getppid()
    ctypes.CDLL(None).prctl(_PR_SET_PDEATHSIG, signal.SIGKILL)
    if os.getppid() != parent or parent == 1:
        os._exit(1)
