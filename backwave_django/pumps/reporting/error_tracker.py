"""The hook through which an error tracker, such as Sentry, reports attempts.

The attempt runner asks the ``ErrorTracker`` for one ``AttemptReporter`` per attempt. An attempt in
a process of its own has two: one there, and one in the pump's process, which outlives a crash.
"""

from collections.abc import Callable
from contextlib import AbstractContextManager
from datetime import datetime
from typing import Protocol

from backwave_django.core.lifecycle.job import LeasedJob
from backwave_django.core.lifecycle.outcomes import Failure
from backwave_django.pumps.reporting.attempt_log import AttemptEnd


class AttemptReporter(Protocol):
    """Reports one attempt. No method raises."""

    def on_attempt_failed(self, job: LeasedJob, error: BaseException, *, is_final: bool) -> None:
        """Report the exception that fails the attempt, before anything has logged it."""

    def on_died_after_commit(self, job: LeasedJob, failure: Failure) -> None:
        """Report that the process of an atomic job has died, although the job has succeeded."""

    def on_attempt_ended(self, end: AttemptEnd) -> None:
        """Report the end of the attempt, before any observer learns of it."""

    def hand_over(self) -> str:
        """Return what the reporter in the job's own process needs in order to continue this one."""


class ErrorTracker(Protocol):
    """A service that wraps each attempt in a scope of its own.

    Attempts are wrapped only once the project has imported ``library``, and cost nothing before.
    """

    library: str

    def report_attempt(
        self,
        job: LeasedJob,
        *,
        now: datetime,
        handed_over: str | None,
    ) -> AbstractContextManager[AttemptReporter | None]:
        """Return the scope of an attempt, which yields its reporter, if it is to have one.

        In a job's own process, ``handed_over`` comes from the reporter in the pump.
        """

    def capture_process_scope(self) -> Callable[[], object] | None:
        """Return a function that gives a new context what the project has set up on this thread."""
