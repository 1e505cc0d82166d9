"""The events and log lines for an attempt whose process has ended without reporting an outcome.

``watcher`` finds the cause, and calls the matching method of ``ProcessDeath``. What is left of the
process is its evidence: its log, and the dump of its stacks.
"""

import logging
from datetime import datetime
from typing import Final

from backwave_django.core.driver import events as e
from backwave_django.core.lifecycle.crashes import next_state_after_crash
from backwave_django.core.lifecycle.retries import plan_retry
from backwave_django.logs import SafeLogger
from backwave_django.pumps.attempts.assignment import Assignment
from backwave_django.pumps.own_process.evidence import RelayedEvidence
from backwave_django.pumps.own_process.process import JobProcess
from backwave_django.pumps.reporting.attempt_log import failure_log_fields, job_log_fields
from backwave_django.pumps.reporting.tracebacks import failure_from_crash, truncate_middle
from backwave_django.pumps.retries import is_final_timeout

logger = SafeLogger("backwave.job")

_MAX_LOGGED_TRACEBACK_CHARS: Final = 8_000
#: How ``faulthandler`` begins the stack of an aborted process.
_ABORT_HEADING: Final = "Fatal Python error: Aborted\n\n"


class ProcessDeath:
    """The end of an attempt's process. Each method returns the event for one possible cause.

    ``was_forced`` means that the pump has aborted or killed the process.
    """

    def __init__(
        self,
        assignment: Assignment,
        process: JobProcess,
        evidence: RelayedEvidence,
        *,
        was_forced: bool,
        now: datetime,
    ) -> None:
        evidence.read_log(is_final=True)
        self._assignment = assignment
        self._job = assignment.job
        self._process = process
        self._evidence = evidence
        self._dump = evidence.read_dump()
        if was_forced:  # Python has not crashed, so the log must not say so.
            self._dump = self._dump.removeprefix(_ABORT_HEADING)
        self._now = now
        self._started_at = min(assignment.began_at or now, now)

    def after_commit(self) -> e.AttemptCommitted:
        """Handle the death of an atomic job that has already succeeded.

        Nothing retries its callbacks, and no failure is stored, so this reports an error.
        """
        sample = self._assignment.timeout_sample
        description = self._process.describe_end()
        if reporter := self._assignment.reporter:
            failure = failure_from_crash(f"{description} after the job had committed", self._dump)
            reporter.on_died_after_commit(self._job, failure)
        logger.error(
            "committed job %s (%s), but then %s, so its on_commit callbacks may not have "
            "finished; its stack follows\n%s",
            self._job.job_id,
            self._job.wire_name,
            self._process.describe_end_with_pid(),
            _shorten(sample.frames if sample else self._dump),
            extra=failure_log_fields(self._job, pump=None, is_final=True),
        )
        return e.AttemptCommitted(lease_id=self._job.lease_id)

    def at_hard_limit(self) -> e.AttemptCancelled:
        """Handle a kill by ``timeout_mode="kill"``. The pump logs and records it as a timeout."""
        self._evidence.receive_dump(self._dump, is_at_timeout=True)
        return self._build_cancellation()

    def after_grace_period(self) -> e.AttemptCancelled:
        """Handle the kill of a job that was asked to stop, and did not."""
        self._evidence.receive_dump(self._dump, is_at_timeout=False)
        self._warn(
            "job %s (%s) did not stop, and its process was killed (pid %d); its stack follows\n%s",
            self._process.pid,
            _shorten(self._dump),
        )
        return self._build_cancellation()

    def with_fork_server(self) -> e.AttemptLost:
        """Handle the death of the process's parent, the fork server. The job is not blamed."""
        self._warn("lost the process of job %s (%s), with pid %d", self._process.pid)
        return e.AttemptLost(lease_id=self._job.lease_id, started_at=self._started_at)

    def by_signal_of_operator(self) -> e.AttemptCancelled:
        """Handle the SIGKILL that a cancellation has asked for, as Celery's ``revoke`` can."""
        return self._build_cancellation()

    def by_crash(self) -> e.AttemptCrashed:
        """Handle an exit that Backwave has not caused."""
        job = self._job
        due_at = plan_retry(job, started_at=self._started_at, failed_at=self._now).due_at(self._now)
        is_final = not (job.followers or next_state_after_crash(job, due_at=due_at).due_at)
        logger.log(
            logging.ERROR if is_final else logging.WARNING,
            "job %s (%s) killed its process: %s",
            job.job_id,
            job.wire_name,
            self._process.describe_end_with_pid(),
            extra=failure_log_fields(job, pump=None, is_final=is_final),
        )
        failure = failure_from_crash(self._process.describe_end(), self._dump)
        return e.AttemptCrashed(lease_id=job.lease_id, started_at=self._started_at, failure=failure)

    def _build_cancellation(self) -> e.AttemptCancelled:
        return e.AttemptCancelled(
            lease_id=self._job.lease_id, started_at=self._started_at, finished_at=self._now
        )

    def _warn(self, message: str, *values: object) -> None:
        job = self._job
        fields = job_log_fields(job, pump=None)
        if self._assignment.signals.timed_out:
            is_final = is_final_timeout(job, started_at=self._started_at, now=self._now)
            fields = failure_log_fields(job, pump=None, is_final=is_final)
        logger.warning(message, job.job_id, job.wire_name, *values, extra=fields)


def _shorten(stack: str) -> str:
    return truncate_middle(stack, maximum=_MAX_LOGGED_TRACEBACK_CHARS)
