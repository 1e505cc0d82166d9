"""Counts of jobs, up to a limit.

Each count walks one index and stops at ``CAP``, so that it costs the same on any table.
"""

from collections.abc import Collection, Mapping, Sequence
from datetime import datetime
from typing import Final, NamedTuple

from backwave_django.core.bounds import MAX_COUNTED
from backwave_django.core.lifecycle.states import JobState
from backwave_django.monitor.formats import format_number
from backwave_django.store import default_store
from backwave_django.store.sql.statements import Statement
from backwave_django.store.sql.steps import for_each

CAP: Final = MAX_COUNTED


class Capped(NamedTuple):
    """A count that stops at ``CAP``, and then prints as "10,000+"."""

    number: int
    more: bool

    def __str__(self) -> str:
        return f"{format_number(self.number)}+" if self.more else format_number(self.number)

    def __bool__(self) -> bool:
        return self.number > 0


class LaneCounts(NamedTuple):
    """The numbers of due, later and running jobs in a queue, and the oldest counted due time."""

    due: Capped
    later: Capped
    running: Capped
    oldest_due: datetime | None


ZERO: Final = Capped(0, more=False)
NOTHING: Final = LaneCounts(ZERO, ZERO, ZERO, None)


class _Lane(NamedTuple):
    """A queue's row of job counts, with the oldest due time without and with a limit key."""

    name: str
    due: int
    later: int
    running: int
    oldest_due: datetime | None
    oldest_keyed_due: datetime | None


def _count(rows: str) -> str:
    return f"(SELECT count(*) FROM ({rows} LIMIT {CAP + 1}) AS counted)"  # noqa: S608 - constants


# A statement can use a partial index only if it repeats the index's condition. So scheduled jobs
# are counted in two halves, with and without a limit key. Jobs that wait for parents are found by
# their open edges, because no index has their state.
_HALVES: Final = ("limit_key IS NULL", "limit_key IS NOT NULL")
_SCHEDULED: Final = "SELECT due_at FROM {job} WHERE state = 'scheduled' AND "
_LIVE: Final = {
    JobState.SCHEDULED: " + ".join(_count(_SCHEDULED + half) for half in _HALVES),
    JobState.AWAITING: _count(
        "SELECT DISTINCT e.child_id AS one FROM {dependency} e WHERE {open:e}"
    ),
    JobState.LEASED: _count("SELECT id FROM {job} WHERE state = 'leased'"),
}
_ENDED: Final = "SELECT id FROM {{job}} WHERE state = '{state}' AND state IN {{terminal}}"
_STATES: Final = Statement(
    "SELECT "
    + ", ".join(
        f"{_LIVE.get(state) or _count(_ENDED.format(state=state))} AS {state}" for state in JobState
    )
)


def _of_queue(condition: str) -> tuple[str, str]:
    """Return SQL for a queue's jobs that meet ``condition``: without and with a limit key."""
    first, second = (f"{_SCHEDULED}{half} AND queue = s.value AND {condition}" for half in _HALVES)
    return first, second


def _counts_by_queue(is_due: str) -> Statement[_Lane]:
    plain, keyed = _of_queue(is_due)
    select = f"""
SELECT s.value AS name, {_count(plain)} + {_count(keyed)} AS due,
  {" + ".join(map(_count, _of_queue("due_at > %(now)s")))} AS later,
  {_count("SELECT id FROM {lease} WHERE queue = s.value")} AS running,
  (SELECT min(due_at) FROM ({plain} LIMIT {CAP + 1}) AS due) AS oldest_due,
  (SELECT min(due_at) FROM ({keyed} LIMIT {CAP + 1}) AS due) AS oldest_keyed_due
"""  # noqa: S608 - constants
    return Statement(
        select + "FROM {texts:queues}",
        _Lane,
        stepwise=for_each("queues", select.replace("s.value", "%(value)s"), _Lane),
    )


_LANES: Final = _counts_by_queue("due_at <= %(now)s")
# This form has to read the jobs' rows, where the first one needs only their indexes.
_UNPAUSED_LANES: Final = _counts_by_queue("due_at <= %(now)s AND NOT wire_name {any:paused}")


class _Timings(NamedTuple):
    due: int
    delayed: int
    retrying: int


def _by(index: str) -> str:
    return _SCHEDULED.replace("{job}", f"{{job}}{{index:{index}}}")


def _count_halves(condition: str) -> str:
    # The order is that of an index, which keeps the planner from scanning the table.
    indexes = ("backwave_job_claim", "backwave_job_claim_keyed")
    return " + ".join(
        _count(f"{_by(index)}{half} AND {condition} ORDER BY queue")
        for index, half in zip(indexes, _HALVES, strict=True)
    )


_RETRYING: Final = _by("backwave_job_failing") + "state IN {may_fail} AND fingerprint IS NOT NULL"
TIMINGS: Final = Statement(
    f"""
SELECT {_count_halves("due_at <= %(now)s")} AS due,
  {_count_halves("due_at > %(now)s AND fingerprint IS NULL")} AS {{name:delayed}},
  {_count(_RETRYING + " AND due_at > %(now)s ORDER BY wire_name")} AS retrying
""",
    _Timings,
)


def timing_counts(*, now: datetime) -> dict[str, Capped]:
    """Return how many scheduled jobs are due, delayed and retrying, in one statement."""
    (counts,) = default_store().executor.fetch(TIMINGS, {"now": now})
    return {name: _count_capped(number) for name, number in counts._asdict().items()}


class TypeCount(NamedTuple):
    """The number of jobs of one type in one state."""

    state: str
    wire_name: str
    number: int


_TYPES: Final = Statement(
    " UNION ALL ".join(
        f"SELECT '{state}' AS state, wire_name, count(*) AS number FROM (SELECT wire_name "  # noqa: S608 - constants
        f"FROM {{job}} WHERE state = '{state}' {index} LIMIT {CAP}) AS counted GROUP BY wire_name"
        # Each order is that of an index, which keeps the planner from scanning the table.
        for state, index in (
            (JobState.SCHEDULED, f"AND {_HALVES[0]} ORDER BY queue"),
            (JobState.SCHEDULED, f"AND {_HALVES[1]} ORDER BY queue"),
            (JobState.LEASED, "ORDER BY id"),
            (JobState.DEAD_LETTERED, "AND state IN {terminal} ORDER BY terminal_at DESC"),
        )
    ),
    TypeCount,
)


def type_counts() -> list[TypeCount]:
    """Count scheduled, running and dead-lettered jobs by type. Add up rows that repeat a pair."""
    return default_store().executor.fetch(_TYPES, {})


def job_counts() -> dict[JobState, Capped]:
    """Return how many jobs are in each state, in one statement."""
    (counts,) = default_store().executor.fetch(_STATES, {})
    return dict(zip(JobState, map(_count_capped, counts), strict=True))


def lane_counts(
    queues: Sequence[str], *, paused_types: Collection[str] = (), now: datetime
) -> Mapping[str, LaneCounts]:
    """Return the counts of due, later and running jobs in each of ``queues``, in one statement.

    Jobs of the ``paused_types`` do not count as due.
    """
    if not queues:
        return {}
    parameters = {"queues": list(queues), "paused": list(paused_types), "now": now}
    lanes = default_store().executor.fetch(_UNPAUSED_LANES if paused_types else _LANES, parameters)
    return {
        lane.name: LaneCounts(
            _count_capped(lane.due),
            _count_capped(lane.later),
            _count_capped(lane.running),
            min(filter(None, (lane.oldest_due, lane.oldest_keyed_due)), default=None),
        )
        for lane in lanes
    }


def _count_capped(found: int) -> Capped:
    return Capped(min(found, CAP), more=found > CAP)
