"""``Harness(run_twice=True)``: a worker dies just before it records each job's first success.

The job is released instead of being left to its lease, so that no virtual time has to pass. As
after a real death, it is claimed again under its limits, and has not used up an attempt.
"""

from collections.abc import Callable, Iterable
from contextlib import suppress
from typing import Final
from uuid import UUID

from backwave_django.core.driver import events as e
from backwave_django.core.lifecycle.job import LeasedJob
from backwave_django.core.lifecycle.workflows import CELERY_BEAT_JOB_TYPE
from backwave_django.jobs.declare.registry import MAIL_TYPE
from backwave_django.pumps.attempts.assignment import Assignment
from backwave_django.pumps.attempts.atomic import AtomicRunner
from backwave_django.testing.outbox import collect_queued_mail, remove_from_outbox

#: Backwave's own jobs that send something. A project cannot make them idempotent.
_SPARED_TYPES: Final = frozenset({MAIL_TYPE, CELERY_BEAT_JOB_TYPE})
_SECOND_RUN_NOTE: Final = (
    "This job had already succeeded, and run_twice ran it again, as if its worker had died. "
    "Make it idempotent, for example with ctx.remember() or atomic=True."
)


class WorkerDeaths:
    """Decides which successes are lost."""

    def __init__(self) -> None:
        self.is_enabled = False
        self._victims: set[UUID] = set()

    def lose_first_success[End: e.AttemptEnded](
        self, job: LeasedJob, ended: End
    ) -> End | e.AttemptReleased:
        """Return a release in place of a job's first success, and any other end as it is."""
        is_spared = not self.is_enabled or job.at_most_once or job.wire_name in _SPARED_TYPES
        job_ids = {each.job_id for each in job.jobs}
        release = _replace_success(job, ended)
        if is_spared or job_ids <= self._victims or release is None:
            return ended
        self._victims |= job_ids
        return release

    def annotate_errors(self, job: LeasedJob, errors: Iterable[BaseException]) -> None:
        """Add a note to an attempt's errors if the job's first success was lost."""
        if job.job_id in self._victims:
            for error in errors:
                with suppress(AttributeError):  # It may be a frozen dataclass.
                    error.add_note(_SECOND_RUN_NOTE)


class DyingAtomicRunner(AtomicRunner, frozen=True, kw_only=True):
    """Loses an atomic job's success before the commit, so that its writes are rolled back."""

    deaths: WorkerDeaths

    def run(
        self,
        assignment: Assignment,
        body: Callable[[], e.ReportableAttemptEnd],
        *,
        failed: Callable[[BaseException], e.ReportableAttemptEnd],
    ) -> e.AttemptEnded:
        """See ``AtomicRunner.run``."""

        def run_and_die() -> e.ReportableAttemptEnd:
            with collect_queued_mail() as queued:
                ended = body()
            reported = self.deaths.lose_first_success(assignment.job, ended)
            if reported is not ended:
                remove_from_outbox(queued)
            return reported

        attempt = run_and_die if self.deaths.is_enabled else body
        return AtomicRunner.run(self, assignment, attempt, failed=failed)


def _replace_success(job: LeasedJob, ended: e.AttemptEnded) -> e.AttemptReleased | None:
    """Return a release for an attempt that has succeeded, or has reported any item as done."""
    if not isinstance(ended, e.EVENTS_WITH_ITEMS):
        return None
    has_done_items = ended.items is not None and ended.items.has_progressed
    if not (has_done_items or isinstance(ended, e.AttemptSucceeded)):
        return None
    return e.AttemptReleased(
        lease_id=job.lease_id, started_at=ended.started_at, ran=True, log=ended.log
    )
