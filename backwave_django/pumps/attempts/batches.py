"""Runs a call of a function with ``batch``: joins its jobs' items, and reports how each job ends.

The function gets the items of all jobs of a call as one list; see ``core.lifecycle.batches``.

One event says how the call has ended. A job that ends differently, as after ``ctx.fail(item)``,
gets its own end inside that event. ``core.driver.call_outcomes`` turns both into outcomes.
"""

from datetime import datetime
from typing import Any, Final, NamedTuple, cast

from asgiref.sync import sync_to_async
from msgspec.structs import replace

from backwave_django.core.driver import events as e
from backwave_django.core.errors import WrongArguments
from backwave_django.core.lifecycle.job import LeasedJob, to_job_type_version
from backwave_django.core.lifecycle.outcomes import UnroutableReason
from backwave_django.jobs.declare.registry import (
    AnyJobType,
    UnrunnableJob,
    registry,
    resolve_stored_job,
)
from backwave_django.jobs.enqueue.batches import read_context_tags
from backwave_django.jobs.masking.quotes import share_attempt_secrets
from backwave_django.jobs.runtime.batch_context import BatchContext
from backwave_django.jobs.runtime.parameters import Call
from backwave_django.logs import warn_of_mistake
from backwave_django.pumps.attempts.assignment import Assignment
from backwave_django.pumps.attempts.execution import JobExecution, make_unroutable_event

_RETURN_VALUE_WARNING: Final = (
    "%s has returned a value, but the jobs of a batch store no output: return nothing, and "
    "report a failed item with ctx.fail(item, error)"
)


class JoinedCall(NamedTuple):
    """The arguments of a call, and the list that each of its jobs has given to it."""

    job_type: AnyJobType
    call: Call
    lists: list[list[Any]]


class _Member(NamedTuple):
    """A job of a call, with its items taken out of its arguments."""

    job: LeasedJob
    items: list[Any]
    #: The arguments other than the items.
    others: Call
    is_positional: bool


def join_jobs(leader: LeasedJob, *, started_at: datetime) -> JoinedCall | e.OwnEnd:
    """Decode the jobs of a call, and join their items.

    If any job cannot be decoded or does not belong, the function is not called, and this returns
    the event that ends the call. That job gets an own end in it. The others are released, and form
    a new call.
    """
    job_type = registry.get(leader.wire_name)
    name = job_type.parameters.ordered[0]
    members: list[_Member] = []
    own_ends: list[e.OwnEnd] = []
    for job in leader.jobs:
        member = _decode_member(job, name)
        if isinstance(member, UnrunnableJob):
            own_ends.append(make_unroutable_event(job, member, started_at=started_at))
        elif members and not _may_share_call(member, members[0]):
            own_ends.append(e.AttemptReleased(lease_id=job.lease_id, started_at=started_at))
        else:
            members.append(member)
    if own_ends and not leader.followers:
        return own_ends[0]
    if own_ends:
        return e.AttemptReleased(
            lease_id=leader.lease_id, started_at=started_at, own_ends=tuple(own_ends)
        )
    lists = [member.items for member in members]
    joined = [item for items in lists for item in items]
    args, kwargs = members[0].others
    if members[0].is_positional:
        return JoinedCall(job_type, Call((joined, *args), kwargs), lists)
    return JoinedCall(job_type, Call(args, {name: joined, **kwargs}), lists)


def decode_lists(leader: LeasedJob) -> list[list[Any]]:
    """Decode each job's items anew for the context, because the function may have changed them."""
    name = registry.get(leader.wire_name).parameters.ordered[0]
    members = (_decode_member(job, name) for job in leader.jobs)
    return [member.items for member in members if isinstance(member, _Member)]


def _decode_member(job: LeasedJob, name: str) -> _Member | UnrunnableJob:
    """Decode one job, and take out its items. ``name`` is the function's first parameter."""
    resolved = resolve_stored_job(job.wire_name, job.payload, job.payload_version)
    if isinstance(resolved, UnrunnableJob):
        return resolved
    args, kwargs = resolved[1]
    items = args[0] if args else kwargs.pop(name, None)
    if type(items) is list:
        return _Member(job, items, Call(args[1:], kwargs), bool(args))
    problem = (
        f"{name} must be a list, because of batch: to convert the jobs that were enqueued before, "
        f"declare an upcaster from version {to_job_type_version(job.payload_version)}"
    )
    return UnrunnableJob(UnroutableReason.ARGUMENTS, WrongArguments(job.wire_name, problem))


def _may_share_call(member: _Member, first: _Member) -> bool:
    """Return whether two jobs may really share a call. The claim has compared only a digest."""
    job, other = member.job, first.job
    return (
        member.others == first.others
        and job.wire_name == other.wire_name
        and job.owner == other.owner
        and job.exemption == other.exemption
        and job.retry == other.retry
        and job.own_timeout_seconds == other.own_timeout_seconds
        and (job.tags == other.tags or read_context_tags(job.tags) == read_context_tags(other.tags))
    )


class BatchExecution(JobExecution, kw_only=True, eq=False):
    """One call of a function with ``batch``. The driver decides what a raise means for its jobs."""

    @property
    def _errors(self) -> dict[int, BaseException]:
        """The errors that the function has passed to ``ctx.fail``, by the index of their job."""
        return cast("BatchContext", self.context).errors

    def _store_return_value(self, value: object) -> None:
        if value is not None:
            warn_of_mistake(_RETURN_VALUE_WARNING, self.job_type.wire_name)

    async def _abuild_event_for_return(self) -> e.ReportableAttemptEnd:
        if self._errors:  # ``retry_delay`` may use the database.
            return await sync_to_async(self._build_event_for_return)()
        return self._build_event_for_return()

    def _build_event_for_return(self) -> e.ReportableAttemptEnd:
        ended = JobExecution._build_event_for_return(self)  # noqa: SLF001 - A struct has no super().
        if not self._errors:
            return ended
        jobs = self.assignment.job.jobs
        own_ends = [self._fail_alone(jobs[at], error) for at, error in self._errors.items()]
        return replace(ended, own_ends=tuple(own_ends))

    def _fail_alone(self, job: LeasedJob, error: BaseException) -> e.ReportableAttemptEnd:
        """Return the end that ``job`` would have if it had raised ``error`` alone."""
        call = self.assignment
        share_attempt_secrets(self.log.secrets, job)
        alone = Assignment(
            job._replace(followers=None),
            signals=call.signals,
            reporter=call.reporter,
            is_task=call.is_task,
            has_lost_lease=call.has_lost_lease,
        )
        # A copy of this execution handles the error. The log is stored once, for the whole call.
        return replace(replace(self, assignment=alone).on_error(error), log=None)
