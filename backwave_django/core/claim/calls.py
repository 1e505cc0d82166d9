"""The last step of a claim, which merges the jobs of types with the ``batch`` option into calls.

The batch size counts items, not jobs. ``core.lifecycle.batches`` explains calls and items.

The search has leased each job as if it ran alone. Those that fit together are now merged, and each
call that still has room is filled up with the next jobs of its ``Cohort``.
"""

from collections.abc import Iterable, Mapping, Sequence
from datetime import datetime
from typing import NamedTuple, Protocol
from uuid import UUID

from msgspec import Struct
from msgspec.structs import replace

from backwave_django.core.contract import ClaimRequest, ClaimResult
from backwave_django.core.lifecycle.batches import MAX_CALL_BYTES, add_batch_wait, call_size
from backwave_django.core.lifecycle.job import LeasedJob


class Cohort(NamedTuple):
    """The columns in which the jobs of a call are equal, in the order of their index.

    With equal ``spent``, all jobs have the same attempt number. With equal ``lost``, either all or
    none of them are suspects, so the call can be one trial for them all.
    """

    batch_key: str | None
    queue: str
    priority: int
    spent: int
    lost: int
    limit_key: str | None


class OpenCall(Struct):
    """A call that is being formed, and the room that it has left."""

    leader: LeasedJob
    followers: list[LeasedJob]
    items_left: int
    bytes_left: int

    @property
    def cohort(self) -> Cohort:
        """What a job must have in common with the leader."""
        return _cohort_of(self.leader)

    def latest_due_time(self, *, now: datetime) -> datetime:
        """Return the latest due time of a job that is only waiting for its batch."""
        return add_batch_wait(now, self.leader.batch_key)

    def try_make_room(self, *, items: int | None, size: int) -> bool:
        """Take the room for a job whose payload has this ``size``, if there is enough."""
        items = items or 1
        if items > self.items_left or size > self.bytes_left:
            return False
        self.items_left -= items
        self.bytes_left -= size
        return True


class CallTables(Protocol):
    """The writes that turn leases into calls."""

    def join_leases(self, leaders: Mapping[UUID, UUID]) -> None:
        """Turn existing leases into followers' leases, which count against no limit.

        ``leaders`` maps each lease's ID to the ID of the job that leads its call.
        """

    def lease_followers(self, calls: Sequence[OpenCall]) -> None:
        """Lease the next jobs of each call's cohort, as long as they fit, and add them to it.

        They come after the leader, by due time and ID. This skips a job that is locked, is past its
        deadline, or has been interrupted so often that it must run alone.

        A job that is not due yet may follow too, if it has never run, and is due by the call's
        ``latest_due_time``. It is only waiting for its batch, so it becomes due now.
        """


def form_calls(
    tables: CallTables, request: ClaimRequest, result: ClaimResult, *, now: datetime
) -> ClaimResult:
    """Return ``result`` with one job for each call, which has the others as its followers."""
    if not any(job.batch_key for job in result.jobs):
        return result
    calls, newest = _merge(result.jobs, request.batch_sizes)
    leaders = {job.lease_id: call.leader.job_id for call in calls for job in call.followers}
    if leaders:
        tables.join_leases(leaders)
        # These jobs have given back slots and tokens that other jobs may be waiting for.
        result = replace(result, exhausted=False, next_due=now)
    if unfilled := _share_out(request.max_followers - len(leaders), newest):
        tables.lease_followers(unfilled)
    return replace(result, jobs=tuple(map(_close, calls)))


def _cohort_of(job: LeasedJob) -> Cohort:
    return Cohort(job.batch_key, job.queue, job.priority, job.spent, job.lost, job.limit_key)


def _size_of(job: LeasedJob) -> int:
    return len(job.payload.encode())


def _merge(
    jobs: Iterable[LeasedJob], sizes: Mapping[str, int]
) -> tuple[list[OpenCall], list[OpenCall]]:
    """Return all calls in the order of the claim, and the newest call of each cohort.

    ``sizes`` has the batch size of each job type. A job that runs alone becomes a call with no
    room. Only the newest call of a cohort takes further jobs.
    """
    calls: list[OpenCall] = []
    newest: dict[Cohort, OpenCall] = {}
    for job in jobs:
        # A size of 1 keeps the job out of any call, as when its owner is closed.
        size = 1
        if job.batch_key and job.wire_name in sizes and not job.is_owner_closed:
            size = call_size(job, sizes[job.wire_name])
        # A job that fills a call runs alone. Its list may even exceed the size, if a deploy has
        # lowered that since the enqueue. The list is not split.
        items = job.batch_items or 1
        if items >= size:
            calls.append(OpenCall(job, [], 0, 0))
            continue
        call = newest.get(_cohort_of(job))
        if call and call.try_make_room(items=items, size=_size_of(job)):
            call.followers.append(job)
            continue
        call = OpenCall(job, [], size - items, MAX_CALL_BYTES - _size_of(job))
        calls.append(call)
        newest[call.cohort] = call
    return calls, list(newest.values())


def _share_out(followers: int, calls: Iterable[OpenCall]) -> list[OpenCall]:
    """Divide an allowance of ``followers`` among calls, and return those that get any.

    Earlier calls are served first. Each call's ``items_left`` is lowered to what it gets. A job
    counts as at least one item, so that also limits the number of jobs that can join the call.
    """
    unfilled = []
    for call in calls:
        call.items_left = min(call.items_left, followers)
        if call.items_left > 0:
            followers -= call.items_left
            unfilled.append(call)
    return unfilled


def _close(call: OpenCall) -> LeasedJob:
    """Return the leader with its followers. It is exclusive if any job of the call is."""
    if not call.followers:
        return call.leader
    is_exclusive = call.leader.is_exclusive or any(job.is_exclusive for job in call.followers)
    return call.leader._replace(followers=tuple(call.followers), is_exclusive=is_exclusive)
