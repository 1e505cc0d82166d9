"""The arguments of a call: its jobs' pending items, joined into one list.

If a job cannot be decoded or does not belong, the function is not called. That job gets an *own
end* inside the event that ends the call. The others are released, and form a new call.
"""

from collections.abc import Sequence
from datetime import datetime
from typing import Any, NamedTuple

from backwave_django.core.bounds import MAX_PAYLOAD_BYTES
from backwave_django.core.driver import events as e
from backwave_django.core.errors import UsageError
from backwave_django.core.lifecycle.items import ItemRecord
from backwave_django.core.lifecycle.job import LeasedJob, to_job_type_version
from backwave_django.jobs.declare.registry import (
    AnyJobType,
    UnrunnableJob,
    registry,
    resolve_stored_job,
)
from backwave_django.jobs.enqueue.batches import digest_list, digest_stored_items, read_context_tags
from backwave_django.jobs.payload.values import encode_value
from backwave_django.jobs.runtime.parameters import Call
from backwave_django.pumps.attempts.execution import make_unroutable_event


class Member(NamedTuple):
    """A job of a call, with its items taken out of its arguments."""

    job: LeasedJob
    items: list[Any]
    #: The arguments other than the items.
    others: Call
    is_positional: bool
    #: What earlier calls have reported about this very list.
    record: ItemRecord | None = None
    #: Computed before the call, because ``InterimReporter`` must not run an upcast.
    digest_after_upcast: str | None = None

    @property
    def pending(self) -> Sequence[int]:
        """The indexes of the items that the function gets."""
        return range(len(self.items)) if self.record is None else list(self.record.iter_pending())


class JoinedCall(NamedTuple):
    """The arguments of a call, and the jobs that have contributed to them."""

    job_type: AnyJobType
    call: Call
    members: list[Member]
    #: A copy of the list in ``call``, which the function may change.
    items: list[Any]

    def decode_items_again(self) -> list[Any]:
        """Return new copies of ``items``, as they were enqueued."""
        copies = [
            each._replace(items=_decode_items(each.job, self.job_type)) for each in self.members
        ]
        return _join(copies)


def join_jobs(leader: LeasedJob, *, started_at: datetime) -> JoinedCall | e.OwnEnd:
    """Decode the jobs of a call and join their items, or return the event that ends the call."""
    job_type = registry.get(leader.wire_name)
    members: list[Member] = []
    own_ends: list[e.OwnEnd] = []
    for job in leader.jobs:
        member = _decode_member(job, job_type)
        if isinstance(member, UnrunnableJob):
            own_ends.append(make_unroutable_event(job, member, started_at=started_at))
        elif members and not _may_share_call(member, members[0]):
            own_ends.append(e.AttemptReleased(lease_id=job.lease_id, started_at=started_at))
        else:
            if _needs_upcast(job, job_type):
                member = member._replace(digest_after_upcast=digest_items(job, job_type))
            members.append(_add_record(member, job_type) if job.item_record else member)
    if own_ends and not leader.followers:
        return own_ends[0]
    if own_ends:
        return e.AttemptReleased(
            lease_id=leader.lease_id, started_at=started_at, own_ends=tuple(own_ends)
        )
    items = _join(members)
    if not items and all(member.record for member in members):
        # An earlier call has done all items, but its worker had to leave the leases to expire.
        return e.AttemptSucceeded(leader.lease_id, started_at, started_at)
    args, kwargs = members[0].others
    if members[0].is_positional:
        call = Call((items.copy(), *args), kwargs)
    else:
        call = Call(args, {job_type.parameters.ordered[0]: items.copy(), **kwargs})
    return JoinedCall(job_type, call, members, items)


def digest_items(job: LeasedJob, job_type: AnyJobType) -> str:
    """Return the digest of a job's decoded list, for its ``ItemRecord``."""
    name = job_type.parameters.ordered[0]
    if not _needs_upcast(job, job_type):
        return digest_stored_items(job.payload, name)
    # An upcast may have changed the list. If it has not, this gives the same digest.
    items = _decode_items(job, job_type)
    try:
        encoded = encode_value(items, wire_name=job.wire_name, where=name, limit=MAX_PAYLOAD_BYTES)
    except UsageError:  # An upcast may make items that no job could store.
        encoded = f"{job_type.version} {job.payload}"
    return digest_list(encoded.encode())


def _needs_upcast(job: LeasedJob, job_type: AnyJobType) -> bool:
    return to_job_type_version(job.payload_version) != job_type.version


def _join(members: list[Member]) -> list[Any]:
    joined = []
    for member in members:
        if member.record is None:
            joined += member.items
        else:
            joined += [member.items[index] for index in member.pending]
    return joined


def _decode_items(job: LeasedJob, job_type: AnyJobType) -> list[Any]:
    member = _decode_member(job, job_type)
    assert isinstance(member, Member), "the job has been decoded before"
    return member.items


def _decode_member(job: LeasedJob, job_type: AnyJobType) -> Member | UnrunnableJob:
    resolved = resolve_stored_job(job.wire_name, job.payload, job.payload_version)
    if isinstance(resolved, UnrunnableJob):
        return resolved
    args, kwargs = resolved[1]
    items = args[0] if args else kwargs.pop(job_type.parameters.ordered[0])
    return Member(job, items, Call(args[1:], kwargs), bool(args))


def _add_record(member: Member, job_type: AnyJobType) -> Member:
    """Return the member with its stored record, if that was made for the list that it has now."""
    record = ItemRecord.decode(member.job.item_record)
    if record is None or record.count != len(member.items):
        return member
    if record.digest != (member.digest_after_upcast or digest_items(member.job, job_type)):
        return member
    # A job with only given-up items is dead-lettered, so it has been requeued, by a release that
    # does not revive items. An atomic call succeeds as a whole, and so must leave none out.
    if job_type.atomic or not list(record.iter_pending()):
        record = record.revived()
    return member._replace(record=record)


def _may_share_call(member: Member, first: Member) -> bool:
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
