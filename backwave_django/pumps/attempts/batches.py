"""Runs a call of a function with ``batch``, and reports what has become of its items.

One event says how the call has ended, and its ``CallReport`` has the results of ``ctx.done`` and
``ctx.fail``. ``core.driver.call_outcomes`` turns both into an outcome for each job.
"""

from collections.abc import Hashable, Iterator
from itertools import count
from types import AsyncGeneratorType, CoroutineType, GeneratorType
from typing import Final

from asgiref.sync import sync_to_async
from msgspec.structs import replace

from backwave_django.core.driver import events as e
from backwave_django.core.lifecycle.items import ItemRecord
from backwave_django.core.lifecycle.job import LeasedJob
from backwave_django.core.signals import RetryAfter
from backwave_django.jobs.masking.quotes import share_attempt_secrets
from backwave_django.jobs.runtime.batch_items import CallItems, ItemResults
from backwave_django.logs import warn_of_mistake
from backwave_django.pumps.attempts.assignment import Assignment
from backwave_django.pumps.attempts.batch_arguments import JoinedCall, Member, digest_items
from backwave_django.pumps.attempts.execution import JobExecution, encode_collected_tags
from backwave_django.pumps.reporting.tracebacks import identify_exception

_RETURN_VALUE_WARNING: Final = (
    "%s has returned a value, but the jobs of a batch store no output: return nothing, and "
    "report a failed item with ctx.fail(item, error)"
)
#: A function that returns one of these has not done its work yet.
_LAZY_TYPES: Final = (GeneratorType, AsyncGeneratorType, CoroutineType, map, filter)


class BatchExecution(JobExecution, kw_only=True, eq=False):
    """One call of a function with ``batch``. The driver decides what a raise means for its jobs.

    A struct has no ``super()``, so the methods name the base class.
    """

    joined: JoinedCall
    items: CallItems

    def on_error(self, error: BaseException) -> e.ReportableAttemptEnd:
        """Return the event for a call that raised, with what it had reported before."""
        results = self.items.collect_results()
        traceback = error.__traceback__
        ended: e.ReportableAttemptEnd
        if results.done and isinstance(error, RetryAfter):
            # The call has made progress, so the wait uses no attempt.
            tags = encode_collected_tags(self.context)
            ended = self._build_snooze_event(error, tags=tags, now=self._get_end_time())
        else:
            ended = JobExecution.on_error(self, error)
        if any(each is error for each in results.errors.values()):
            BaseException.with_traceback(error, traceback)  # It is about to be formatted again.
        return self._add_report(ended, results)

    def _store_return_value(self, value: object) -> None:
        if isinstance(value, _LAZY_TYPES):
            self._return_value = value  # It is refused as an output, as that of any job.
        elif value is not None:
            warn_of_mistake(_RETURN_VALUE_WARNING, self.job_type.wire_name)

    async def _abuild_event_for_return(self) -> e.ReportableAttemptEnd:
        if self.items.has_errors:  # ``retry_delay`` may use the database.
            return await sync_to_async(self._build_event_for_return)()
        return self._build_event_for_return()

    def _build_event_for_return(self) -> e.ReportableAttemptEnd:
        ended = JobExecution._build_event_for_return(self)  # noqa: SLF001 - the base class
        return self._add_report(ended, self.items.collect_results())

    def _add_report(
        self, ended: e.ReportableAttemptEnd, results: ItemResults
    ) -> e.ReportableAttemptEnd:
        members = self.joined.members
        if not (results.done or results.errors or any(member.record for member in members)):
            return ended
        finished_at = self._get_end_time()
        errors = _DistinctErrors()
        jobs = tuple(self._iter_job_reports(results, errors))
        ends = tuple(self._fail_alone(job, error) for job, error in errors.firsts)
        self.assignment.call_report = e.CallReport(jobs, ends, bool(results.done), finished_at)
        return self.assignment.add_call_report(ended)

    def _iter_job_reports(
        self, results: ItemResults, errors: _DistinctErrors
    ) -> Iterator[e.JobReport]:
        """Sort the items of each job by their results, leaving out jobs without any."""
        positions = count()
        for member in self.joined.members:
            done, unreported = [], []
            failed: dict[int, list[int]] = {}
            for index, position in zip(member.pending, positions, strict=False):
                if position in results.done:
                    done.append(index)
                elif position in results.errors:
                    number = errors.add(results.errors[position], member.job)
                    failed.setdefault(number, []).append(index)
                else:
                    unreported.append(index)
            if done or failed or member.record:
                yield e.JobReport(
                    member.job.lease_id,
                    self._build_record(member, done),
                    tuple(e.ItemsWithError(tuple(failed[number]), number) for number in failed),
                    tuple(unreported),
                )

    def _build_record(self, member: Member, done: list[int]) -> ItemRecord:
        if earlier := member.record:
            return replace(earlier, done=(*earlier.done, *done), failed=earlier.given_up)
        size = len(member.items)
        # The record is not stored for a single item, nor after a success.
        is_needed = size > 1 and len(done) < size
        digest = digest_items(member.job, self.job_type) if is_needed else ""
        return ItemRecord(digest, size, tuple(done))

    def _fail_alone(self, job: LeasedJob, error: BaseException) -> e.ReportableAttemptEnd:
        """Return the end that ``job`` would have if it had raised ``error`` alone."""
        call = self.assignment
        # Each error gets a timeout of its own, which only a hanging ``retry_delay`` could exceed.
        call.restart_timeout(self.clock.now())
        share_attempt_secrets(self.log.secrets, job)
        alone = Assignment(
            job._replace(followers=None),
            reporter=call.reporter,
            is_task=call.is_task,
            has_lost_lease=call.has_lost_lease,
        )
        # A copy of this execution handles the error. The log is stored once, for the whole call.
        return replace(JobExecution.on_error(replace(self, assignment=alone), error), log=None)


class _DistinctErrors:
    """Numbers the errors of a call, so that equal ones are formatted and logged only once."""

    def __init__(self) -> None:
        #: Each distinct error, with the first job that has failed with it.
        self.firsts: list[tuple[LeasedJob, BaseException]] = []
        self._numbers: dict[Hashable, int] = {}

    def add(self, error: BaseException, job: LeasedJob) -> int:
        """Return the position of ``error``, or of an equal one, in ``firsts``."""
        number = self._numbers.setdefault(identify_exception(error), len(self.firsts))
        if number == len(self.firsts):
            self.firsts.append((job, error))
        return number
