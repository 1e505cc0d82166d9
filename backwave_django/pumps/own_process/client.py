"""The pump's side of attempts that run in their own process.

A worker gets a process from ``launcher``, sends it the job, and follows it with a ``watcher``. See
``forkserver`` and ``child`` for the other side.
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import ExitStack, closing
from tempfile import TemporaryFile
from typing import Final

from django.core import mail

from backwave_django.core.driver import events as e
from backwave_django.core.lifecycle.outcomes import Failure, UnroutableReason
from backwave_django.jobs.declare.registry import registry
from backwave_django.logs import SafeLogger
from backwave_django.pumps.attempts.assignment import Assignment
from backwave_django.pumps.clock import Clock
from backwave_django.pumps.limitations import SUPPORTS_OWN_PROCESS
from backwave_django.pumps.own_process.evidence import JOURNAL_OFFSET, RelayedEvidence
from backwave_django.pumps.own_process.launcher import ProcessLauncher
from backwave_django.pumps.own_process.watcher import AttemptWatcher
from backwave_django.pumps.reporting.progress import ProgressBuffer
from backwave_django.store.backends.postgresql.endpoints import verified_session_poolers
from backwave_django.telemetry import opentelemetry

logger = SafeLogger("backwave.job")

_NO_PROCESS_FAILURE: Final = Failure(
    "backwave_django.core.errors.ConfigurationError",
    "the job needs its own process, and none could be started: see the pump's log",
)


def create_own_process_runner(*, started_by_runpumps: bool) -> OwnProcessRunner | None:
    """Return the runner for jobs that need their own process, or ``None`` if it cannot work.

    ``started_by_runpumps`` means that this process was started by ``runpumps``.
    """
    # A new process would lack the test database, and would send real mail.
    is_test = not started_by_runpumps and hasattr(mail, "outbox")
    if SUPPORTS_OWN_PROCESS and not is_test:
        return OwnProcessRunner(started_by_runpumps=started_by_runpumps)
    if names := sorted(registry.own_process_job_names()):
        where = "in a test" if is_test else "on Windows"
        logger.warning("%s, these jobs do not get their own process: %s", where, ", ".join(names))
    return None


class OwnProcessRunner:
    """Runs each attempt in a new process. All workers of the calling process share it."""

    def __init__(self, *, started_by_runpumps: bool) -> None:
        self._launcher = ProcessLauncher(started_by_runpumps=started_by_runpumps)

    def run(
        self, assignment: Assignment, *, clock: Clock, progress: ProgressBuffer
    ) -> e.AttemptEnded | None:
        """Run an attempt in a new process.

        Returns how it ended, or ``None`` if it must run in this process instead.
        """
        job = assignment.job
        signals = assignment.signals
        job_type = registry.declared(job.wire_name)
        is_declared = job_type is not None and job_type.own_process
        with ExitStack() as starting:
            # A job whose type asks for a process, or that has crashed before, always gets one. Any
            # other job gets one only if there is enough memory.
            if not (is_declared or job.crashed or self._launcher.reserve_memory(starting)):
                message = "job %s (%s) runs in the worker's process: there is no memory for another"
                logger.warning(message, job.job_id, job.wire_name)
                return None
            event = self._try_run_in_child(
                assignment, clock=clock, progress=progress, on_ready=starting.close
            )
        if event or signals.stopping or signals.cancel_reason:
            return event
        # No process could be started. Only a job whose type asks for one cannot run here instead.
        if not is_declared:
            return None
        return e.AttemptUnroutable(
            lease_id=job.lease_id,
            started_at=clock.now(),
            reason=UnroutableReason.UNKNOWN_TYPE,
            failure=_NO_PROCESS_FAILURE,
        )

    def _try_run_in_child(
        self,
        assignment: Assignment,
        *,
        clock: Clock,
        progress: ProgressBuffer,
        on_ready: Callable[[], object],
    ) -> e.AttemptEnded | None:
        config = assignment.config
        assert config is not None, "a pump has claimed the job"
        with ExitStack() as stack:
            try:
                trace = stack.enter_context(TemporaryFile())
                evidence = RelayedEvidence(
                    assignment, clock=clock, progress=progress, trace=trace.fileno()
                )
                stack.enter_context(closing(evidence))
                process = self._launcher.launch(stack, trace=trace)
                if process is None or not process.wait_until_ready(assignment.signals):
                    return None
            except OSError as error:
                logger.warning("could not start a process for a job: %s", error)
                return None
            on_ready()
            watcher = AttemptWatcher(
                assignment,
                process,
                progress=progress,
                evidence=evidence,
                timeout=config.resolve_timeout(assignment.job),
            )
            assert assignment.start_timeout is not None, "it wanted a process"
            assignment.start_timeout()
            if not process.channel.send(
                job=assignment.job._asdict(),
                handed_over=assignment.reporter and assignment.reporter.hand_over(),
                group=config.name,
                span=opentelemetry.current_traceparent() if opentelemetry.get_tracer() else None,
                pump_id=assignment.pump_id,
                needs_permit=assignment.permit is not None,
                session_poolers=list(verified_session_poolers),
                journal_offset=JOURNAL_OFFSET,
                now=clock.now(),
                mark=clock.monotonic(),
            ):
                logger.warning("could not send a job to its process")
                return None
            watcher.relay_until_exit()
            return watcher.build_end_event(clock=clock)

    def close(self) -> None:
        """End the helper process that forks the jobs' processes, and kill those processes."""
        self._launcher.close()
