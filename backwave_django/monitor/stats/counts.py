"""Counts of jobs, up to a limit.

Each count walks one index and stops at ``COUNT_LIMIT``, so that it costs the same on any table.

A scheduled job is either *due* or *later*. The real due time of a parked job is in the
``ParkedJob`` table.
"""

from collections.abc import Collection, Mapping, Sequence
from datetime import datetime
from typing import Final, NamedTuple

from backwave_django.core.bounds import MAX_ROWS_COUNTED_PER_PAGE
from backwave_django.core.lifecycle.states import JobState
from backwave_django.core.lifecycle.trials import TrialStage
from backwave_django.monitor.formats import format_number
from backwave_django.store import default_store
from backwave_django.store.sql.statements import Statement, fill_sql
from backwave_django.store.sql.steps import select_for_each_item

COUNT_LIMIT: Final = MAX_ROWS_COUNTED_PER_PAGE


class CappedCount(NamedTuple):
    """A count that stops at ``COUNT_LIMIT``, and then prints as "10,000+"."""

    number: int
    more: bool

    def __str__(self) -> str:
        return f"{format_number(self.number)}+" if self.more else format_number(self.number)

    def __bool__(self) -> bool:
        return self.number > 0


class QueueCounts(NamedTuple):
    """The numbers of due, later and running jobs in a queue.

    ``running`` counts slots, so the jobs of a shared call count once. ``followers`` has the others.
    ``oldest_due`` is when the longest wait began, among the due jobs that were counted.
    ``awaiting_trial`` counts the suspects of a crash that have a slot, but are not running yet.
    """

    due: CappedCount
    later: CappedCount
    running: CappedCount
    oldest_due: datetime | None
    awaiting_trial: int = 0
    #: The ``later`` jobs whose type is paused. Pumps postpone these when they become due.
    of_paused_types: CappedCount = CappedCount(0, more=False)
    followers: int = 0

    @property
    def running_jobs(self) -> CappedCount:
        """The running jobs, including those that share another job's call."""
        return self.running._replace(number=self.running.number + self.followers)

    @property
    def later_unpaused(self) -> CappedCount:
        """The ``later`` jobs without those of paused types."""
        return self.later._replace(number=max(self.later.number - self.of_paused_types.number, 0))


ZERO: Final = CappedCount(0, more=False)
EMPTY_QUEUE_COUNTS: Final = QueueCounts(ZERO, ZERO, ZERO, None)


class _QueueCountsRow(NamedTuple):
    """A result row with the job counts of one queue.

    It has two oldest due times: one for jobs without a limit key, and one for jobs with one.
    """

    name: str
    due: int
    later: int
    of_paused_types: int
    leased: int
    awaiting_trial: int
    followers: int
    oldest_due: datetime | None
    oldest_keyed_due: datetime | None
    #: The number of ended pauses whose jobs may still be parked, in any queue.
    ended_pauses: int


def _count_sql(select_sql: str) -> str:
    return f"(SELECT count(*) FROM ({select_sql} LIMIT {COUNT_LIMIT + 1}) AS counted)"  # noqa: S608 - constants


# A statement can use a partial index only if it repeats the index's condition. So scheduled jobs
# are counted in two halves, with and without a limit key. No index has the state of the jobs that
# wait for parents, so they are found by their unsettled ``Dependency`` rows.
_LIMIT_KEY_CONDITIONS: Final = ("limit_key IS NULL", "limit_key IS NOT NULL")
_SELECT_SCHEDULED_PREFIX: Final = "SELECT due_at FROM {job} WHERE state = 'scheduled' AND "
_COUNT_LIVE_JOBS: Final = {
    JobState.SCHEDULED: " + ".join(
        _count_sql(_SELECT_SCHEDULED_PREFIX + half) for half in _LIMIT_KEY_CONDITIONS
    ),
    JobState.AWAITING: _count_sql(
        "SELECT DISTINCT e.child_id AS one FROM {dependency} e WHERE {open:e}"
    ),
    JobState.LEASED: _count_sql("SELECT id FROM {job} WHERE state = 'leased'"),
}
_SELECT_ENDED: Final = "SELECT id FROM {{job}} WHERE state = '{state}' AND state IN {{terminal}}"
_COUNT_JOBS_BY_STATE: Final = Statement(
    "SELECT "
    + ", ".join(
        f"{_COUNT_LIVE_JOBS.get(state) or _count_sql(_SELECT_ENDED.format(state=state))} AS {state}"
        for state in JobState
    )
)


def _select_queue_jobs_sql(condition: str, *, columns: str = "due_at") -> list[str]:
    """Return SQL for a queue's jobs that meet ``condition``: without and with a limit key."""
    return [
        f"SELECT {columns} FROM {{job}} WHERE state = 'scheduled' AND {key_condition}"  # noqa: S608 - constants
        f" AND queue = {{queue_name}} AND {condition}"
        for key_condition in _LIMIT_KEY_CONDITIONS
    ]


#: The pause ``t`` of a job type is over, but pumps have not yet made all of its jobs due again.
_HAS_PAUSE_ENDED: Final = "t.is_finished = {false} AND t.paused_until <= %(now)s"
# An interrupted job keeps its due time, and with that its place in the queue. But it has only been
# waiting since its last attempt ended. The job's row has the alias ``due``.
_INTERRUPTED_AT: Final = """(SELECT max(o.finished_at) FROM {outcome} o
  WHERE o.job_id = due.id AND o.finished_at > due.due_at)"""
WAITING_SINCE: Final = f"COALESCE({_INTERRUPTED_AT}, due.due_at)"


def _oldest_wait_sql(select_sql: str) -> str:
    """Return SQL for when the longest wait began among the jobs of ``select_sql``.

    It reads the attempts of only the oldest job, unless that one was interrupted.
    """
    jobs = f"({select_sql} LIMIT {COUNT_LIMIT + 1}) AS due"
    return f"""(SELECT CASE WHEN {_INTERRUPTED_AT} IS NULL THEN due.due_at
    ELSE (SELECT min({WAITING_SINCE}) FROM {jobs}) END
  FROM (SELECT id, due_at FROM {jobs} ORDER BY due_at LIMIT 1) AS due)"""  # noqa: S608 - constants


def _count_later_jobs_of_paused_types_sql() -> str:
    """Return SQL that looks only at those later jobs that are counted."""
    return " + ".join(
        f"(SELECT count(*) FROM ({select} LIMIT {COUNT_LIMIT + 1}) AS counted"  # noqa: S608 - constants
        " WHERE wire_name {any:paused})"
        for select in _select_queue_jobs_sql("due_at > %(now)s", columns="wire_name")
    )


def _build_queue_counts_query(
    due_condition: str, *, paused_count: str = "0"
) -> Statement[_QueueCountsRow]:
    """Build the statement that returns a ``_QueueCountsRow`` for each of the ``queues``."""
    unkeyed, keyed = _select_queue_jobs_sql(due_condition, columns="id, due_at")
    # A lease with a ``leader`` shares another job's batch call, and takes no slot.
    leases = "SELECT id FROM {lease} WHERE queue = {queue_name} AND leader IS NULL"
    waiting_leases = f"{leases} AND trial = '{TrialStage.WAITING}'"
    select = f"""
SELECT {{queue_name}} AS name,
  {" + ".join(map(_count_sql, _select_queue_jobs_sql(due_condition)))} AS due,
  {" + ".join(map(_count_sql, _select_queue_jobs_sql("due_at > %(now)s")))} AS later,
  {paused_count} AS of_paused_types,
  {_count_sql(leases)} AS leased,
  {_count_sql(waiting_leases)} AS awaiting_trial,
  (SELECT count(l.leader) FROM {{lease}} l WHERE l.queue = {{queue_name}}) AS followers,
  {_oldest_wait_sql(unkeyed)} AS oldest_due,
  {_oldest_wait_sql(keyed)} AS oldest_keyed_due,
  (SELECT count(*) FROM {{type_pause}} t WHERE {_HAS_PAUSE_ENDED}) AS ended_pauses
"""  # noqa: S608 - constants
    return Statement(
        fill_sql(select, queue_name="s.value") + "FROM {texts:queues}",
        _QueueCountsRow,
        stepwise=select_for_each_item(
            "queues", fill_sql(select, queue_name="%(value)s"), _QueueCountsRow
        ),
    )


_COUNT_JOBS_BY_QUEUE: Final = _build_queue_counts_query("due_at <= %(now)s")
# This form has to read the jobs' rows, where the first one needs only their indexes.
_COUNT_UNPAUSED_JOBS_BY_QUEUE: Final = _build_queue_counts_query(
    "due_at <= %(now)s AND NOT wire_name {any:paused}",
    paused_count=_count_later_jobs_of_paused_types_sql(),
)


class _TimingCountsRow(NamedTuple):
    due: int
    delayed: int
    retrying: int


def _select_scheduled_with_index_hint(index: str) -> str:
    return f"SELECT due_at FROM {{job}}{{index:{index}}} WHERE state = 'scheduled' AND "  # noqa: S608 - constants


def _count_scheduled_sql(condition: str) -> str:
    # The order is that of an index, which keeps the planner from scanning the table.
    indexes = ("backwave_job_claim", "backwave_job_claim_keyed")
    return " + ".join(
        _count_sql(
            f"{_select_scheduled_with_index_hint(index)}{key_condition}"
            f" AND {condition} ORDER BY queue"
        )
        for index, key_condition in zip(indexes, _LIMIT_KEY_CONDITIONS, strict=True)
    )


_SELECT_RETRYING: Final = (
    _select_scheduled_with_index_hint("backwave_job_failing")
    + "state IN {may_fail} AND fingerprint IS NOT NULL"
)
COUNT_SCHEDULED_BY_TIMING: Final = Statement(
    f"""
SELECT {_count_scheduled_sql("due_at <= %(now)s")} AS due,
  {_count_scheduled_sql("due_at > %(now)s AND fingerprint IS NULL")} AS {{name:delayed}},
  {_count_sql(_SELECT_RETRYING + " AND due_at > %(now)s ORDER BY wire_name")} AS retrying
""",
    _TimingCountsRow,
)


def count_scheduled_jobs_by_timing(*, now: datetime) -> dict[str, CappedCount]:
    """Return how many scheduled jobs are due, delayed and retrying, in one statement."""
    (counts,) = default_store().executor.fetch(COUNT_SCHEDULED_BY_TIMING, {"now": now})
    return {name: _to_capped_count(number) for name, number in counts._asdict().items()}


class JobCountByTypeAndState(NamedTuple):
    """The number of jobs of one type in one state."""

    state: str
    wire_name: str
    number: int


_COUNT_JOBS_BY_TYPE: Final = Statement(
    " UNION ALL ".join(
        f"SELECT '{state}' AS state, wire_name, count(*) AS number FROM (SELECT wire_name "  # noqa: S608 - constants
        f"FROM {{job}} WHERE state = '{state}' {index} LIMIT {COUNT_LIMIT}) AS counted"
        " GROUP BY wire_name"
        # Each order is that of an index, which keeps the planner from scanning the table.
        for state, index in (
            (JobState.SCHEDULED, f"AND {_LIMIT_KEY_CONDITIONS[0]} ORDER BY queue"),
            (JobState.SCHEDULED, f"AND {_LIMIT_KEY_CONDITIONS[1]} ORDER BY queue"),
            (JobState.LEASED, "ORDER BY id"),
            (JobState.DEAD_LETTERED, "AND state IN {terminal} ORDER BY terminal_at DESC"),
        )
    ),
    JobCountByTypeAndState,
)


def count_jobs_by_type() -> list[JobCountByTypeAndState]:
    """Count the scheduled, running and dead-lettered jobs by type.

    Several rows may have the same state and type. The caller must add them up.
    """
    return default_store().executor.fetch(_COUNT_JOBS_BY_TYPE, {})


def count_jobs_by_state() -> dict[JobState, CappedCount]:
    """Return how many jobs are in each state, in one statement."""
    (counts,) = default_store().executor.fetch(_COUNT_JOBS_BY_STATE, {})
    return dict(zip(JobState, map(_to_capped_count, counts), strict=True))


def count_jobs_by_queue(
    queues: Sequence[str],
    *,
    paused_types: Collection[str] = (),
    served: Collection[str] = (),
    now: datetime,
) -> Mapping[str, QueueCounts]:
    """Return the counts of due, later and running jobs in each of ``queues``.

    Jobs of the ``paused_types`` do not count as due. ``served`` are the queues with pumps.
    """
    if not queues:
        return {}
    parameters = {"queues": list(queues), "paused": list(paused_types), "now": now}
    rows = default_store().executor.fetch(
        _COUNT_UNPAUSED_JOBS_BY_QUEUE if paused_types else _COUNT_JOBS_BY_QUEUE, parameters
    )
    counts = {
        row.name: QueueCounts(
            _to_capped_count(row.due),
            _to_capped_count(row.later),
            _to_capped_count(row.leased - row.awaiting_trial),
            min(filter(None, (row.oldest_due, row.oldest_keyed_due)), default=None),
            awaiting_trial=row.awaiting_trial,
            of_paused_types=_to_capped_count(row.of_paused_types),
            followers=row.followers,
        )
        for row in rows
    }
    if rows[0].ended_pauses:
        return _count_resumed_jobs_as_due(counts, served=served, now=now)
    return counts


class _ResumedJobsRow(NamedTuple):
    queue: str
    number: int
    resumed_at: datetime


_COUNT_RESUMED_JOBS: Final = Statement(
    f"""
SELECT queue, count(*) AS number, min(paused_until) AS resumed_at FROM (
  SELECT j.queue, t.paused_until FROM {{type_pause}} t
  CROSS JOIN {{parked}} p CROSS JOIN {{job}} j{{index:PRIMARY}}
  WHERE {_HAS_PAUSE_ENDED} AND p.pause = t.name AND j.id = p.id
    AND (j.state = 'scheduled' AND j.due_at = p.parked_until AND j.queue {{any:queues}}) IS TRUE
  LIMIT {COUNT_LIMIT + 1}) AS resumed
GROUP BY queue
""",  # noqa: S608 - constants
    _ResumedJobsRow,
)


def _count_resumed_jobs_as_due(
    counts: Mapping[str, QueueCounts], *, served: Collection[str], now: datetime
) -> Mapping[str, QueueCounts]:
    """Return ``counts``, corrected for jobs that are still parked although their pause has ended.

    It takes a pump to make them due. So a queue that no pump serves would look idle forever.
    """
    idle = [name for name, each in counts.items() if each.later and not each.due]
    if not (queues := [name for name in idle if name not in served]):
        return counts
    corrected = dict(counts)
    for row in default_store().executor.fetch(_COUNT_RESUMED_JOBS, {"queues": queues, "now": now}):
        later = counts[row.queue].later
        corrected[row.queue] = counts[row.queue]._replace(
            due=_to_capped_count(row.number),
            later=later._replace(number=max(later.number - row.number, 0)),
            oldest_due=row.resumed_at,
        )
    return corrected


def _to_capped_count(number: int) -> CappedCount:
    return CappedCount(min(number, COUNT_LIMIT), more=number > COUNT_LIMIT)
