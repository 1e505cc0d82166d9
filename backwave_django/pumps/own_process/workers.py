"""What the main thread of a job's process does: run the attempts that the pump sends.

A new process runs one job and exits. A process of a pump's pool runs one job after another. While a
job runs, the ``Relay``'s thread exchanges messages with the pump. ``trace`` is the descriptor of
the file through which the job's log reaches the pump.
"""

import gc
import os
import signal
import sys
from collections.abc import Sequence
from contextlib import suppress
from contextvars import copy_context
from datetime import datetime
from functools import partial
from itertools import dropwhile
from typing import Any, Final
from uuid import UUID

from msgspec.structs import replace

from backwave_django import telemetry
from backwave_django.conf import GroupSettings, get_config
from backwave_django.jobs.runtime import services
from backwave_django.logs import SafeLogger
from backwave_django.pumps.attempts.environment import InheritedEnvironment
from backwave_django.pumps.attempts.execution import Middleware
from backwave_django.pumps.attempts.runner import AttemptRunner
from backwave_django.pumps.attempts.setup import build_attempt_runner, load_middleware
from backwave_django.pumps.clock import SystemClock
from backwave_django.pumps.identity import get_process_identity, memory_bytes
from backwave_django.pumps.integrations.sentry import SentryTracker
from backwave_django.pumps.joblog import ProcessLog
from backwave_django.pumps.own_process.memory_limit import lift_memory_limit_on_error, limit_memory
from backwave_django.pumps.own_process.process import database_addresses
from backwave_django.pumps.own_process.protocol import Channel, decode_leased_job
from backwave_django.pumps.own_process.relay import AttemptLink, Relay
from backwave_django.pumps.own_process.reloading import ImportTracker, reload_changed_files
from backwave_django.pumps.plans import pump_info
from backwave_django.pumps.reporting.attempt_log import AttemptEnd, AttemptLogger
from backwave_django.pumps.reporting.progress import ProgressBuffer
from backwave_django.pumps.sessions.connections import AttemptConnections, close_connections
from backwave_django.pumps.sessions.other_threads import guard_connections_of_other_threads
from backwave_django.pumps.sessions.pool import SessionPools
from backwave_django.store.backends.postgresql.endpoints import verified_session_poolers
from backwave_django.store.hints import Hint, hub
from backwave_django.telemetry import opentelemetry

logger = SafeLogger("backwave.job")

#: How often an idle process looks for connections to close.
_IDLE_CHECK_SECONDS: Final = 1.0
#: A pool's process restores these after each job. Otherwise a deploy's signal or a broken pipe
#: could kill the next job, or its programs could lose their exit codes. Restoring all signals would
#: also remove the handlers of ``faulthandler``, and of libraries that a job has imported.
_RESTORED_SIGNALS: Final = (signal.SIGTERM, signal.SIGINT, signal.SIGPIPE, signal.SIGCHLD)


class ProcessWorker:
    """Runs attempts on the main thread. Call one of the two ``run`` methods, once."""

    def __init__(
        self,
        channel: Channel,
        group: GroupSettings,
        environment: InheritedEnvironment,
        *,
        trace: int,
    ) -> None:
        self._channel = channel
        self._group = group
        self._environment = environment
        self._trace = trace
        self._clock = SystemClock()
        self._progress = ProgressBuffer()
        self._relay = Relay()
        self._imports: ImportTracker | None = None
        #: A fork sends no hints, as it may have inherited the channel's lock while it was held.
        self._pid = os.getpid()

    def run_one_job(self) -> None:
        """Run the only job of a new process."""
        hub.subscribe(self._forward_hint)
        attempts = self._set_up(
            SessionPools("new_session"), outer_middleware=[lift_memory_limit_on_error]
        )
        self._announce_readiness()
        while not (messages := _drop_until_job(self._channel.wait_for_messages())):
            if self._channel.closed:
                return
        limit_memory(decode_leased_job(messages[0]["job"]).wire_name)
        self._run_job(attempts, *messages)

    def run_jobs_of_pool(self, settings: dict[str, Any]) -> None:
        """Run one job after another until the pump closes the channel, and then clean up."""
        hub.subscribe(self._forward_hint)
        sessions = SessionPools(self._group.connections)
        pump = pump_info(self._group, get_process_identity(), now=self._clock.now())
        attempt_logger = _PooledAttemptLogger(replace(pump, id=UUID(settings["pump_id"])))
        attempts = self._set_up(sessions, attempt_logger=attempt_logger)
        run_job = partial(self._run_job, attempts, max_memory=settings["max_memory"])
        self._imports = ImportTracker()
        handlers = {number: signal.getsignal(number) for number in _RESTORED_SIGNALS}
        gc.freeze()  # Otherwise, collections would scan the imported project again and again.
        self._announce_readiness()
        while not self._channel.closed:
            messages = _drop_until_job(self._channel.wait_for_messages(seconds=_IDLE_CHECK_SECONDS))
            # The pump must know that the job has begun before any of its code runs.
            if messages and self._channel.send(began=True):
                ProcessLog.exclude_running_threads()
                copy_context().run(run_job, *messages)
                for number, handler in handlers.items():
                    signal.signal(number, handler or signal.SIG_DFL)
            sessions.close_idle()
            attempt_logger.log_suppressed_count()
        services.close_registry()
        sessions.close()

    def _announce_readiness(self) -> None:
        self._channel.send(
            joined=True, databases=database_addresses(), telemetry=telemetry.list_active_libraries()
        )

    def _forward_hint(self, hint: Hint) -> None:
        """Wake the pumps of the worker's process, as a job on one of its threads would."""
        if os.getpid() == self._pid:
            self._channel.try_send(hint=hint)  # Nobody reads between jobs, so it must not block.

    def _set_up(
        self,
        sessions: SessionPools,
        *,
        outer_middleware: Sequence[Middleware] = (),
        attempt_logger: AttemptLogger | None = None,
    ) -> AttemptRunner:
        """Prepare this thread for attempts, and return their runner."""
        config = get_config()
        group = self._group
        attempts = build_attempt_runner(
            group,
            config=config,
            clock=self._clock,
            progress=self._progress,
            connections=AttemptConnections(
                sessions, slots=group.pool_size * group.pumps if group.uses_processes else 1
            ),
            environment=self._environment,
            error_tracker=SentryTracker(),
            middleware=(*outer_middleware, *load_middleware(config.middleware)),
            attempt_logger=attempt_logger,
        )
        close_connections()  # The attempt would inherit them, and nothing could cancel their SQL.
        attempts.prepare_worker_thread()
        guard_connections_of_other_threads()
        return attempts

    def _run_job(
        self,
        attempts: AttemptRunner,
        request: dict[str, Any],
        *later_messages: dict[str, Any],
        max_memory: int | None = None,
    ) -> None:
        """Run the attempt that ``request`` describes, and tell the pump how it has ended.

        ``later_messages`` have arrived together with the request, and may already cancel the job.
        """
        # "mark" is when the pump read "now", by the monotonic clock that both processes share.
        self._clock.set_to_database_time(
            datetime.fromisoformat(request["now"]),
            sent_at=request["mark"],
            received_at=request["mark"],
        )
        verified_session_poolers.update(request["session_poolers"])
        reload_changed_files(request["reloaded_files"])
        opentelemetry.attach_parent_span(request["span"])
        link = AttemptLink(
            self._channel, request, trace=self._trace, progress=self._progress, clock=self._clock
        )
        link.apply(*later_messages)
        with self._relay.serving(link):
            event = attempts.run(link.assignment)
            signal.alarm(0)  # An alarm that the job has left would hit the next one.
            flush_output()
            ProcessLog.current = None
            # The worker cannot see which modules the job has imported here, so send it their files.
            if self._imports and (files := self._imports.list_new_files()):
                self._channel.send(imported=files)
            link.end(event, is_last=_has_outgrown(max_memory))


class _PooledAttemptLogger(AttemptLogger):
    """Logs only starts and failures. The pump logs the rest, under one limit for its whole pool."""

    def on_attempt_ended(self, end: AttemptEnd) -> None:
        """Leave the line to the pump."""


def _drop_until_job(messages: list[dict[str, Any]]) -> list[dict[str, Any]]:
    """Return the messages from the first job on. Earlier ones were meant for the previous job."""
    return list(dropwhile(lambda message: "job" not in message, messages))


def _has_outgrown(max_memory: int | None) -> bool:
    if max_memory is None or (size := memory_bytes()) <= max_memory:
        return False
    logger.warning("a process of the pool has grown to %d MB, replacing it", size // 2**20)
    return True


def flush_output() -> None:
    """Flush stdout and stderr. Raises nothing, although a job may have closed or replaced them."""
    for stream in (sys.stdout, sys.stderr):
        with suppress(Exception):
            stream.flush()
