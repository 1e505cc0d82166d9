"""The cheaper surveys that a pump makes between complete ones on PostgreSQL.

During a long transaction, a complete survey has to pass many dead index entries. A partial survey
skips them, because it starts each lane at its floor.

Each level has two *lanes*. One has its plain jobs. The other has its keyed jobs, except the shelved
ones.

``survey.py`` calls ``try_read`` first. After a complete survey, it calls ``restart``.
"""

from collections.abc import Collection, Iterable, Sequence
from datetime import datetime, timedelta
from typing import Final, NamedTuple
from uuid import UUID

from msgspec import Struct, field

from backwave_django.core.bounds import HINT_THROTTLE_WINDOW, MAX_PRIORITY, MIN_PRIORITY
from backwave_django.core.claim.tables import PARKED_SHELF
from backwave_django.core.contract import ClaimRequest
from backwave_django.core.limits.subqueues import FIRST_POSITION, JobPosition
from backwave_django.store.claim.floors import (
    Floors,
    Lane,
    QueueFloors,
    SurveyPace,
    floor_parameters,
)
from backwave_django.store.claim.indexes import PLAIN_JOBS, UNSHELVED_JOBS
from backwave_django.store.claim.survey_rows import SurveyRow, measure_cost, served_queues_sql
from backwave_django.store.sql.blocking import HAS_UNFINISHED_TYPE_PAUSE
from backwave_django.store.sql.own_environment import environment_sql_parameters
from backwave_django.store.sql.session import Session
from backwave_django.store.sql.statements import Statement

#: Each priority costs a survey a few lookups, even once it has no jobs.
_MAX_KEPT_PRIORITIES: Final = 16


class _LaneRow(NamedTuple):
    """A lane, its first job if it has one, and the number of the newest shelf of any queue.

    ``new_priority`` is one between this lane and its neighbours that has a job.
    """

    lane: SurveyRow
    first_due: datetime | None
    first_id: UUID | None
    newest_shelf: int | None
    new_priority: int | None


def _select_lane_sql(jobs: str, *, shelf: str = "") -> str:
    """Return the SELECT of the first, the last due and the next job among a lane's ``jobs``.

    The search for the last due job stops at ``recent``, because shelving leaves many dead entries
    before that. The claim needs that job's time only to notice new arrivals. ``shelf`` is the
    column that precedes the due time in the index of keyed jobs, and so in the ORDER BY too.
    """
    of_lane = f"{jobs} AND j.queue = l.queue AND j.priority = l.priority"
    ascending, descending = (f"{shelf}, ", f"{shelf} DESC, ") if shelf else ("", "")
    return f"""
  SELECT f.due_at, f.id,
    CASE WHEN f.due_at <= %(now)s THEN COALESCE((
      SELECT j.due_at FROM {of_lane} AND j.due_at > %(recent)s AND j.due_at <= %(now)s
      ORDER BY {descending}j.due_at DESC LIMIT 1), %(recent)s) END AS last_due,
    CASE WHEN f.due_at > %(now)s THEN f.due_at ELSE (
      SELECT j.due_at FROM {of_lane} AND j.due_at > %(now)s
      ORDER BY {ascending}j.due_at LIMIT 1) END AS next_due
  FROM (
    SELECT j.due_at, j.id FROM {of_lane} AND (j.due_at, j.id) >= (l.floor_due, l.floor_id)
    ORDER BY {ascending}j.due_at, j.id LIMIT 1) f"""  # noqa: S608 - constants


def _find_new_priority_sql(jobs: str, *, order: str) -> str:
    """Return SQL for a priority in a lane's range that has a job, other than the lane's own.

    It looks below and above the lane separately, and so avoids the lane's dead entries.
    """
    below, above = (
        f"""(SELECT j.priority FROM {jobs} AND j.queue = l.queue
      AND {side} AND j.due_at >= %(since)s ORDER BY {order} LIMIT 1)"""  # noqa: S608 - constants
        for side in (
            "l.lowest < l.priority AND j.priority >= l.lowest AND j.priority < l.priority",
            "l.highest > l.priority AND j.priority > l.priority AND j.priority <= l.highest",
        )
    )
    return f"COALESCE({below}, {above})"


# One row for each lane ``l`` of the queues that are not paused. Each lane also looks for jobs with
# unknown priorities, from ``lowest`` to ``highest``; see ``_divide_priorities``.
SELECT_LANES: Final = Statement(
    f"""
WITH served AS MATERIALIZED ({served_queues_sql(first_shelf="%(first_shelf)s")})
SELECT served.name, served.limited, served.hours, served.last_shelf, l.is_keyed, l.priority,
  jobs.last_due, jobs.next_due, {HAS_UNFINISHED_TYPE_PAUSE} AS any_type_pause, {{clock}} AS clock,
  served.began, jobs.due_at AS first_due, jobs.id AS first_id,
  (SELECT c.value FROM {{counter}} c WHERE c.name = 'shelves') AS newest_shelf,
  CASE WHEN l.is_keyed THEN {_find_new_priority_sql(UNSHELVED_JOBS, order="j.shelf, j.priority")}
    ELSE {_find_new_priority_sql(PLAIN_JOBS, order="j.priority")} END AS new_priority
FROM served JOIN unnest(%(lane_queues)s::text[], %(priorities)s::smallint[],
    %(are_keyed)s::boolean[], %(floors)s::timestamptz[], %(floor_ids)s::uuid[],
    %(lowest)s::smallint[], %(highest)s::smallint[])
  AS l(queue, priority, is_keyed, floor_due, floor_id, lowest, highest) ON l.queue = served.name
LEFT JOIN LATERAL ({_select_lane_sql(PLAIN_JOBS)}
  WHERE NOT l.is_keyed
  UNION ALL{_select_lane_sql(UNSHELVED_JOBS, shelf="j.shelf")}
  WHERE l.is_keyed) jobs ON true
""",  # noqa: S608 - constants
    _LaneRow,
)


class PartialSurveys(Struct):
    """Keeps the rows of a pump's last complete survey up to date, and its floors with them."""

    #: The queues that the pump serves, and the rows of those that are not paused.
    requested: frozenset[str] = frozenset()
    rows: dict[str, list[SurveyRow]] = field(default_factory=dict)
    #: The queues with notifications, and until when their senders suppress further ones.
    announced_until: dict[str, datetime] = field(default_factory=dict)
    #: The complete survey has covered the shelves before ``first_shelf``. Shelves are numbered in
    #: order, and ``newest_shelf`` is the highest number that any read has seen.
    first_shelf: int = PARKED_SHELF
    newest_shelf: int = PARKED_SHELF

    def note_announcements(self, session: Session, request: ClaimRequest, *, now: datetime) -> None:
        """Have the next surveys look at the levels in which the pump expects new jobs."""
        floors = session.get_state(Floors).queues
        for queue, priority in request.announced:
            if queue in floors:
                floors[queue].priorities.add(-priority)
                self.announced_until[queue] = now + HINT_THROTTLE_WINDOW

    def try_read(
        self,
        session: Session,
        request: ClaimRequest,
        *,
        expected: Sequence[tuple[str, int]],
        now: datetime,
    ) -> list[SurveyRow] | None:
        """Return a survey's rows, the newest last, or ``None`` if a complete survey is needed.

        ``expected`` has the levels for which a hint has announced a job. If one has no due job,
        that job may be below the floor, so the next complete survey is brought forward.
        """
        pace = session.get_state(SurveyPace)
        # A partial survey needs a recent complete one of the same queues, and a pump that can
        # afford to overlook a job for a while.
        may_be_partial = self.rows and request.may_overlook_for and not pace.is_due(now=now)
        if not (may_be_partial and self.requested == frozenset(request.queues)):
            return None
        queues = self._choose_queues(session, now=now)
        self._read(session, queues, now=now)
        if not all(self._has_due_job(queue, -priority) for queue, priority in expected):
            pace.hurry()
        # ``hurry`` may have made a complete survey due. And if all the queues that were read are
        # paused by now, no fresh row has come back to tell the claim the time.
        if pace.is_due(now=now) or self.rows.keys().isdisjoint(queues):
            return None
        return [row for rows in self.rows.values() for row in rows]

    def restart(
        self, session: Session, request: ClaimRequest, rows: Sequence[SurveyRow], *, now: datetime
    ) -> None:
        """Set the floors from the ``rows`` of a complete survey.

        Floors pay off only if complete surveys are slow, or if the pump has many queues. Finding
        them is part of the cost, so this decides in two steps. It finds them if surveys *may* be
        slow, and keeps them if the total confirms that. Otherwise, the next survey is complete too.
        """
        tuning = session.tuning
        pace = session.get_state(SurveyPace)
        cost = measure_cost(rows)
        interval = min(request.may_overlook_for, tuning.survey_every)
        has_many_queues = len(request.queues) > tuning.queues_always_surveyed
        may_be_slow = max(cost, pace.last_cost) >= tuning.slow_survey or pace.is_measurement_due
        pace.unmeasured_surveys += 1
        # An ``interval`` of zero means that the pump may overlook no job, and so cannot use floors.
        if interval and (has_many_queues or may_be_slow):
            self.requested = frozenset(request.queues)
            cost += self._find_floors(session, rows, now=now)
            pace.record(cost, tuning.survey_pace, interval=interval, now=now)
            if has_many_queues or pace.cost >= tuning.slow_survey:
                return
        self.rows = {}
        session.get_state(Floors).clear()

    def _find_floors(
        self, session: Session, rows: Sequence[SurveyRow], *, now: datetime
    ) -> timedelta:
        """Find the first job of each lane that has due jobs, and return how long that took."""
        floors = session.get_state(Floors)
        recent = JobPosition(now - session.tuning.commit_margin)
        self.rows = {}
        self.first_shelf = self.newest_shelf + 1
        for row in rows:
            self.rows.setdefault(row.name, []).append(row)
        floors.queues = {name: floors.queues.get(name) or QueueFloors(recent) for name in self.rows}
        # A lane with due jobs starts at the very beginning, and ``_read`` then raises its floor to
        # its first job. The others start at ``recent``, as a job is due just before its commit.
        for name, of_queue in self.rows.items():
            lanes = {
                Lane(name, row.priority, row.is_keyed): FIRST_POSITION if row.last_due else recent
                for row in of_queue
                if row.priority is not None
            }
            queue = floors.queues[name]
            if len(queue.priorities) > _MAX_KEPT_PRIORITIES:
                queue.priorities = {0}  # Start again from the default priority.
            queue.priorities.update(lane.priority for lane in lanes)
            queue.default = recent
            queue.lanes = lanes
            queue.has_shelves = of_queue[0].last_shelf is not None
        due = list(dict.fromkeys(row.name for row in rows if row.last_due))
        return measure_cost(self._read(session, due, now=now) if due else ())

    def _choose_queues(self, session: Session, *, now: datetime) -> list[str]:
        """Return the queues to read: all of them, or among many, those that may have due jobs.

        Without wake-up notifications, any queue may have new jobs, so all are read.
        """
        if len(self.rows) <= session.tuning.queues_always_surveyed or not session.hints:
            return list(self.rows)
        announced = self.announced_until
        self.announced_until = {name: until for name, until in announced.items() if until > now}
        chosen = [
            name
            for name, rows in self.rows.items()
            if name in announced or _may_have_due_jobs(rows, now=now)
        ]
        # Any queue will do to read the clock and the pauses.
        return chosen or [next(iter(self.rows))]

    def _has_due_job(self, queue: str, priority: int) -> bool:
        return any(row.last_due and row.priority == priority for row in self.rows.get(queue, ()))

    def _read(self, session: Session, queues: list[str], *, now: datetime) -> list[SurveyRow]:
        """Replace the rows of these queues, and raise their floors. Return what was read."""
        floors = session.get_state(Floors)
        margin = session.tuning.commit_margin
        lanes = {
            Lane(name, priority, is_keyed): around
            for name in queues
            for priority, around in _divide_priorities(floors.queues[name].priorities).items()
            for is_keyed in (False, True)
        }
        parameters = {
            "queues": queues,
            "lane_queues": [lane.queue for lane in lanes],
            "priorities": [lane.priority for lane in lanes],
            "are_keyed": [lane.is_keyed for lane in lanes],
            **floor_parameters(map(floors.of_lane, lanes)),
            "lowest": [lowest for lowest, _highest in lanes.values()],
            "highest": [highest for _lowest, highest in lanes.values()],
            "since": min(floors.queues[name].default.due_at for name in queues),
            "first_shelf": self.first_shelf,
            "recent": now - 2 * margin,
            "now": now,
            **environment_sql_parameters(session),
        }
        found = session.executor.fetch(SELECT_LANES, parameters)
        # The statement sees only new shelves, so keep each queue's last one from its old rows. A
        # queue that is paused by now gets no new rows, and so drops out.
        last_shelves = {name: self.rows.pop(name)[0].last_shelf for name in queues}
        recent = JobPosition(now - margin)
        for row, first_due, first_id, newest_shelf, new_priority in found:
            assert row.priority is not None
            first = JobPosition(first_due, first_id.int) if first_due and first_id else None
            queue = floors.queues[row.name]
            last_shelf = row.last_shelf or last_shelves[row.name]
            # The floor rises to the lane's first job, but never beyond the commit margin.
            queue.lanes[Lane(row.name, row.priority, row.is_keyed)] = min(first or recent, recent)
            queue.has_shelves = last_shelf is not None
            self.rows.setdefault(row.name, []).append(
                # As in a complete survey, a row without a priority stands for no level.
                row._replace(last_shelf=last_shelf, priority=row.priority if first else None)
            )
            self.newest_shelf = newest_shelf or PARKED_SHELF
            if new_priority is not None:
                queue.priorities.add(new_priority)
        # A priority that was just found has no rows yet, so its queue is read again.
        if changed := {each.lane.name for each in found if each.new_priority is not None}:
            self._read(session, sorted(changed), now=now)
        return [each.lane for each in found]


def _divide_priorities(known: Collection[int]) -> dict[int, tuple[int, int]]:
    """Divide all priorities into ranges, each of which has one of the ``known`` ones.

    With 0 and 5 known, the range of 0 is everything up to 0, and that of 5 is everything from 1 on.
    The lanes of each known priority search its range for new ones, so that none is missed.
    """
    ordered = sorted(known)
    # Each range ends at its known priority, except that the last one goes on to the end. The bounds
    # are negated, like all stored priorities.
    lowest = [-MAX_PRIORITY, *(each + 1 for each in ordered[:-1])]
    highest = [*ordered[:-1], -MIN_PRIORITY]
    return dict(zip(ordered, zip(lowest, highest, strict=True), strict=True))


def _may_have_due_jobs(rows: Iterable[SurveyRow], *, now: datetime) -> bool:
    return any(
        row.last_due or row.last_shelf is not None or (row.next_due and row.next_due <= now)
        for row in rows
    )
