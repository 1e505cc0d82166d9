"""The survey, with which a search begins: which queues and priorities have due jobs?

A level's keyed jobs are in another index than its plain ones, so they are read separately. Shelved
jobs show only in their queue's last shelf number. Start reading at ``survey``. It takes one
statement, except on MySQL.

The survey reads each index from its end. Claims leave dead entries at the beginning, which are slow
to skip until the database has cleaned them up. If a level has no job, there is no way around them,
except for a ``partial_survey``. That starts at the ``floors``: the positions in the index below
which the last complete survey saw no job.
"""

from collections.abc import Mapping, Sequence
from datetime import datetime, timedelta
from functools import cache
from typing import Any, Final

from backwave_django.core.claim.tables import Level, Survey
from backwave_django.core.contract import ClaimRequest
from backwave_django.core.limits.keys import DeclaredLimits, queue_key
from backwave_django.core.limits.windows import UnreadableWindow, parse_stored_window
from backwave_django.logs import SafeLogger
from backwave_django.store.claim.floors import Floors, SurveyPace
from backwave_django.store.claim.housekeeping import HousekeepingMeter
from backwave_django.store.claim.indexes import (
    KEYED_JOBS_BY_DUE_TIME,
    PLAIN_JOBS,
    UNSHELVED_JOBS,
    PriorityDueRow,
    build_first_due_scan,
)
from backwave_django.store.claim.partial_survey import PartialSurveys
from backwave_django.store.claim.paused_types import (
    load_job_type_pauses,
    restore_jobs_of_ended_pauses,
)
from backwave_django.store.claim.survey_rows import (
    SurveyRow,
    last_shelf_sql,
    measure_cost,
    served_queues_sql,
)
from backwave_django.store.sql.blocking import HAS_UNFINISHED_TYPE_PAUSE, MAY_QUEUE_START
from backwave_django.store.sql.executor import Executor
from backwave_django.store.sql.own_environment import environment_sql_parameters
from backwave_django.store.sql.session import Session
from backwave_django.store.sql.statements import Statement, fill_sql
from backwave_django.store.sql.steps import select_for_each_item

logger = SafeLogger("backwave.store")

#: The first step of MySQL's survey (``_survey_in_steps``), which its fast path uses too. It has one
#: row for each queue that is not paused, and ``is_keyed`` says whether the queue has keyed jobs.
#: The columns about levels are NULL, because later steps read those.
SELECT_SERVED_QUEUES: Final = select_for_each_item(
    "queues",
    fill_sql(
        """
SELECT s.value AS name,
  q."window" IS NOT NULL OR EXISTS (SELECT 1 FROM {limit} c WHERE c.key = {key_of:%(value)s})
    AS limited,
  q."window" AS hours, {last_shelf} AS last_shelf,
  (SELECT j.share FROM {job} j{index:backwave_job_claim_shares}
    WHERE j.state = 'scheduled' AND j.queue = %(value)s
      AND (j.share > '' OR j.share = '' AND j.limit_key IS NOT NULL)
    ORDER BY j.share DESC, j.limit_key DESC LIMIT 1) IS NOT NULL AS is_keyed,
  NULL AS priority, NULL AS last_due, NULL AS next_due, {any_type_pause} AS any_type_pause,
  {clock} AS clock, {clock} AS began
FROM (SELECT %(value)s AS value) s LEFT JOIN {queue} q ON q.name = %(value)s
WHERE {may_start}
""",
        may_start=MAY_QUEUE_START,
        any_type_pause=HAS_UNFINISHED_TYPE_PAUSE,
        last_shelf=last_shelf_sql("%(value)s"),
    ),
    SurveyRow,
)


class _StepwiseLevelReader:
    """Reads the levels of one queue's plain or keyed ``jobs`` on MySQL."""

    def __init__(self, jobs: str, *, is_keyed: bool) -> None:
        select = f"SELECT j.priority, j.due_at FROM {jobs} AND j.queue = %(name)s"  # noqa: S608 - constants
        self._is_keyed = is_keyed
        self._first_jobs = build_first_due_scan(jobs)
        future = " AND j.priority = %(value)s AND j.due_at > %(now)s ORDER BY j.due_at LIMIT 1"
        self._next_jobs = select_for_each_item("priorities", select + future, PriorityDueRow)

    def __call__(self, executor: Executor, queue: SurveyRow, *, now: datetime) -> list[SurveyRow]:
        first_due = dict(self._first_jobs(executor, {"queue": queue.name}))
        due = [priority for priority, due_at in first_due.items() if due_at <= now]
        next_due = {priority: due_at for priority, due_at in first_due.items() if due_at > now}
        next_due.update(
            self._next_jobs(executor, {"name": queue.name, "priorities": due, "now": now})
        )
        return [
            queue._replace(
                is_keyed=self._is_keyed,
                priority=priority,
                last_due=now if priority in due else None,
                next_due=next_due.get(priority),
            )
            for priority in first_due
        ]


_PLAIN_LEVEL_READER: Final = _StepwiseLevelReader(PLAIN_JOBS, is_keyed=False)
_KEYED_LEVEL_READER: Final = _StepwiseLevelReader(UNSHELVED_JOBS, is_keyed=True)


def _survey_in_steps(executor: Executor, parameters: Mapping[str, Any]) -> list[SurveyRow]:
    rows = SELECT_SERVED_QUEUES(executor, parameters)
    for queue in list(rows):
        rows += _PLAIN_LEVEL_READER(executor, queue, now=parameters["now"])
        if queue.is_keyed:
            rows += _KEYED_LEVEL_READER(executor, queue, now=parameters["now"])
    return rows


def _build_level_ctes(name: str, jobs: str, *, is_keyed: str, null_column: str = "") -> str:
    """Return the common table expressions that list the levels of plain or keyed ``jobs``.

    ``{name}_priority`` finds each queue's priorities, by stepping through them in the index.
    ``{name}`` adds two times to each: that of its last due job, and that of its next future job.
    They avoid ``max()``, for which a plan made over an empty table reads all rows.

    ``null_column`` is a column of the index that is NULL in all of these jobs. It does not change
    their order, but PostgreSQL sees that the index has that order only if ORDER BY names it.
    """
    ascending = descending = "ORDER BY "
    if null_column:
        # On PostgreSQL, these become "j.shelf, " and "j.shelf DESC, ". Elsewhere they are empty.
        ascending += "{null_column:" + null_column + "}"
        descending += "{null_column:" + null_column + " DESC}"
    of_level = f"{jobs} AND j.queue = p.queue AND j.priority = p.priority"
    return f"""
{name}_priority(queue, priority) AS (  -- step by step, over however many jobs there are
  SELECT served.name, (SELECT j.priority FROM {jobs}
    AND j.queue = served.name {descending}j.priority DESC LIMIT 1) FROM served
  UNION ALL
  SELECT p.queue, (SELECT j.priority FROM {jobs}
    AND j.queue = p.queue AND j.priority < p.priority {descending}j.priority DESC LIMIT 1)
  FROM {name}_priority p WHERE p.priority IS NOT NULL),
{name}(queue, is_keyed, priority, last_due, next_due) AS (
  SELECT p.queue, {is_keyed}, p.priority,
    (SELECT j.due_at FROM {of_level} AND j.due_at <= %(now)s {descending}j.due_at DESC LIMIT 1),
    (SELECT j.due_at FROM {of_level} AND j.due_at > %(now)s {ascending}j.due_at LIMIT 1)
  FROM {name}_priority p WHERE p.priority IS NOT NULL)"""  # noqa: S608 - constants


_PLAIN_CTES: Final = _build_level_ctes("plain", PLAIN_JOBS, is_keyed="{false}")
_KEYED_CTES: Final = _build_level_ctes(
    "keyed", UNSHELVED_JOBS, is_keyed="{true}", null_column="j.shelf"
)
SELECT_QUEUE_LEVELS: Final = Statement(
    f"""
WITH RECURSIVE served AS ({served_queues_sql()}),{_PLAIN_CTES},{_KEYED_CTES}
SELECT served.name, served.limited, served.hours, served.last_shelf, l.is_keyed, l.priority,
  l.last_due, l.next_due, {HAS_UNFINISHED_TYPE_PAUSE} AS any_type_pause, {{clock}} AS clock,
  served.began
FROM served LEFT JOIN (SELECT * FROM plain UNION ALL SELECT * FROM keyed) l ON l.queue = served.name
""",  # noqa: S608 - constants
    SurveyRow,
    stepwise=_survey_in_steps,
)
_FIRST_KEYED_JOB_OF_EACH_PRIORITY: Final = build_first_due_scan(KEYED_JOBS_BY_DUE_TIME)


def list_keyed_priorities(session: Session, queue: str, *, now: datetime) -> list[int]:
    """Return the priorities in which a queue has due keyed jobs, shelved or not."""
    first_jobs = _FIRST_KEYED_JOB_OF_EACH_PRIORITY(session.executor, {"queue": queue})
    return [priority for priority, due_at in first_jobs if due_at <= now]


def survey(
    session: Session,
    request: ClaimRequest,
    *,
    expected: Sequence[tuple[str, int]],
    housekeeping: HousekeepingMeter,
    now: datetime,
) -> tuple[Survey, timedelta]:
    """Find the levels of the requested queues that are open and not paused.

    Return them with the time that a complete survey took, if this was one. This also reads which
    job types are paused, and restores some jobs of those that were resumed. ``expected`` has the
    hinted queues and priorities whose jobs the claim has yet to find.
    """
    queues = request.queues
    declared = request.declared
    partial = session.get_state(PartialSurveys).try_read(
        session, request, expected=expected, now=now
    )
    rows = partial or _read_complete_survey(session, request, now=now)
    is_any_type_paused = bool(rows and rows[-1].any_type_pause)
    pauses = load_job_type_pauses(session, any_unfinished=is_any_type_paused, now=now)
    if restore_jobs_of_ended_pauses(session, pauses, housekeeping, now=now):
        # The restored jobs have their old due times back, so the rows above are out of date.
        partial = None
        rows = _read_complete_survey(session, request, now=now)
    # Paused queues count too, because the fast path may serve them once they are resumed.
    limited = frozenset(queue for queue in queues if has_declared_limit(queue, declared))
    if not rows:
        # Each queue that may start jobs has a row, even if it is empty. So all of them are paused.
        return Survey([], {}, limited, clock=session.clock()), timedelta(0)
    limited |= {row.name for row in rows if row.limited}
    windows = {row.name: row.hours or declared.windows.get(row.name) for row in rows}
    closed = find_closed_queues(windows, now=now)
    levels = sorted(
        _merge_rows_into_levels(rows), key=lambda level: (queues.index(level.queue), level.priority)
    )
    last_shelves = {row.name: row.last_shelf for row in rows}
    has_jobs = {level.queue for level in levels}
    has_jobs |= {queue for queue, shelf in last_shelves.items() if shelf is not None}
    # These are the times at which the claim may find more, even if no further job becomes due.
    openings = [closed[queue] for queue in has_jobs & closed.keys()]
    openings += [
        pause.paused_until for pause in pauses if pause.paused_until and pause.is_active(now=now)
    ]
    if partial:
        openings.append(session.get_state(SurveyPace).next_at)
    # The last row's clock was read when the whole survey was done.
    last = rows[-1]
    result = Survey(
        [level for level in levels if level.queue not in closed],
        {queue: shelf for queue, shelf in last_shelves.items() if queue not in closed},
        limited,
        clock=session.record_database_time(last.clock),
        opens_at=min(openings, default=None),
        # Reads that start at a floor can miss a job that was committed late. The search must know
        # that, or a pump could stop as idle while such a job is due.
        has_floors=bool(session.get_state(Floors).queues),
    )
    cost = timedelta(0) if partial else measure_cost(rows)
    return result, cost


def _read_complete_survey(
    session: Session, request: ClaimRequest, *, now: datetime
) -> list[SurveyRow]:
    queues = list(dict.fromkeys(request.queues))
    parameters = {"queues": queues, "now": now, **environment_sql_parameters(session)}
    rows = session.executor.fetch(SELECT_QUEUE_LEVELS, parameters)
    if session.database.uses_floors:
        session.get_state(PartialSurveys).restart(session, request, rows, now=now)
    return rows


def _merge_rows_into_levels(rows: Sequence[SurveyRow]) -> list[Level]:
    """Join the rows about plain jobs and about keyed jobs into levels."""
    levels: dict[tuple[str, int], Level] = {}
    for row in rows:
        if row.priority is not None:
            # A level has up to two rows: one about its plain jobs, and one about its keyed jobs.
            # Each sets its own field, and keeps what the other row has set.
            other = levels.get((row.name, row.priority)) or Level(row.name, row.priority)
            levels[row.name, row.priority] = Level(
                row.name,
                row.priority,
                has_plain=other.has_plain if row.is_keyed else row.last_due is not None,
                keyed_until=row.last_due if row.is_keyed else other.keyed_until,
                next_due=min(filter(None, (row.next_due, other.next_due)), default=None),
            )
    return list(levels.values())


def has_declared_limit(queue: str, declared: DeclaredLimits) -> bool:
    """Return whether code or settings limit a queue, or give it a window."""
    return queue_key(queue) in declared.limits.by_key or queue in declared.windows


def find_closed_queues(windows: Mapping[str, str | None], *, now: datetime) -> dict[str, datetime]:
    """Return the queues that are outside their windows, with when they open."""
    parsed = {
        queue: parse_stored_window(text) for queue, text in windows.items() if text is not None
    }
    for queue, window in parsed.items():
        if isinstance(window, UnreadableWindow):
            log_invalid_value_once(
                f"queue {queue} stays closed", f"window {window.text!r}", window.problem
            )
    opening = {queue: window.opens_at(now) for queue, window in parsed.items()}
    return {queue: opens_at for queue, opens_at in opening.items() if opens_at is not None}


@cache
def log_invalid_value_once(consequence: str, what: str, problem: str) -> None:
    """Log, once, that a stored value cannot be read, and the consequence."""
    logger.error("%s: its %s cannot be read: %s", consequence, what, problem)
