"""Claims: due jobs get a lease each, and go to one pump."""

from __future__ import annotations

from collections.abc import Sequence
from datetime import datetime
from itertools import groupby

from backwave_django.core.contract import ClaimAnswer, ClaimRequest
from backwave_django.core.lifecycle.job import LeasedJob
from backwave_django.core.limits.keys import family_of, join_keys
from backwave_django.logs import SafeLogger
from backwave_django.store.claim.crowds import Crowds
from backwave_django.store.claim.lanes import Cursors, LaneMemory, Survey
from backwave_django.store.claim.limited import (
    Looks,
    measure,
    next_tokens,
    rooms_of,
    take_within_limits,
)
from backwave_django.store.claim.shares import take_turns
from backwave_django.store.claim.survey import survey
from backwave_django.store.sql.edits import repair_and_retry
from backwave_django.store.sql.faults import database_errors
from backwave_django.store.sql.rows import Lane
from backwave_django.store.sql.session import Session

logger = SafeLogger("backwave.store")


@repair_and_retry
def claim(session: Session, request: ClaimRequest, *, now: datetime) -> ClaimAnswer:
    """Lease due jobs of ``request.queues``; see ``Store.claim``."""
    jobs = session.database.claim_known(session, request, now=now)
    return complete(session, request, jobs or [], now=now)


@repair_and_retry
def complete(
    session: Session, request: ClaimRequest, jobs: list[LeasedJob], *, now: datetime
) -> ClaimAnswer:
    """Return the answer to a claim that has leased ``jobs``, after a search for more if needed.

    A full batch is returned immediately, and so are jobs that a wake-up notification announced.
    These run while the next claim searches the queues.
    """
    if jobs and (len(jobs) >= request.size or request.hinted):
        return _answer_early(session, request, jobs, now=now)
    try:
        return _full_pass(session, request, jobs, now=now)
    except database_errors() as error:
        if not jobs:
            raise
        # These jobs are leased, so their pump must receive them. Otherwise they idle until it
        # recovers them.
        logger.warning("a claim was cut short: %s", error)
        return _answer_early(session, request, jobs, now=now)


def _answer_early(
    session: Session,
    request: ClaimRequest,
    jobs: Sequence[LeasedJob],
    *,
    now: datetime,
    cursors: Cursors | None = None,
) -> ClaimAnswer:
    """Return a claim's answer with ``jobs``, which tells the pump to claim again immediately."""
    key, share = cursors or (request.key_cursor, request.share_cursor)
    return ClaimAnswer(
        jobs=tuple(jobs),
        short=False,
        next_due=now,
        clock=session.last_clock or now,
        key_cursor=key,
        share_cursor=share,
    )


def _full_pass(
    session: Session, request: ClaimRequest, jobs: list[LeasedJob], *, now: datetime
) -> ClaimAnswer:
    """Search all requested queues, lease due jobs, and work out when to claim again."""
    seen = _survey_lanes(session, request, now=now)
    due = seen.due(now=now)
    size, known = request.size, set(session.memory(Crowds).known)
    before = served = Cursors(request.key_cursor, request.share_cursor)
    looks = session.memory(Looks)
    looks.stopped, looks.rooms = set(), {}
    if due and len(jobs) < size:
        found, served = _take(session, request, seen, due, size - len(jobs), now=now)
        jobs += found
        if jobs and request.hinted and not session.exact:
            session.memory(LaneMemory).rotation.reset()
            cursors = _cursors(seen, served, full=len(jobs) >= size)
            return _answer_early(session, request, jobs, now=now, cursors=cursors)
        if not looks.stopped.issuperset(due) and (len(jobs) < size or session.exact):
            seen, looks.stopped = _survey_lanes(session, request, now=now), set()
    short = len(jobs) < size
    next_due = _next_due(session, request, seen, now=now) if short or session.exact else now
    rotation = session.memory(LaneMemory).rotation
    if jobs or seen.whole:
        rotation.reset()
    if short and not seen.whole:
        short = not jobs and rotation.is_over(
            request.queues, cursors=before, reached=seen.reached, next_due=next_due
        )
        next_due = rotation.next_due if short else now
    crowded = _review_crowds(session, request, seen, now=now)
    if crowded is not None:
        next_due = min(crowded, next_due or crowded)
    if known - session.memory(Crowds).known:
        short, next_due = False, now  # The survey has stepped over jobs that may be able to start.
    key, share = _cursors(seen, served, full=len(jobs) >= size)
    return ClaimAnswer(
        jobs=tuple(jobs),
        short=short,
        next_due=next_due,
        clock=seen.clock,
        key_cursor=key,
        share_cursor=share,
    )


def _review_crowds(
    session: Session, request: ClaimRequest, seen: Survey, *, now: datetime
) -> datetime | None:
    """Remember large sets of limit keys that one full limit blocks. Return when one may open."""
    crowds = session.memory(Crowds)
    suspects = crowds.suspects(request.queues, seen.lanes if seen.reached.key else ())
    if not suspects:
        return None
    crowds.move_on()
    common = [Lane(queue, 0, join_keys(family.keys), None) for queue, family in suspects]
    rooms = rooms_of(session, request.declared, common)
    measure(session, rooms, now=now)
    full = {key for key, room in rooms.items() if room.free <= (room.reservation is not None)}
    waiting = {(lane.queue, family_of(lane.key)) for lane in seen.lanes if lane.key}
    shut = {each for each in suspects if each in waiting and full.intersection(each[1].keys)}
    crowds.known = crowds.known - suspects | shut
    opening = (max(rooms[key].opens_at(now=now) for key in family.keys) for _, family in shut)
    return min(opening, default=None)


def _cursors(seen: Survey, served: Cursors, *, full: bool) -> Cursors:
    """Return the limit key and share after which the next claim continues its search."""
    if full:
        return served
    return Cursors(seen.reached.key or served.key, seen.reached.share or served.share)


def _next_due(
    session: Session, request: ClaimRequest, seen: Survey, *, now: datetime
) -> datetime | None:
    """Return when to claim again: when a job is due, or its rate limit lets it start."""
    due = seen.due(now=now)
    held_back = due and seen.is_held_back(now=now)
    tokens = next_tokens(session, request, due, now=now) if held_back else {}
    return seen.next_due(tokens, now=now)


def _survey_lanes(session: Session, request: ClaimRequest, *, now: datetime) -> Survey:
    queues = tuple(dict.fromkeys(request.queues))
    cursors = Cursors(request.key_cursor, request.share_cursor)
    seen = survey(session, queues, declared=request.declared, cursors=cursors, now=now)
    session.memory(LaneMemory).learn(queues, seen, now=now)
    return seen


def _take(
    session: Session,
    request: ClaimRequest,
    seen: Survey,
    lanes: Sequence[Lane],
    limit: int,
    *,
    now: datetime,
) -> tuple[list[LeasedJob], Cursors]:
    """Lease jobs from ``lanes`` (subqueues). Return them, and the last limit key and share.

    Adjacent subqueues without limits are claimed together, and so are adjacent ones with limits. If
    any subqueue of a queue and priority has a share, all of them take turns.
    """
    jobs: list[LeasedJob] = []
    key, share = request.key_cursor, request.share_cursor
    in_turns = {lane[:2] for lane in lanes if lane.share}

    def kind(lane: Lane) -> object:
        return lane[:2] if lane[:2] in in_turns else seen.is_plain(lane)

    for how, neighbours in groupby(lanes, key=kind):
        left = limit - len(jobs)
        if left <= 0:
            break
        if how in in_turns:
            cursors = Cursors(key, share)
            found, (key, share) = take_turns(
                session, request, list(neighbours), left, cursors=cursors, now=now
            )
        else:
            take = session.database.claim if how else take_within_limits
            found = take(session, request, list(neighbours), left, now=now)
            key = next((job.limit_key for job in reversed(found) if job.limit_key), key)
        jobs += found
    return jobs, Cursors(key, share)
