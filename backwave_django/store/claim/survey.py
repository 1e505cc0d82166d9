"""The survey of scheduled jobs: the lanes of the served queues, each with its first due time."""

from collections.abc import Mapping, Sequence
from datetime import datetime, timedelta
from functools import cache
from itertools import islice, pairwise
from typing import Any, Final, NamedTuple

from backwave_django.core.bounds import MAX_KEYS_PER_CLAIM
from backwave_django.core.limits.keys import Declared, queue_key
from backwave_django.core.limits.windows import UnreadableWindow, stored_window
from backwave_django.logs import SafeLogger
from backwave_django.store.claim.crowds import SAMPLE, Crowds
from backwave_django.store.claim.lanes import Cursors, Survey
from backwave_django.store.claim.reservations import reserving_lanes
from backwave_django.store.claim.rotation import in_round
from backwave_django.store.sql.executor import Executor
from backwave_django.store.sql.rows import Lane
from backwave_django.store.sql.session import Session
from backwave_django.store.sql.statements import Statement
from backwave_django.store.sql.steps import SkipScan, for_each

logger = SafeLogger("backwave.store")


class _Served(NamedTuple):
    """A row for a queue that is not paused, with one priority of its jobs without a limit key.

    ``limited`` means that an operator has set a limit or a window. ``hours`` is that window.
    ``last_share`` is ``None`` if no scheduled job has a limit key, and empty if none has a share.
    Otherwise it is the greatest share.
    """

    name: str
    limited: bool
    hours: str | None
    last_share: str | None
    priority: int | None
    first_due: datetime | None
    clock: datetime
    began: datetime


class _Keyed(NamedTuple):
    """A row with the first due time of the jobs with one share, limit key and priority."""

    share: str
    limit_key: str
    priority: int
    first_due: datetime


class _Unkeyed(NamedTuple):
    priority: int
    first_due: datetime


SERVED: Final = for_each(
    "queues",
    """
SELECT s.value AS name,
  q."window" IS NOT NULL OR EXISTS (SELECT 1 FROM {limit} c WHERE c.key = {key_of:%(value)s})
    AS limited,
  q."window" AS hours,
  (SELECT j.share FROM {job} j{index:backwave_job_claim_shares}
    WHERE j.state = 'scheduled' AND j.queue = %(value)s
      AND (j.share > '' OR j.share = '' AND j.limit_key IS NOT NULL)
    ORDER BY j.share DESC, j.limit_key DESC LIMIT 1) AS last_share,
  NULL AS priority, NULL AS first_due, {clock} AS clock, {clock} AS began
FROM (SELECT %(value)s AS value) s LEFT JOIN {queue} q ON q.name = %(value)s
WHERE q.name IS NULL OR NOT q.paused OR q.paused_until <= %(now)s
""",
    _Served,
)
_UNKEYED: Final = SkipScan(
    "SELECT j.priority, j.due_at AS first_due FROM {job} j{index:backwave_job_claim}"
    " WHERE j.state = 'scheduled' AND j.limit_key IS NULL AND j.queue = %(name)s",
    _Unkeyed,
    by=("priority",),
    then="due_at",
)


def _plain_in_steps(executor: Executor, parameters: Mapping[str, Any]) -> list[_Served]:
    served = SERVED(executor, parameters)
    return served + [
        row._replace(**lane._asdict())
        for row in served
        for lane in _UNKEYED(executor, {"name": row.name})
    ]


PLAIN: Final = Statement(
    """
WITH RECURSIVE served(name, limited, hours, last_share) AS (
  SELECT s.value, q."window" IS NOT NULL
      OR EXISTS (SELECT 1 FROM {limit} c WHERE c.key = {key_of:s.value}),
    q."window",
    (SELECT j.share FROM {job} j{index:backwave_job_claim_shares}
      WHERE j.state = 'scheduled' AND j.limit_key IS NOT NULL AND j.queue = s.value
      ORDER BY j.share DESC LIMIT 1)
  FROM {texts:queues} LEFT JOIN {queue} q ON q.name = s.value
  WHERE q.name IS NULL OR NOT q.paused OR q.paused_until <= %(now)s),
lane(queue, priority) AS (  -- step by step, over however many jobs there are
  SELECT served.name, (SELECT min(j.priority) FROM {job} j{index:backwave_job_claim}
    WHERE j.state = 'scheduled' AND j.limit_key IS NULL AND j.queue = served.name) FROM served
  UNION ALL
  SELECT lane.queue, (SELECT min(j.priority) FROM {job} j{index:backwave_job_claim}
    WHERE j.state = 'scheduled' AND j.limit_key IS NULL AND j.queue = lane.queue
      AND j.priority > lane.priority)
  FROM lane WHERE lane.priority IS NOT NULL)
SELECT served.name, served.limited, served.hours, served.last_share, lane.priority,
  (SELECT min(j.due_at) FROM {job} j{index:backwave_job_claim}
    WHERE j.state = 'scheduled' AND j.limit_key IS NULL AND j.queue = lane.queue
      AND j.priority = lane.priority) AS first_due,
  {clock} AS clock, COALESCE({now}, {clock}) AS began
FROM served LEFT JOIN lane ON lane.queue = served.name AND lane.priority IS NOT NULL
""",
    _Served,
    stepwise=_plain_in_steps,
)
# One index holds the keyed jobs of a queue by share, limit key and priority. ORDER BY names all
# three, so that the planner must choose it. Any other index would read all jobs of a share.
_KEYED: Final = """
WITH RECURSIVE lane(share, limit_key, priority) AS (
  (SELECT j.share, j.limit_key, j.priority FROM {{job}} j WHERE j.state = 'scheduled'
    AND j.queue = %(queue)s AND j.limit_key IS NOT NULL AND {bounds}
    ORDER BY j.share, j.limit_key, j.priority LIMIT 1)
  UNION ALL
  SELECT following.share, following.limit_key, following.priority FROM lane CROSS JOIN LATERAL (
    SELECT j.share, j.limit_key, j.priority FROM {{job}} j WHERE j.state = 'scheduled'
      AND j.queue = %(queue)s AND j.limit_key IS NOT NULL AND {further}
      AND (j.share, j.limit_key, j.priority) > (lane.share, lane.limit_key, lane.priority)
    ORDER BY j.share, j.limit_key, j.priority LIMIT 1) following)
SELECT lane.share, lane.limit_key, lane.priority, (SELECT min(j.due_at) FROM {{job}} j
  WHERE j.state = 'scheduled' AND j.limit_key IS NOT NULL AND j.queue = %(queue)s
    AND j.share = lane.share AND j.limit_key = lane.limit_key AND j.priority = lane.priority
  ) AS first_due
FROM lane LIMIT %(most)s
"""
# Without LATERAL, a step can return only one value: the ID of the next lane's first job. SQLite
# searches an index by several columns only if the other side has no type, hence the +. It also
# reads all entries that equal those columns, so the date in 9999 skips the rest of the lane.
_BY_ROW: Final = """
WITH RECURSIVE lane(id) AS (
  SELECT (SELECT j.id FROM {{job}} j{{index:backwave_job_claim_shares}} WHERE j.state = 'scheduled'
    AND j.queue = %(queue)s AND j.limit_key IS NOT NULL AND {bounds}
    ORDER BY j.share, j.limit_key, j.priority, j.due_at LIMIT 1)
  UNION ALL
  SELECT (SELECT j.id FROM {{job}} j{{index:backwave_job_claim_shares}} WHERE j.state = 'scheduled'
      AND j.queue = %(queue)s AND j.limit_key IS NOT NULL AND {further}
      AND (j.share, j.limit_key, j.priority, j.due_at)
        > (+f.share, +f.limit_key, +f.priority, '9999-12-31')
    ORDER BY j.share, j.limit_key, j.priority, j.due_at LIMIT 1)
  FROM lane JOIN {{job}} f ON f.id = lane.id LIMIT %(most)s)
SELECT f.share, f.limit_key, f.priority, f.due_at AS first_due
FROM lane JOIN {{job}} f ON f.id = lane.id
"""


def _keyed(bounds: str, further: str, *, simply: str) -> Statement[_Keyed]:
    """Return a query for the limit keys with jobs within ``bounds`` (on MySQL: ``simply``)."""
    by = ("limit_key", "priority")
    scan = SkipScan(
        "SELECT j.share, j.limit_key, j.priority, j.due_at AS first_due"  # noqa: S608 - constants
        " FROM {job} j{index:backwave_job_claim_shares} WHERE j.state = 'scheduled'"
        f" AND j.queue = %(queue)s AND j.limit_key IS NOT NULL AND {simply}",
        _Keyed,
        by=by if simply.startswith("j.share =") else ("share", *by),
        then="due_at",
    )
    return Statement(
        _KEYED.format(bounds=bounds, further=further),
        _Keyed,
        without_lateral=_BY_ROW.format(bounds=bounds, further=further),
        stepwise=lambda executor, given: list(islice(scan(executor, given), given["most"])),
    )


# Given two lower bounds on one column, PostgreSQL may search from the lower one, and each step
# would read all earlier keys again. So later steps omit the cursor, which they have passed.
KEYS_AFTER: Final = _keyed(
    "j.share <= '' AND (j.share, j.limit_key, j.priority) > ('', %(cursor)s, 32767)",
    "j.share <= ''",
    simply="j.share = '' AND j.limit_key > %(cursor)s",
)
_KEYS_UP_TO: Final = _keyed(
    *["(j.share, j.limit_key) <= ('', %(cursor)s)"] * 2,
    simply="j.share = '' AND j.limit_key <= %(cursor)s",
)
KEYS_BETWEEN: Final = _keyed(
    "(j.share, j.limit_key, j.priority) > ('', %(cursor)s, 32767)"
    " AND (j.share, j.limit_key) <= ('', %(key)s)",
    "(j.share, j.limit_key) <= ('', %(key)s)",
    simply="j.share = '' AND j.limit_key > %(cursor)s AND j.limit_key <= %(key)s",
)
_SORTED: Final = Statement("SELECT s.value FROM {texts:names} ORDER BY s.value")
_REST_OF_SHARE: Final = _keyed(
    "j.share = %(cursor)s AND (j.limit_key, j.priority) > (%(key)s, 32767)",
    "j.share = %(cursor)s",
    simply="j.share = %(cursor)s AND j.limit_key > %(key)s",
)
SHARES_AFTER: Final = _keyed("j.share > %(cursor)s", "true", simply="j.share > %(cursor)s")
_UP_TO: Final = "j.share > '' AND j.share <= %(cursor)s"
_SHARES_UP_TO: Final = _keyed(_UP_TO, "j.share <= %(cursor)s", simply=_UP_TO)


def survey(
    session: Session,
    queues: Sequence[str],
    *,
    declared: Declared,
    cursors: Cursors,
    now: datetime,
) -> Survey:
    """Find the subqueues with scheduled jobs in ``queues``, except in paused or closed queues.

    This takes one statement, plus about two for each queue with limit keys, and two for each queue
    with shares.
    """
    rows = session.executor.fetch(PLAIN, {"queues": list(queues), "now": now})
    place = {queue: number for number, queue in enumerate(queues)}
    limited = frozenset(
        row.name for row in rows if row.limited or _has_declared_limit(row.name, declared)
    )
    windows = {row.name: row.hours or declared.windows.get(row.name) for row in rows}
    closed = _find_closed_queues(windows, now=now)
    lanes = [
        Lane(row.name, row.priority, None, row.first_due)
        for row in rows
        if row.priority is not None and row.name not in closed
    ]
    keys_reached: list[str] = []
    shares_reached: list[str] = []
    shares = {row.name: row.last_share for row in rows if row.name not in closed}
    for queue, last_share in shares.items():
        if last_share is not None:
            keyed = _keys(session, queue, cursor=cursors.key)
            keys_reached += _last_complete([lane.key or "" for lane in keyed])
            lanes += [*keyed[:MAX_KEYS_PER_CLAIM], *_samples(session, queue)]
        if last_share:
            after, up_to = _shares(session, queue, cursor=cursors.share)
            looked_at = [*after, *up_to][: MAX_KEYS_PER_CLAIM + 1]
            shares_reached += _last_complete([f"{lane.share}\0{lane.key}" for lane in looked_at])
            # Jobs without a share have their turn between the last share and the first.
            lanes = [*after[:MAX_KEYS_PER_CLAIM], *lanes]
            lanes += up_to[: max(0, MAX_KEYS_PER_CLAIM - len(after))]
    if keys_reached or shares_reached or session.memory(Crowds).known:
        lanes += _reserving_besides(session, lanes, list(shares), now=now)
    # Stable: keys and shares stay in their rotations.
    lanes.sort(key=lambda lane: (place[lane.queue], lane.priority))
    if not rows:
        return Survey(lanes, limited, clock=session.clock(), cost=timedelta(0))
    used = {row.name for row in rows if (row.last_share, row.priority) != (None, None)}
    opens_at = min((at for queue, at in closed.items() if queue in used), default=None)
    # The last row's clock was read when the whole survey was done.
    last = rows[-1]
    return Survey(
        lanes,
        limited,
        clock=session.clock_of(last.clock),
        cost=last.clock - last.began,
        opens_at=opens_at,
        reached=Cursors(
            _first(keys_reached, after=cursors.key), _first(shares_reached, after=cursors.share)
        ),
    )


def _reserving_besides(
    session: Session, lanes: Sequence[Lane], queues: Sequence[str], *, now: datetime
) -> list[Lane]:
    """Return further subqueues whose jobs have reserved a start, so that it is not wasted."""
    listed = {lane._replace(first_due=None) for lane in lanes}
    reserving = reserving_lanes(session, queues, now=now)
    return [lane for lane in reserving if lane._replace(first_due=None) not in listed]


def _keys(session: Session, queue: str, *, cursor: str) -> list[Lane]:
    """Return a queue's subqueues with a limit key after ``cursor``, except large blocked sets."""
    crowds = session.memory(Crowds).of(queue)
    if not crowds:
        after, up_to = _rotation(session, queue, (KEYS_AFTER, _KEYS_UP_TO), cursor=cursor)
        return after + up_to
    # Only the database knows where the cursor stands in its collation.
    names = list({cursor, "", *(name for family in crowds for name in family[:2])})
    order = [name for (name,) in session.executor.fetch(_SORTED, {"names": names})]
    skipped = {n for low, high, _ in crowds for n in order[order.index(low) : order.index(high)]}
    ranges, first = list(pairwise([*order, ""])), order.index(cursor)
    ranges = [each for each in (*ranges[first:], *ranges[:first]) if each[0] not in skipped]
    return _ranges(session, queue, ranges, most=MAX_KEYS_PER_CLAIM + 1)


def _samples(session: Session, queue: str) -> list[Lane]:
    """Return a few subqueues from each large set of limit keys that one full limit blocks."""
    crowds, lanes = session.memory(Crowds), []
    for family, cursor in crowds.of(queue).items():
        sample = _ranges(session, queue, [(cursor, family.high), (family.low, cursor)], most=SAMPLE)
        crowds.ends[queue, family] = (sample[-1].key if sample else None) or family.low
        lanes += sample
    return lanes


def _ranges(
    session: Session, queue: str, ranges: Sequence[tuple[str, str]], *, most: int
) -> list[Lane]:
    """Return up to ``most`` subqueues whose limit keys are in ``ranges``. An empty end is open."""
    rows: list[_Keyed] = []
    for after, up_to in ranges:
        if len(rows) < most:
            parameters = {"queue": queue, "cursor": after, "key": up_to, "most": most - len(rows)}
            rows += session.executor.fetch(KEYS_BETWEEN if up_to else KEYS_AFTER, parameters)
    return [Lane(queue, row.priority, row.limit_key, row.first_due) for row in rows]


def _shares(session: Session, queue: str, *, cursor: str) -> list[list[Lane]]:
    """Return two lists of a queue's subqueues: with shares after ``cursor``, and up to it.

    A share may have more limit keys than one claim examines. So the cursor may name a key too,
    after a NUL character.
    """
    share, _, key = cursor.partition("\0")
    after, up_to = _rotation(session, queue, (SHARES_AFTER, _SHARES_UP_TO), cursor=share)
    if key:
        (rest,) = _rotation(session, queue, (_REST_OF_SHARE,), cursor=share, key=key)
        after = rest + after
    return [after, up_to]


def _last_complete(names: Sequence[str]) -> list[str]:
    """Return a list with the last of ``names`` that a claim fully examines, or none if all fit.

    ``names`` are limit keys or shares. If the first alone is too large for one claim, it is
    returned anyway, so that the next claim moves on.
    """
    if len(names) <= MAX_KEYS_PER_CLAIM:
        return []
    following = names[MAX_KEYS_PER_CLAIM]
    return [name for name in names if name != following][-1:] or [following]


def _first(reached: Sequence[str], *, after: str) -> str:
    """Return the earliest limit key or share at which a queue's search stopped, to resume there."""
    return min(reached, key=lambda name: in_round(name, after=after), default="")


def _has_declared_limit(queue: str, declared: Declared) -> bool:
    """Return whether code or settings limit a queue, or give it a window."""
    return queue_key(queue) in declared.limits.caps or queue in declared.windows


def _find_closed_queues(windows: Mapping[str, str | None], *, now: datetime) -> dict[str, datetime]:
    """Return the queues that are outside their windows, with when they open."""
    known = {queue: stored_window(text) for queue, text in windows.items() if text is not None}
    for queue, window in known.items():
        if isinstance(window, UnreadableWindow):
            warn(f"queue {queue} stays closed", f"window {window.text!r}", window.problem)
    opening = {queue: window.opens_at(now) for queue, window in known.items()}
    return {queue: at for queue, at in opening.items() if at is not None}


@cache
def warn(consequence: str, what: str, problem: str) -> None:
    """Log, once, that a stored value cannot be read, and the consequence."""
    logger.error("%s: its %s cannot be read: %s", consequence, what, problem)


def _rotation(
    session: Session,
    queue: str,
    statements: Sequence[Statement[_Keyed]],
    *,
    cursor: str,
    key: str = "",
) -> list[list[Lane]]:
    """Run ``statements`` in order, and return each one's subqueues until a claim has enough."""
    found: list[list[Lane]] = []
    left = MAX_KEYS_PER_CLAIM + 1
    for statement in statements:
        # Nothing comes before the first name.
        needed = left > 0 and (cursor or not found)
        parameters = {"queue": queue, "cursor": cursor, "key": key, "most": left}
        rows = session.executor.fetch(statement, parameters) if needed else []
        left -= len(rows)
        found.append([Lane(queue, row[2], row[1], row[3], row[0]) for row in rows])
    return found
