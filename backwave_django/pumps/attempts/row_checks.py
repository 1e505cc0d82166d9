"""Cancels the job of a row that no longer wants it, before each attempt.

The check stops once a job has something to finish. Otherwise it would cancel a job that marks its
row and then fails. So the row is looked up once more after an attempt that has not succeeded.
"""

import json
from collections.abc import Iterator
from uuid import UUID

from msgspec.structs import replace

from backwave_django.core.driver import events as e
from backwave_django.core.lifecycle.job import LeasedJob
from backwave_django.core.lifecycle.outcomes import UnroutableReason
from backwave_django.core.schedules.row_runs import CancelReason
from backwave_django.core.strings import dict_or_empty
from backwave_django.jobs.declare.registry import UnrunnableJob, resolve_stored_job
from backwave_django.jobs.tags import (
    BEGUN_TAG,
    CANCEL_REASON_TAG,
    OUTSIDE_WINDOW,
    ROW_RUN_TAG,
    ROW_SCHEDULE_TAG,
)
from backwave_django.pumps.attempts.batches import BatchExecution
from backwave_django.pumps.attempts.execution import JobExecution
from backwave_django.pumps.reporting.tracebacks import failure_from_exception
from backwave_django.store import default_store
from backwave_django.store.ledger import count_cancelled_runs, read_row_run
from backwave_django.store.schedules import row_checks
from backwave_django.store.schedules.row_checks import RowJob, UnknownRowSchedule


def has_row_jobs(call: LeasedJob) -> bool:
    """Return whether any job of a call may be that of a row."""
    return any(ROW_RUN_TAG in job.tags for job in call.jobs)


class RowCheck:
    """The check of the rows of one attempt, which has several in a batch."""

    def __init__(self, execution: JobExecution) -> None:
        self._execution = execution
        self._call = execution.assignment.job
        self._store = default_store()
        #: The jobs that have passed the check because their rows want them.
        self._passed: list[RowJob] = []

    def before_attempt(self) -> e.AttemptEnded | None:
        """Return the attempt's end if any of its jobs must not start, or else ``None``."""
        started_at = self._execution.started_at
        ends = [end for end in map(self._check, self._look_up()) if end is not None]
        if not ends or not self._call.followers:
            return ends[0] if ends else None
        # The other jobs are released, and form a new call.
        return e.AttemptReleased(
            lease_id=self._call.lease_id, started_at=started_at, own_ends=tuple(ends)
        )

    def _look_up(self) -> list[tuple[RowJob, row_checks.Finding | UnknownRowSchedule]]:
        jobs = list(self._iter_checked_jobs())
        try:
            findings = self._find(jobs)
        except UnknownRowSchedule as error:
            return [(each, error) for each in jobs]
        return [(each, findings[each.job.job_id]) for each in jobs]

    def _find(self, jobs: list[RowJob]) -> dict[UUID, row_checks.Finding]:
        execution = self._execution
        return row_checks.look_up_rows(
            self._store, jobs, execution.job_type, now=execution.clock.now()
        )

    def _iter_checked_jobs(self) -> Iterator[RowJob]:
        job_type = self._execution.job_type
        for job in self._call.jobs:
            tags = dict_or_empty(json.loads(job.tags))
            if (run := read_row_run(tags)) is None or BEGUN_TAG in tags:
                continue
            resolved = resolve_stored_job(job.wire_name, job.payload, job.payload_version)
            assert not isinstance(resolved, UnrunnableJob), "the attempt has decoded it"
            args, kwargs = resolved[1]
            first = args[0] if args else kwargs[job_type.parameters.ordered[0]]
            pk = first[0] if job_type.batch else first
            yield RowJob(job, str(tags.get(ROW_SCHEDULE_TAG)), run, pk, tags.get(CANCEL_REASON_TAG))

    def _check(
        self, found: tuple[RowJob, row_checks.Finding | UnknownRowSchedule]
    ) -> e.OwnEnd | None:
        """Return the end of a job that must not start, or ``None``."""
        each, finding = found
        lease_id, started_at = each.job.lease_id, self._execution.started_at
        if isinstance(finding, UnknownRowSchedule):  # A worker with other code may know it.
            return e.AttemptUnroutable(
                lease_id=lease_id,
                started_at=started_at,
                reason=UnroutableReason.ARGUMENTS,
                failure=failure_from_exception(finding, each.job),
            )
        if finding.reason is None:
            if not row_checks.try_to_start(self._store, each, finding.entry):
                return self._check((each, self._find([each])[each.job.job_id]))
            self._passed.append(each)
            return None
        if row_checks.has_work_to_finish(self._store, each):
            self._mark_as_begun([each])
            return None
        row_checks.record_cancellation(self._store, each, finding.reason)
        return e.AttemptCancelled(lease_id=lease_id, started_at=started_at, finished_at=started_at)

    def _mark_as_begun(self, jobs: list[RowJob]) -> None:
        for each in jobs:
            with self._store.executor.transaction():
                row_checks.set_tags(self._store, each.job, {BEGUN_TAG: True})

    def may_be_retried(self, ended: e.AttemptEnded) -> bool:
        """Return whether a job that has passed the check may have a further attempt."""
        execution = self._execution
        has_failed_items = isinstance(execution, BatchExecution) and execution.items.has_errors
        return bool(self._passed) and (has_failed_items or not isinstance(ended, e.SUCCESS_EVENTS))

    def after_attempt(self, ended: e.AttemptEnded) -> e.AttemptEnded:
        """Stop the check for the jobs whose rows have changed during the attempt. Never raises."""
        try:
            self._look_again(ended)
        except Exception:  # Nobody knows what the row says now, so the job must get its retry.
            if isinstance(ended, e.UnsuccessfulAttemptEnd | e.AttemptReleased):
                tags = json.loads(ended.tags or "{}") | {BEGUN_TAG: True}
                return replace(ended, tags=json.dumps(tags))
        return ended

    def _look_again(self, ended: e.AttemptEnded) -> None:
        if isinstance(ended, e.AttemptReleased):
            self._mark_as_begun(self._passed if ended.ran else [])
            return
        added_tags = self._execution.context.collected_tags() or {}
        if added_tags.get(CANCEL_REASON_TAG) == OUTSIDE_WINDOW:
            count_cancelled_runs(self._store, self._passed[0].run.ledger, 1)
        findings = self._find(self._passed)
        changes = {CancelReason.LEFT, CancelReason.MOVED}
        self._mark_as_begun(
            [each for each in self._passed if findings[each.job.job_id].reason in changes]
        )
