"""Where a claim's reads begin while it passes over the job types for which its pump has no room.

No index has the job's type, so a read must go through their whole backlog to find another job. The
pump remembers how far it has got in each subqueue, and the next such claim starts there.

A job can appear below that position, as that of a slow transaction does. So the positions expire,
and the backlog is read again, as often as that takes no more than a hundredth of the time.
"""

import time
from collections.abc import Iterator
from contextlib import contextmanager
from datetime import datetime, timedelta
from typing import Final

from msgspec import Struct, field

from backwave_django.core.contract import ClaimRequest
from backwave_django.core.housekeeping import Pace
from backwave_django.core.limits.subqueues import FIRST_POSITION, JobPosition, Subqueue
from backwave_django.store.claim.floors import Floors
from backwave_django.store.sql.session import Session

_PACE: Final = Pace(100)


class _PassedJobs(Struct):
    """For each subqueue, the position below which the pump has seen only jobs of ``types``."""

    types: frozenset[str] = frozenset()
    positions: dict[Subqueue, JobPosition] = field(default_factory=dict)
    began_at: datetime = FIRST_POSITION.due_at
    longest_read: timedelta = timedelta(0)


def _may_skip(request: ClaimRequest) -> bool:
    return bool(request.passed_over and request.may_overlook_for)


def find_start(session: Session, request: ClaimRequest, subqueue: Subqueue) -> JobPosition:
    """Return the position at which this request's reads of a subqueue begin."""
    floor = session.get_state(Floors).of_subqueue(subqueue)
    if not _may_skip(request):
        return floor
    passed = session.get_state(_PassedJobs)
    if not passed.types.issubset(request.passed_over):
        return floor
    return max(floor, passed.positions.get(subqueue, FIRST_POSITION))


@contextmanager
def remember_reads(
    session: Session, request: ClaimRequest, *, now: datetime
) -> Iterator[dict[Subqueue, datetime]]:
    """Time a read, and remember how far it has got.

    The block fills the dictionary with the due time below which each subqueue has no job left for
    this request.
    """
    reached: dict[Subqueue, datetime] = {}
    if not _may_skip(request):
        yield reached
        return
    passed = session.get_state(_PassedJobs)
    lifetime = max(_PACE.pause_after(passed.longest_read), request.may_overlook_for)
    is_fresh = passed.began_at <= now < passed.began_at + lifetime
    if not (is_fresh and passed.types.issubset(request.passed_over)):
        passed.positions = {}
        passed.began_at = now
        passed.longest_read = timedelta(0)
    passed.types = frozenset(request.passed_over)
    began = time.perf_counter()
    yield reached
    passed.longest_read = max(passed.longest_read, timedelta(seconds=time.perf_counter() - began))
    # A job may be committed a moment after its due time.
    recent = now - session.tuning.commit_margin
    for subqueue, due_at in reached.items():
        passed.positions[subqueue] = JobPosition(min(due_at, recent))
