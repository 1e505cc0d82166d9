"""The reads that find a level's subqueues, and the first jobs of each.

None of them locks a row.
"""

from collections.abc import Mapping, Sequence
from datetime import datetime
from itertools import islice
from typing import Any, Final, NamedTuple
from uuid import UUID

from backwave_django.core.claim.tables import DueJobsPage, Level
from backwave_django.core.contract import ClaimRequest
from backwave_django.core.limits.subqueues import JobPosition, Subqueue
from backwave_django.store.claim.paused_types import PausedJobTypeCache
from backwave_django.store.report.unroutable import SkippedJobTypes
from backwave_django.store.sql.executor import Executor, R
from backwave_django.store.sql.session import Session
from backwave_django.store.sql.statements import Statement
from backwave_django.store.sql.steps import SkipScan, select_for_each_item


class _JobPositionRow(NamedTuple):
    share: str
    limit_key: str | None
    priority: int
    due_at: datetime
    id: UUID

    def subqueue(self, queue: str) -> Subqueue:
        return Subqueue(
            queue, self.priority, "" if self.limit_key is None else self.share, self.limit_key
        )

    @property
    def position(self) -> JobPosition:
        return JobPosition(self.due_at, self.id.int)


class _NumberedJobRow(NamedTuple):
    job: _JobPositionRow
    number: int


_COLUMNS: Final = "j.share, j.limit_key, j.priority, j.due_at, j.id"

_DUE_PAGE_SQL: Final = f"""
SELECT {_COLUMNS} FROM {{job}} j{{index:backwave_job_claim_due}} {{in_index_order}}
WHERE {{by_due_time:j}} AND j.queue = %(queue)s AND j.priority = %(priority)s
  AND j.due_at <= %(now)s AND AFTER
ORDER BY j.due_at, j.id LIMIT %(size)s"""  # noqa: S608 - constants
_SELECT_WHOLE_PAGE: Final = Statement(
    _DUE_PAGE_SQL.replace(
        "AFTER", "(j.due_at > %(due_at)s OR j.due_at = %(due_at)s AND j.id > %(id)s)"
    ),
    _JobPositionRow,
)


def _read_page_in_steps(executor: Executor, parameters: Mapping[str, Any]) -> list[_NumberedJobRow]:
    """Read all jobs of a page, because MySQL's window functions would read each many times."""
    jobs = executor.fetch(_SELECT_WHOLE_PAGE, parameters)
    return [_NumberedJobRow(job, number) for number, job in enumerate(jobs, start=1)]


# Only the first job of each subqueue is sent, and the last job of a full page.
SELECT_DUE_JOBS_PAGE: Final = Statement(
    """
SELECT n.share, n.limit_key, n.priority, n.due_at, n.id, n.number FROM (
  SELECT p.*, row_number() OVER (
    PARTITION BY {bytewise:p.share}, {bytewise:p.limit_key} ORDER BY p.number) AS in_subqueue
  FROM (SELECT o.*, row_number() OVER (ORDER BY o.due_at, o.id) AS number FROM (PAGE) o) p) n
WHERE n.in_subqueue = 1 OR n.number = %(size)s
""".replace("PAGE", _DUE_PAGE_SQL.replace("AFTER", "(j.due_at, j.id) > (%(due_at)s, %(id)s)")),
    _NumberedJobRow,
    stepwise=_read_page_in_steps,
)


def read_page(
    session: Session, level: Level, *, after: JobPosition, size: int, now: datetime
) -> DueJobsPage:
    """Read the next ``size`` due keyed jobs of a level; see ``ClaimTables.read_page``."""
    parameters = {
        "queue": level.queue,
        "priority": level.priority,
        "due_at": after.due_at,
        "id": UUID(int=after.id),
        "size": size,
        "now": now,
    }
    rows = sorted(
        session.executor.fetch(SELECT_DUE_JOBS_PAGE, parameters), key=lambda row: -row.number
    )
    first_positions = {
        job.subqueue(level.queue): job.position for job, _ in rows if job.limit_key is not None
    }
    return (
        DueJobsPage(first_positions, rows[0].number, rows[0].job.position)
        if rows
        else DueJobsPage({}, 0, after)
    )


_KEYED_JOBS: Final = (
    "{job} j{index:backwave_job_claim_shares} {in_index_order}"
    " WHERE j.state = 'scheduled' AND j.queue = %(queue)s AND j.limit_key IS NOT NULL"
)
_FIRST_BY_SUBQUEUE: Final = f"ORDER BY {_COLUMNS} LIMIT 1"
_SUBQUEUE_SKIP_SCAN: Final = SkipScan(
    # MySQL's index has plain jobs too. This condition is a range that leaves them out.
    f"SELECT {_COLUMNS} FROM {_KEYED_JOBS}"  # noqa: S608 - constants
    " AND (j.share > '' OR j.share = '' AND j.limit_key IS NOT NULL)",
    _JobPositionRow,
    by=("share", "limit_key", "priority"),
    then=("due_at", "id"),
    page=16,
)
LIST_SUBQUEUES: Final = Statement(
    f"""
WITH RECURSIVE subqueue AS (
  (SELECT {_COLUMNS} FROM {_KEYED_JOBS} {_FIRST_BY_SUBQUEUE})
  UNION ALL
  SELECT following.* FROM subqueue s CROSS JOIN LATERAL (
    SELECT {_COLUMNS} FROM {_KEYED_JOBS}
      AND (j.share, j.limit_key, j.priority) > (s.share, s.limit_key, s.priority)
    {_FIRST_BY_SUBQUEUE}) following)
SELECT * FROM subqueue LIMIT %(limit)s
""",  # noqa: S608 - constants
    _JobPositionRow,
    # Without LATERAL, a step can return only one value: the ID of the next subqueue's first job.
    # SQLite searches an index by several columns only if the other side has no type, hence the +.
    # It also reads all entries that equal those columns, so the date in 9999 skips the rest.
    without_lateral=f"""
WITH RECURSIVE subqueue(id) AS (
  SELECT (SELECT j.id FROM {_KEYED_JOBS} {_FIRST_BY_SUBQUEUE})
  UNION ALL
  SELECT (SELECT j.id FROM {_KEYED_JOBS}
      AND (j.share, j.limit_key, j.priority, j.due_at)
        > (+f.share, +f.limit_key, +f.priority, '9999-12-31')
    {_FIRST_BY_SUBQUEUE})
  FROM subqueue JOIN {{job}} f ON f.id = subqueue.id LIMIT %(limit)s)
SELECT {_COLUMNS} FROM subqueue JOIN {{job}} j ON j.id = subqueue.id
""",  # noqa: S608 - constants
    stepwise=lambda executor, given: list(
        islice(_SUBQUEUE_SKIP_SCAN(executor, given), given["limit"])
    ),
)


def list_subqueues(session: Session, queue: str, *, limit: int) -> dict[Subqueue, JobPosition]:
    """Return up to ``limit`` keyed subqueues of a queue, each with its first job."""
    jobs = session.executor.fetch(LIST_SUBQUEUES, {"queue": queue, "limit": limit})
    return {job.subqueue(queue): job.position for job in jobs}


_BEFORE_DEADLINE: Final = "(j.deadline IS NULL OR j.deadline > %(now)s)"
_NOT_PAUSED: Final = " AND (j.wire_name {any:paused}) IS NOT TRUE"
_CAN_RUN: Final = "NOT (j.wire_name || ' ' || j.payload_version) {any:others}" + _NOT_PAUSED
# On MySQL, an empty list is (NULL), and NOT would never be true.
_CAN_RUN_MYSQL: Final = (
    "(CONCAT(j.wire_name, ' ', j.payload_version) {any:others}) IS NOT TRUE" + _NOT_PAUSED
)


def _first_jobs_sql(columns: str, *, keyed: bool, where: str) -> str:
    jobs = (
        f"{_KEYED_JOBS} AND j.share = %(share)s AND j.limit_key = %(key)s"
        if keyed
        else "{job} j{index:backwave_job_claim}"
        " WHERE j.state = 'scheduled' AND j.queue = %(queue)s AND j.limit_key IS NULL"
    )
    return (
        f"SELECT {columns} FROM {jobs} AND j.priority = %(priority)s AND j.due_at <= %(now)s"  # noqa: S608 - constants
        f" AND {_BEFORE_DEADLINE} AND {where} ORDER BY j.due_at, j.id LIMIT %(limit)s"
    )


def build_first_jobs_query(
    columns: str, rows: type[R], *, keyed: bool, suffix: str = ""
) -> Statement[R]:
    """Return a query for ``columns`` of the first claimable jobs of one subqueue."""
    return Statement(
        f"{_first_jobs_sql(columns, keyed=keyed, where=_CAN_RUN)} {suffix}",
        rows,
        stepwise=f"{_first_jobs_sql(columns, keyed=keyed, where=_CAN_RUN_MYSQL)} {suffix}",
    )


_SELECT_FIRST_PLAIN_JOBS: Final = build_first_jobs_query(_COLUMNS, _JobPositionRow, keyed=False)
_SELECT_FIRST_KEYED_JOBS: Final = select_for_each_item(
    "subqueues",
    _first_jobs_sql(_COLUMNS, keyed=True, where=_CAN_RUN_MYSQL),
    _JobPositionRow,
    fields=("share", "key"),
)


def _read_jobs_in_steps(executor: Executor, parameters: Mapping[str, Any]) -> list[_JobPositionRow]:
    plain = executor.fetch(_SELECT_FIRST_PLAIN_JOBS, parameters) if parameters["has_plain"] else []
    return plain + _SELECT_FIRST_KEYED_JOBS(executor, parameters)


_UNION_PLAIN_JOBS: Final = f"""
UNION ALL
SELECT * FROM ({_first_jobs_sql(_COLUMNS, keyed=False, where=_CAN_RUN)}) plain WHERE %(has_plain)s
"""  # noqa: S608 - constants
_SUBQUEUE_JOB_IDS: Final = (
    _first_jobs_sql("j.id", keyed=True, where=_CAN_RUN)
    .replace("%(share)s", "json_extract(s.value, '$[0]')")
    .replace("%(key)s", "json_extract(s.value, '$[1]')")
)
SELECT_CLAIMABLE_JOBS: Final = Statement(
    # With only a lower bound, ORDER BY names the whole index, and the planner must choose it. With
    # equalities, it might choose the index without shares, and read the jobs of all shares.
    f"""
SELECT j.* FROM unnest(%(shares)s::text[], %(keys)s::text[]) AS s(share, key) CROSS JOIN LATERAL (
  SELECT {_COLUMNS} FROM {_KEYED_JOBS}
    AND (j.share, j.limit_key, j.priority) >= (s.share, s.key, %(priority)s)
    AND {_BEFORE_DEADLINE} AND {_CAN_RUN}
  ORDER BY {_COLUMNS} LIMIT %(limit)s) j
WHERE (j.share, j.limit_key, j.priority) = (s.share, s.key, %(priority)s) AND j.due_at <= %(now)s
{_UNION_PLAIN_JOBS}""",  # noqa: S608 - constants
    _JobPositionRow,
    without_lateral=f"""
SELECT f.share, f.limit_key, f.priority, f.due_at, f.id
FROM {{texts:subqueues}} CROSS JOIN {{job}} f ON f.id IN ({_SUBQUEUE_JOB_IDS})
{_UNION_PLAIN_JOBS}""",  # noqa: S608 - constants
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
    keyed = [
        (keyed_subqueue.share, keyed_subqueue.key)
        for keyed_subqueue in subqueues
        if keyed_subqueue.key is not None
    ]
    parameters = {
        "queue": queue,
        "priority": priority,
        "subqueues": keyed,
        "shares": [share for share, _key in keyed],
        "keys": [key for _share, key in keyed],
        "has_plain": len(keyed) < len(subqueues),
        "others": session.get_state(SkippedJobTypes).list_for_pump(request.pump_id, now=now),
        "paused": session.get_state(PausedJobTypeCache).names,
        "limit": limit,
        "now": now,
    }
    by_subqueue: dict[Subqueue, list[JobPosition]] = {}
    for job in session.executor.fetch(SELECT_CLAIMABLE_JOBS, parameters):
        by_subqueue.setdefault(job.subqueue(queue), []).append(job.position)
    return {subqueue: sorted(positions) for subqueue, positions in by_subqueue.items()}
