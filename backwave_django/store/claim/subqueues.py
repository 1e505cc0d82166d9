"""The reads that find a level's subqueues, and the first jobs of each.

On PostgreSQL, a read may begin at a floor. None of these reads locks a row.
"""

from collections.abc import Mapping, Sequence
from datetime import datetime
from itertools import islice
from typing import Any, Final, NamedTuple
from uuid import UUID

from backwave_django.core.contract import ClaimRequest
from backwave_django.core.limits.subqueues import FIRST_POSITION, JobPosition, Subqueue
from backwave_django.store.claim.floors import Floors, floor_parameters
from backwave_django.store.claim.indexes import PLAIN_JOBS
from backwave_django.store.claim.passing import find_start
from backwave_django.store.claim.paused_types import PausedJobTypeCache
from backwave_django.store.report.unroutable import SkippedJobTypes
from backwave_django.store.sql.blocking import is_claimable_sql
from backwave_django.store.sql.executor import Executor
from backwave_django.store.sql.session import Session
from backwave_django.store.sql.statements import Statement
from backwave_django.store.sql.steps import SkipScan, select_for_each_item


class JobPositionRow(NamedTuple):
    """A job's subqueue, without the queue, and its position there."""

    share: str
    limit_key: str | None
    priority: int
    due_at: datetime
    id: UUID

    def subqueue(self, queue: str) -> Subqueue:
        """Return the job's subqueue in ``queue``."""
        return Subqueue(
            queue, self.priority, "" if self.limit_key is None else self.share, self.limit_key
        )

    @property
    def position(self) -> JobPosition:
        """The job's position in the order of due times."""
        return JobPosition(self.due_at, self.id.int)


_COLUMNS: Final = "j.share, j.limit_key, j.priority, j.due_at, j.id"
_IS_CLAIMABLE: Final = is_claimable_sql("j")

_KEYED_JOBS: Final = (
    "{job} j{index:backwave_job_claim_shares} {in_index_order}"
    " WHERE j.state = 'scheduled' AND j.queue = %(queue)s AND j.limit_key IS NOT NULL"
)
_FIRST_BY_SUBQUEUE: Final = f"ORDER BY {_COLUMNS} LIMIT 1"


def _build_skip_scan(*columns: str) -> Statement[JobPositionRow]:
    """Return a query for the first keyed job with each value of these leading index columns.

    The query jumps from each value to the next in the index, without reading the jobs in between.
    It exists three times: for PostgreSQL, for SQLite (``without_lateral``), and for MySQL
    (``stepwise``). Only the first uses ``%(since)s``, which is the floor.
    """
    index = ("share", "limit_key", "priority", "due_at", "id")
    in_steps = SkipScan(
        # MySQL's index has plain jobs too. This condition is a range that leaves them out.
        f"SELECT {_COLUMNS} FROM {_KEYED_JOBS}"  # noqa: S608 - constants
        " AND (j.share > '' OR j.share = '' AND j.limit_key IS NOT NULL)",
        JobPositionRow,
        by=columns,
        then=index[len(columns) :],
        page=16,
    )

    def row(prefix: str) -> str:
        return ", ".join(prefix + column for column in columns)

    # SQLite searches an index by several columns only if the other side has no type, hence the +.
    # It then reads all entries that equal those columns, so the date in 9999 skips the rest.
    after_on_sqlite = f"{row('j.')} > {row('f.')}"
    if len(columns) > 1:
        after_on_sqlite = f"({row('j.')}, j.due_at) > ({row('+f.')}, '9999-12-31')"
    return Statement(
        f"""
WITH RECURSIVE subqueue AS (
  (SELECT {_COLUMNS} FROM {_KEYED_JOBS} AND j.due_at >= %(since)s {_FIRST_BY_SUBQUEUE})
  UNION ALL
  SELECT following.* FROM subqueue s CROSS JOIN LATERAL (
    SELECT {_COLUMNS} FROM {_KEYED_JOBS}
      AND ({row("j.")}) > ({row("s.")}) AND j.due_at >= %(since)s
    {_FIRST_BY_SUBQUEUE}) following)
SELECT * FROM subqueue LIMIT %(limit)s
""",  # noqa: S608 - constants
        JobPositionRow,
        # Without LATERAL, a step can return only one value: the ID of the next first job.
        without_lateral=f"""
WITH RECURSIVE subqueue(id) AS (
  SELECT (SELECT j.id FROM {_KEYED_JOBS} {_FIRST_BY_SUBQUEUE})
  UNION ALL
  SELECT (SELECT j.id FROM {_KEYED_JOBS} AND {after_on_sqlite} {_FIRST_BY_SUBQUEUE})
  FROM subqueue JOIN {{job}} f ON f.id = subqueue.id LIMIT %(limit)s)
SELECT {_COLUMNS} FROM subqueue JOIN {{job}} j ON j.id = subqueue.id
""",  # noqa: S608 - constants
        stepwise=lambda executor, given: list(islice(in_steps(executor, given), given["limit"])),
    )


LIST_SUBQUEUES: Final = _build_skip_scan("share", "limit_key", "priority")
LIST_SHARES: Final = _build_skip_scan("share")
SELECT_FIRST_JOBS_OF_KEY: Final = Statement(
    f"""
SELECT {_COLUMNS} FROM {{job}} j{{index:backwave_job_claim_keyed}} {{in_index_order}}
WHERE j.state = 'scheduled' AND j.queue = %(queue)s AND j.limit_key IS NOT NULL
  AND j.limit_key = %(key)s
ORDER BY j.priority, j.due_at, j.id LIMIT %(limit)s
""",  # noqa: S608 - constants
    JobPositionRow,
)


def list_first_jobs(
    session: Session,
    statement: Statement[JobPositionRow],
    queue: str,
    *,
    limit: int,
    with_shelved: bool,
) -> dict[Subqueue, JobPosition]:
    """Run ``LIST_SUBQUEUES`` or ``LIST_SHARES``, and return the subqueues with their first jobs."""
    floors = session.get_state(Floors)
    since = (FIRST_POSITION if with_shelved else floors.of_unshelved_jobs(queue)).due_at
    jobs = session.executor.fetch(statement, {"queue": queue, "limit": limit, "since": since})
    firsts = {job.subqueue(queue): job.position for job in jobs}
    floors.lower_subqueues(firsts)
    return firsts


def find_subqueues(
    session: Session, queue: str, key: str, *, limit: int, now: datetime
) -> dict[Subqueue, JobPosition]:
    """Return the subqueues of a key's first jobs that are due, each with its first job."""
    parameters = {"queue": queue, "key": key, "limit": limit}
    jobs = session.executor.fetch(SELECT_FIRST_JOBS_OF_KEY, parameters)
    # In reverse order, each subqueue's first job is the one that stays in the dictionary.
    return {job.subqueue(queue): job.position for job in reversed(jobs) if job.due_at <= now}


def claimable_parameters(
    session: Session, request: ClaimRequest, *, now: datetime
) -> dict[str, object]:
    """Return the parameters of the conditions that say whether a pump may claim a job.

    ``others`` has the job types that this pump leaves to other pumps, because it cannot run them.
    ``paused`` has the paused job types, and those that this one request wants to skip.
    """
    return {
        "others": session.get_state(SkippedJobTypes).list_for_pump(request.pump_id, now=now),
        "paused": [*session.get_state(PausedJobTypeCache).names, *request.passed_over],
        "now": now,
    }


def _first_jobs_sql(columns: str, *, keyed: bool) -> str:
    """Return the SELECT of the first claimable jobs of one plain or keyed subqueue."""
    if keyed:
        jobs = f"{_KEYED_JOBS} AND j.share = %(share)s AND j.limit_key = %(key)s"
    else:
        jobs = f"{PLAIN_JOBS} AND j.queue = %(queue)s"
    return (
        f"SELECT {columns} FROM {jobs} AND j.priority = %(priority)s AND j.due_at <= %(now)s"  # noqa: S608 - constants
        f" AND j.due_at >= %(since)s AND {_IS_CLAIMABLE} ORDER BY j.due_at, j.id LIMIT %(limit)s"
    )


def build_first_jobs_query[R: tuple[Any, ...]](
    columns: str, rows: type[R], *, keyed: bool, suffix: str = ""
) -> Statement[R]:
    """Return a query for ``columns`` of the first claimable jobs of one subqueue."""
    return Statement(f"{_first_jobs_sql(columns, keyed=keyed)} {suffix}", rows)


_SELECT_FIRST_PLAIN_JOBS: Final = build_first_jobs_query(_COLUMNS, JobPositionRow, keyed=False)
_SELECT_FIRST_KEYED_JOBS: Final = select_for_each_item(
    "subqueues",
    _first_jobs_sql(_COLUMNS, keyed=True),
    JobPositionRow,
    fields=("share", "key"),
)


def _read_jobs_in_steps(executor: Executor, parameters: Mapping[str, Any]) -> list[JobPositionRow]:
    plain = executor.fetch(_SELECT_FIRST_PLAIN_JOBS, parameters) if parameters["has_plain"] else []
    return plain + _SELECT_FIRST_KEYED_JOBS(executor, parameters)


def keyed_subqueue_sql(columns: str, *, queue: str, priority: str) -> str:
    """Return PostgreSQL's SELECT of the claimable jobs of the subqueue ``s``, from its floor on.

    The union and the CASE mean no more than ``j.share = s.share``. But if the planner saw that
    equality early, it might choose the index without shares, and read the jobs of all shares.
    Written like this, the planner first picks the index that has the order, which begins with the
    share. Only then does the CASE become a plain equality in the first half of the union, and
    never true in the second half, which is dropped.
    """
    return f"""
      SELECT {columns} FROM (
        SELECT t.ctid, t.*, true AS is_read FROM {{job}} t
        UNION ALL SELECT t.ctid, t.*, false FROM {{job}} t) j {{in_index_order}}
      WHERE CASE WHEN j.is_read THEN j.share = s.share END
        AND j.state = 'scheduled' AND j.queue = {queue} AND j.limit_key = s.key
        AND j.priority = {priority} AND j.due_at <= %(now)s
        AND (j.due_at, j.id) >= (s.floor_due, s.floor_id) AND {_IS_CLAIMABLE}
      ORDER BY j.share, j.due_at, j.id"""  # noqa: S608 - constants


# The first claimable jobs of several subqueues ``s`` of one level. Each database has its own way to
# limit the rows per subqueue: PostgreSQL joins laterally, SQLite looks up the IDs in a subquery,
# and MySQL runs two statements. In both unions, the first half serves the keyed subqueues, and the
# second half the plain one.
SELECT_CLAIMABLE_JOBS: Final = Statement(
    f"""
SELECT j.* FROM unnest(%(shares)s::text[], %(keys)s::text[], %(floors)s::timestamptz[],
  %(floor_ids)s::uuid[]) AS s(share, key, floor_due, floor_id)
CROSS JOIN LATERAL (
  ({keyed_subqueue_sql(_COLUMNS, queue="%(queue)s", priority="%(priority)s")} LIMIT %(limit)s)
  UNION ALL
  (SELECT {_COLUMNS} FROM {PLAIN_JOBS} AND s.key IS NULL AND j.queue = %(queue)s
    AND j.priority = %(priority)s AND j.due_at <= %(now)s
    AND (j.due_at, j.id) >= (s.floor_due, s.floor_id) AND {_IS_CLAIMABLE}
  ORDER BY j.due_at, j.id LIMIT %(limit)s)) j
""",  # noqa: S608 - constants
    JobPositionRow,
    without_lateral=f"""
SELECT f.share, f.limit_key, f.priority, f.due_at, f.id
FROM {{texts:subqueues}} CROSS JOIN {{job}} f ON f.id IN (
  SELECT j.id FROM {_KEYED_JOBS}
    AND j.share = json_extract(s.value, '$[0]') AND j.limit_key = json_extract(s.value, '$[1]')
    AND j.priority = %(priority)s AND j.due_at BETWEEN %(since)s AND %(now)s AND {_IS_CLAIMABLE}
  ORDER BY j.due_at, j.id LIMIT %(limit)s)
UNION ALL
SELECT * FROM (
  SELECT {_COLUMNS} FROM {PLAIN_JOBS} AND j.queue = %(queue)s
    AND j.priority = %(priority)s AND j.due_at BETWEEN %(since)s AND %(now)s AND {_IS_CLAIMABLE}
  ORDER BY j.due_at, j.id LIMIT %(limit)s) plain WHERE %(has_plain)s
""",  # noqa: S608 - constants
    stepwise=_read_jobs_in_steps,
)


def read_jobs(
    session: Session,
    request: ClaimRequest,
    subqueues: Sequence[Subqueue],
    *,
    limit: int,
    now: datetime,
) -> dict[Subqueue, list[JobPosition]]:
    """Return the first claimable jobs of each subqueue; see ``ClaimTables.read_jobs``."""
    queue, priority, _share, _key = subqueues[0]
    keyed = [(each.share, each.key) for each in subqueues if each.key is not None]
    starts = [find_start(session, request, each) for each in subqueues]
    parameters = {
        "queue": queue,
        "priority": priority,
        "subqueues": keyed,
        "shares": [each.share for each in subqueues],
        "keys": [each.key for each in subqueues],
        **floor_parameters(starts),
        "since": min(starts).due_at,  # Only PostgreSQL takes a start for each subqueue.
        "has_plain": len(keyed) < len(subqueues),
        "limit": limit,
        **claimable_parameters(session, request, now=now),
    }
    by_subqueue: dict[Subqueue, list[JobPosition]] = {}
    for job in session.executor.fetch(SELECT_CLAIMABLE_JOBS, parameters):
        by_subqueue.setdefault(job.subqueue(queue), []).append(job.position)
    return {subqueue: sorted(positions) for subqueue, positions in by_subqueue.items()}
