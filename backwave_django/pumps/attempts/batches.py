"""Runs a call of a function with ``batch``, and reports what has become of its items.

One event says how the call has ended, and its ``CallReport`` has the results of ``ctx.done`` and
``ctx.fail``. ``core.driver.call_outcomes`` turns both into an outcome for each job.
"""

from types import AsyncGeneratorType, CoroutineType, GeneratorType
from typing import Final

from asgiref.sync import sync_to_async
from msgspec.structs import replace

from backwave_django.core.driver import events as e
from backwave_django.core.lifecycle.job import LeasedJob
from backwave_django.core.signals import RetryAfter
from backwave_django.jobs.masking.quotes import share_attempt_secrets
from backwave_django.jobs.runtime.batch_items import CallItems, ItemResults
from backwave_django.logs import warn_of_mistake
from backwave_django.pumps.attempts.assignment import Assignment
from backwave_django.pumps.attempts.batch_arguments import JoinedCall
from backwave_django.pumps.attempts.call_reports import DistinctErrors, iter_job_reports
from backwave_django.pumps.attempts.execution import JobExecution, encode_collected_tags

_RETURN_VALUE_WARNING: Final = (
    "%s has returned a value, but the jobs of a batch store no output: return nothing, and "
    "report a failed item with ctx.fail(item, error)"
)
#: A function that returns one of these, or a list of them, has not done its work yet.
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
        parts = value if isinstance(value, list | tuple) else [value]
        if any(isinstance(part, _LAZY_TYPES) for part in parts):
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
        errors = DistinctErrors()
        jobs = tuple(iter_job_reports(self.joined, results, errors))
        ends = tuple(self._fail_alone(job, error) for job, error in errors.firsts)
        self.assignment.call_report = e.CallReport(jobs, ends, bool(results.done), finished_at)
        return self.assignment.add_call_report(ended)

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
