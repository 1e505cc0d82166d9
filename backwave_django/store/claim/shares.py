"""Claims of jobs that have shares: each share starts one job, then the next one has its turn.

A claim locks the due jobs of a lane a few at a time: its limit, divided by the number of shares.
Jobs that are locked but not leased are free again at the commit.
"""

from collections import deque
from collections.abc import Iterable, Iterator, Sequence
from datetime import datetime
from typing import Final
from uuid import UUID

from msgspec import Struct, field

from backwave_django.core.contract import ClaimRequest
from backwave_django.core.lifecycle.job import LeasedJob
from backwave_django.core.limits.keys import own_keys
from backwave_django.store.claim.lanes import Cursors
from backwave_django.store.claim.lease import candidates, lease_rows
from backwave_django.store.claim.limited import (
    Locks,
    fill,
    look,
    most_of,
)
from backwave_django.store.sql.rows import Lane
from backwave_django.store.sql.session import Session

#: A forgotten turn only lets one share go first again.
_MAX_REMEMBERED: Final = 10_000


class _LastServed(Struct):
    """The share that each pump served last, in each queue and priority and under each limit key.

    One value for all is not enough. If unlimited shares keep changing it, the same limited share
    would come next each time, and take every start that its limit allows.
    """

    shares: dict[tuple[object, ...], str] = field(default_factory=dict)

    def order(self, pump_id: UUID, lines: dict[str, list[Lane]]) -> list[str]:
        """Return the shares in serving order, beginning after the share that was served last."""
        order = list(lines)
        self._rotate(order, range(len(order)), (pump_id, *lines[order[0]][0][:2]))
        rivals: dict[str, set[str]] = {}
        for share, lanes in lines.items():
            for key in (key for lane in lanes for key in own_keys(lane.key)):
                rivals.setdefault(key, set()).add(share)
        for key in sorted(key for key, shares in rivals.items() if len(shares) > 1):
            places = [place for place, share in enumerate(order) if share in rivals[key]]
            self._rotate(order, places, (pump_id, key))
        return order

    def note(self, pump_id: UUID, served: Iterable[Lane]) -> None:
        """Remember the shares that have just started a job, so that others go first next time."""
        if len(self.shares) > _MAX_REMEMBERED:
            self.shares.clear()
        for lane in served:
            self.shares[pump_id, *lane[:2]] = lane.share
            self.shares.update({(pump_id, key): lane.share for key in own_keys(lane.key)})

    def _rotate(self, order: list[str], places: Sequence[int], where: tuple[object, ...]) -> None:
        last = self.shares.get(where)
        if last is not None:
            shares = sorted((order[p] for p in places), key=lambda share: (share <= last, share))
            for place, share in zip(places, shares, strict=True):
                order[place] = share


def take_turns(
    session: Session,
    request: ClaimRequest,
    lanes: Sequence[Lane],
    limit: int,
    *,
    cursors: Cursors,
    now: datetime,
) -> tuple[list[LeasedJob], Cursors]:
    """Lease up to ``limit`` due jobs of one queue and priority, one from each share in turn.

    Return the jobs, and the limit key and share served last. ``lanes`` must be in serving order.
    """
    rooms = look(session, request, lanes, now=now)
    shares: dict[str, list[Lane]] = {}
    for lane in lanes:
        if most_of(rooms, lane, 1):
            shares.setdefault(lane.share, []).append(lane)
    if not shares:
        return [], cursors
    with session.executor.transaction():
        at_once = -(-limit // len(shares))
        locks = Locks(session, rooms, now)
        turns = _Turns(request=request, locks=locks, at_once=at_once)
        last = session.memory(_LastServed)
        order = last.order(request.pump_id, shares)
        lines = {share: _in_order(share, shares[share], now=now) for share in order}
        locks.take([line[0] for line in list(lines.values())[:limit]])
        picked = turns.take(lines, limit)
        served = [lane for _, lane in picked]
        locks.settle(request, lanes, set(served))
        jobs = lease_rows(session, request, [job_id for job_id, _ in picked], now=now)
        last.note(request.pump_id, served)
        keys = (lane.key for lane in reversed(served) if lane.key and not lane.share)
        share = served[-1].share if served else cursors.share
        return jobs, Cursors(next(keys, cursors.key), share)


def _in_order(share: str, lanes: list[Lane], *, now: datetime) -> list[Lane]:
    """Sort the subqueues of one share, so that the limit key whose job is oldest goes first.

    Without a share, the order stays: first the jobs without a limit key, then key by key.
    """
    if not share:
        return lanes
    return sorted(lanes, key=lambda lane: (lane.first_due or now, lane.key or ""))


class _Turns(Struct, kw_only=True):
    """Picks the jobs of one claim from each share in turn, locking ``at_once`` jobs at a time."""

    request: ClaimRequest
    locks: Locks
    at_once: int
    _jobs: dict[Lane, Iterator[UUID]] = field(default_factory=dict)

    def take(self, lines: dict[str, list[Lane]], limit: int) -> list[tuple[UUID, Lane]]:
        """Lock up to ``limit`` jobs, one of each share in turn. Return their IDs and subqueues."""
        picked: list[tuple[UUID, Lane]] = []
        waiting = deque(lines.items())
        while waiting and len(picked) < limit:
            share, line = waiting.popleft()
            job_id = self._next(line)
            if job_id is not None:
                picked.append((job_id, line[0]))
                waiting.append((share, line))
        return picked

    def _next(self, line: list[Lane]) -> UUID | None:
        """Return the ID of a share's next job that its limits allow, or ``None``."""
        while line:
            lane = line[0]
            self.locks.take([lane] if self.locks.most_of(lane, 1) else [])
            if self.locks.most_of(lane, 1):
                job_id = next(self._jobs.setdefault(lane, self._jobs_of(lane)), None)
                if job_id is not None:
                    fill(self.locks.rooms, lane, 1)
                    return job_id
            line.pop(0)
        return None

    def _jobs_of(self, lane: Lane) -> Iterator[UUID]:
        """Yield the IDs of the due jobs in ``lane``, locking ``at_once`` of them at a time."""
        known: set[UUID] = set()
        while True:
            wanted = len(known) + self.at_once
            found = candidates(self.locks.session, self.request, lane, wanted, now=self.locks.now)
            # Jobs that were committed meanwhile may stand between those that are known.
            fresh = [job_id for job_id in found if job_id not in known]
            yield from fresh
            if len(found) < wanted:
                return
            known.update(fresh)
