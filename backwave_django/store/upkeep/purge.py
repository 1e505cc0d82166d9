"""The purge: terminal jobs past their retention, with all their related rows."""

from collections.abc import Iterable, Sequence
from datetime import datetime, timedelta
from itertools import chain
from typing import Final, NamedTuple
from uuid import UUID

from msgspec import Struct, field

from backwave_django.core.bounds import KEEP_ENDED_FOR, PURGE_BATCH, PURGE_INTERVAL
from backwave_django.core.contract import SweepAnswer
from backwave_django.core.lifecycle.checkpoints import HANDLE_PREFIX
from backwave_django.core.lifecycle.retention import Retention
from backwave_django.models.choices import TERMINAL_STATES
from backwave_django.store.repeats import find_repeats
from backwave_django.store.report.attempt_counts import forget_attempts
from backwave_django.store.sql.executor import Executor
from backwave_django.store.sql.faults import database_errors, is_still_referenced
from backwave_django.store.sql.pauses import give_way
from backwave_django.store.sql.session import Session
from backwave_django.store.sql.statements import Id, Statement
from backwave_django.store.sql.steps import SkipScan, delete_found, delete_where, in_turn


class _Oldest(NamedTuple):
    """The time of the oldest row of one ``kind``, which names a retention setting."""

    kind: str
    queue: str
    at: datetime | None
    clock: datetime


class _First(NamedTuple):
    state: str
    queue: str
    at: datetime
    clock: datetime


_FIRST_JOBS: Final = SkipScan(
    "SELECT j.state, j.queue, j.terminal_at AS at, {clock} AS clock"
    " FROM {job} j{index:backwave_job_retention} WHERE j.state = %(state)s",
    _First,
    by=("queue",),
    then=("terminal_at",),
)
_FIRST_RECORDS: Final = Statement(
    """
SELECT 'operator_actions' AS kind, '' AS queue, min(a.at) AS at, {clock} AS clock FROM {action} a
UNION ALL SELECT 'dead_pumps', '', min(p.seen_at), {clock} FROM {pump} p
""",
    _Oldest,
)


# The oldest ended job of each state and queue. Mostly nothing is past its retention, and this shows
# it without a transaction. It skips from queue to queue in the index. >= and <= stand for "=", with
# which the planner might choose another index while there are few queues.
OLDEST: Final = Statement(
    f"""
WITH RECURSIVE ended(state, queue) AS (
  SELECT s.state, (SELECT j.queue FROM {{job}} j {{in_index_order}}
    WHERE j.state = s.state AND j.state IN {{terminal}} ORDER BY j.queue LIMIT 1)
  FROM ({" UNION ALL ".join(f"SELECT '{state}' AS state" for state in TERMINAL_STATES)}) s
  UNION ALL
  SELECT e.state, (SELECT j.queue FROM {{job}} j {{in_index_order}}
    WHERE j.state = e.state AND j.state IN {{terminal}} AND j.queue > e.queue
    ORDER BY j.queue LIMIT 1)
  FROM ended e WHERE e.queue IS NOT NULL)
SELECT e.state AS kind, e.queue, (SELECT j.terminal_at FROM {{job}} j {{in_index_order}}
  WHERE j.state = e.state AND j.state IN {{terminal}} AND j.queue >= e.queue AND j.queue <= e.queue
  ORDER BY j.queue, j.terminal_at LIMIT 1) AS at, {{clock}} AS clock
FROM ended e WHERE e.queue IS NOT NULL
UNION ALL SELECT 'operator_actions', '', (SELECT min(a.at) FROM {{action}} a), {{clock}}
UNION ALL SELECT 'dead_pumps', '', (SELECT min(p.seen_at) FROM {{pump}} p), {{clock}}
""",  # noqa: S608 - constants
    _Oldest,
    stepwise=lambda executor, none: [
        *(
            _Oldest(*row)
            for one in TERMINAL_STATES
            for row in _FIRST_JOBS(executor, {"state": one})
        ),
        *executor.fetch(_FIRST_RECORDS, none),
    ],
)


class _Past(NamedTuple):
    terminal_at: datetime
    id: UUID
    workflow: UUID | None


#: All jobs that depend on the job ``j`` have ended. The subqueries force lookups by key.
CHILDREN_HAVE_ENDED: Final = """(SELECT 1 FROM {dependency} d WHERE d.parent_id = j.id
  AND (SELECT c.state FROM {job} c WHERE c.id = d.child_id) NOT IN {terminal} LIMIT 1) IS NULL
"""
_OLD: Final = (
    """
SELECT j.terminal_at, j.id, j.workflow FROM {job} j{index:backwave_job_retention} {in_index_order}
WHERE j.state = %(state)s AND j.state IN {terminal} AND j.queue = %(queue)s
  AND j.terminal_at < %(horizon)s AND (j.kept_until IS NULL OR j.kept_until <= %(now)s) AND """
    + CHILDREN_HAVE_ENDED
)
_AFTER: Final = "  AND j.terminal_at >= %(at)s AND (j.terminal_at > %(at)s OR j.id > %(id)s)\n"
_IN_ORDER: Final = "ORDER BY j.terminal_at, j.id LIMIT %(limit)s"
OLD: Final = Statement(_OLD + _IN_ORDER, _Past)
_MORE_OLD: Final = Statement(_OLD + _AFTER + _IN_ORDER, _Past)
_UNFINISHED: Final = Statement(
    "SELECT DISTINCT w.workflow AS id FROM {job} w{index:backwave_job_workflow}"
    " WHERE w.workflow {any:flows} AND w.state NOT IN {terminal}",
    Id,
)


class EndedJob(NamedTuple):
    """An ended job and its workflow, if it has one."""

    id: UUID
    workflow: UUID | None


# Locked and looked at once more: an operator may have requeued one meanwhile. Asked for ended
# states, SQLite would read all ended jobs.
_LOCK: Final = Statement(
    "SELECT j.id, j.workflow FROM {job} j{index:PRIMARY}"
    " WHERE j.id {any:jobs} AND j.terminal_at IS NOT NULL ORDER BY j.id {skip_locked:j}",
    EndedJob,
)


class _Need(NamedTuple):
    """A reason to keep a job or workflow (``needed``): the job ``id`` may still run and need it."""

    id: UUID
    state: str
    queue: str
    ended_at: datetime | None
    needed: UUID


def _select_needs(select: str, *, job: str, where: str, by: str, index: str) -> Statement[_Need]:
    """Return a SELECT that finds rows ``by`` a column, and their ``job`` by its key, as ``j``.

    ``index`` is the index on that column. PostgreSQL takes no hints, so the query asks for its
    order. With a plain join, a plan that was made for small tables would read all jobs.
    """
    start = f"SELECT j.id, j.state, j.queue, j.terminal_at AS ended_at, {select}"
    lookup = f"CROSS JOIN LATERAL (SELECT * FROM {{job}} WHERE id = {job} LIMIT 1) j"  # noqa: S608 - constants
    join = f"{{join_in_order}} {{job}} j{{index:PRIMARY}} ON j.id = {job} WHERE {where}"
    return Statement(
        f"{start} {lookup} {{in_index_order}} WHERE {where} ORDER BY {by}",
        _Need,
        without_lateral=f"{start} {join}",
        stepwise=f"{start}{{index:{index}}} {join}",
    )


# A job needs its parents and parts, the dependents that it cancelled, and its workflow.
_NEEDS: Final = (
    _select_needs(
        "d.parent_id AS needed FROM {dependency} d",
        job="d.child_id",
        where="d.parent_id {any:ids} AND COALESCE(d.kind, '') <> 'line'",
        by="d.parent_id",
        index="backwave_dependency_edge",
    ),
    _select_needs(
        "d.child_id AS needed FROM {dependency} d",
        job="d.parent_id",
        where="d.child_id {any:ids} AND d.mode = 'on_success' AND j.state <> 'succeeded'"
        " AND (SELECT c.cause FROM {job} c WHERE c.id = d.child_id) = 'parent'",
        by="d.child_id",
        index="backwave_dependency_child",
    ),
    Statement(
        "SELECT j.id, j.state, j.queue, j.terminal_at AS ended_at, j.workflow AS needed"
        " FROM {job} j{index:backwave_job_workflow}"
        " WHERE j.workflow {any:ids} AND j.state <> 'succeeded'",
        _Need,
    ),
)
_BY_HANDLES: Final = _select_needs(
    "c.value AS needed FROM {checkpoint} c",
    job="c.job_id",
    where="c.name {any:names}",
    by="c.name",
    index="backwave_checkpoint_by_name",
)
#: Without this bound, an endless chain would keep all its jobs.
GENERATIONS: Final = 100
_KEEP: Final = Statement("UPDATE {job} SET kept_until = %(until)s WHERE id {any:jobs}")
# While a later success with the same tags stays, a busy key need not be searched. See ``LAST``.
# IS TRUE hides the indexes of ended jobs, which look empty to a planner with old statistics.
_KEYS: Final = """
SELECT j.id FROM (SELECT DISTINCT s.unique_key FROM {job} s{index:PRIMARY}
  WHERE s.id {any:jobs} AND (s.state = 'succeeded' AND s.unique_key IS NOT NULL) IS TRUE
    AND COALESCE(s.if_duplicate, '') <> 'wait' AND (SELECT n.tags = s.tags
    FROM {job} n{index:backwave_job_unique_last} WHERE n.unique_key = s.unique_key
      AND (n.state = 'succeeded' AND n.terminal_at > s.terminal_at) IS TRUE
      AND COALESCE(n.if_duplicate, '') <> 'wait'
    ORDER BY n.unique_key DESC, n.id DESC LIMIT 1) IS NOT TRUE) k
"""
_UNMARKED: Final = (
    "j.unique_key = k.unique_key AND j.state <> 'succeeded' AND j.key_has_succeeded IS NULL"
)
_OF_EACH_KEY: Final = (
    f"CROSS JOIN LATERAL (SELECT j.id FROM {{job}} j WHERE {_UNMARKED} OFFSET 0) j"  # noqa: S608 - constants
)
_JOINED: Final = "{join_in_order} {job} j{index:backwave_job_unique_last} ON " + _UNMARKED
_RANGE: Final = _KEYS.replace("= s.unique_key", ">= s.unique_key AND n.unique_key <= s.unique_key")
_OF_SAME_KEYS: Final = Statement(_RANGE + _OF_EACH_KEY, Id, without_lateral=_KEYS + _JOINED)
_UNLOCKED: Final = Statement(
    "SELECT j.id FROM {job} j{index:PRIMARY} WHERE j.id {any:jobs} {skip_locked:j}", Id
)
_WITH_KEYS_OF: Final = Statement(
    """
SELECT s.id FROM {job} s{index:PRIMARY} WHERE s.id {any:jobs}
  AND s.unique_key IN (SELECT j.unique_key FROM {job} j{index:PRIMARY} WHERE j.id {any:ids})
""",
    Id,
)
_MARK: Final = Statement("UPDATE {job} SET key_has_succeeded = {true} WHERE id {any:jobs}")

_EDGES_TO: Final = delete_where(
    "dependency", "child_id {any:jobs}", index="backwave_dependency_child"
)
_DELETE_WITH_RELATED: Final = (
    delete_where("outcome", "job_id {any:jobs}", index="backwave_outcome_run"),
    delete_where("checkpoint", "job_id {any:jobs}", index="backwave_checkpoint_name"),
    delete_where("dependency", "parent_id {any:jobs}", index="backwave_dependency_edge"),
    # The order keeps PostgreSQL from searching the whole index of parents for these children.
    Statement(
        "DELETE FROM {dependency} WHERE id = ANY(ARRAY(SELECT d.id FROM {dependency} d"
        " {in_index_order} WHERE d.child_id {any:jobs} ORDER BY d.child_id))",
        without_lateral=_EDGES_TO.text,
        stepwise=_EDGES_TO.steps,
    ),
    delete_where("settle", "parent_id {any:jobs}", index="backwave_settle_parent"),
    Statement("{delete:job jobs}"),
)
_WORKFLOWS: Final = delete_where(
    "workflow",
    """id {any:flows} AND (SELECT 1 FROM {job} j{index:backwave_job_workflow}
  WHERE j.workflow = {workflow}.id LIMIT 1) IS NULL""",
)
_OLD_ACTIONS: Final = (
    f" SELECT a.id FROM {{action}} a WHERE a.at < %(horizon)s ORDER BY a.at LIMIT {PURGE_BATCH}"  # noqa: S608 - a constant
)
#: The records that are deleted along with jobs, by the setting that says when.
_RECORDS: Final = {
    "operator_actions": Statement(
        f"DELETE FROM {{action}} WHERE id IN ({_OLD_ACTIONS})",  # noqa: S608 - a constant
        stepwise=in_turn(_OLD_ACTIONS, delete_found("action")),
    ),
    "dead_pumps": delete_where(
        "pump",
        "seen_at < %(horizon)s"
        " AND NOT EXISTS (SELECT 1 FROM {lease} l WHERE l.pump_id = {pump}.id)",
        still="t.seen_at < %(horizon)s",
    ),
}

_NAMES: Final = """
INSERT INTO {former_pump} (id, "group", hostname, pid, seen_at)
SELECT p.id, p."group", p.hostname, p.pid, p.seen_at FROM {pump} p WHERE p.seen_at < %(horizon)s
ORDER BY p.id """
_KEEP_NAMES: Final = Statement(
    _NAMES + "{or_nothing:id}", stepwise=_NAMES + "{or_update} {former_pump}.id = {former_pump}.id"
)
_FORGET_NAMES: Final = Statement("DELETE FROM {former_pump} WHERE seen_at < %(horizon)s")
# A pump may wait for this when it takes tokens, so it is not part of the larger transaction.
_BY_KEY: Final = tuple(
    (
        Statement(
            f"DELETE FROM {table} WHERE {end} < %(horizon)s AND key IN ("  # noqa: S608 - constants
            f"SELECT b.key FROM {table} b WHERE b.{end} < %(horizon)s LIMIT %(most)s)",
            stepwise=f"DELETE FROM {table} WHERE {end} < %(horizon)s LIMIT %(most)s",  # noqa: S608
        ),
        kept_for,
    )
    for table, end, kept_for in (
        ("{bucket}", "full_at", PURGE_INTERVAL),
        ("{hold}", "until", KEEP_ENDED_FOR),
        ("{reservation}", "until", KEEP_ENDED_FOR),
    )
)
# As long as jobs fail like that, people want to know since when.
_FAILURES: Final = delete_where(
    "failure",
    """last_at < %(horizon)s AND (
  SELECT 1 FROM {job} j{index:backwave_job_failing} WHERE j.wire_name = {failure}.wire_name
    AND j.fingerprint = {failure}.fingerprint AND j.state IN {may_fail} LIMIT 1) IS NULL""",
    still="t.last_at < %(horizon)s",
)


class _Old(NamedTuple):
    """A kind of row, named as its retention setting, with rows before the cutoff ``horizon``."""

    kind: str
    queue: str
    horizon: datetime


def past_retention(
    executor: Executor, retention: Retention, *, now: datetime
) -> tuple[list[_Old], datetime]:
    """Return the kinds of rows and the queues with rows to purge, and the database's time."""
    rows = executor.fetch(OLDEST, {})
    old = []
    for kind, queue, oldest, _clock in rows:
        horizon = retention.horizon(kind, queue=queue, now=now)
        if oldest is not None and horizon is not None and oldest < horizon:
            old.append(_Old(kind, queue, horizon))
    return old, rows[0].clock


def purge(session: Session, *, limit: int, now: datetime) -> SweepAnswer:
    """Delete rows past their retention; see ``Store.purge``."""
    for statement, kept_for in _BY_KEY:
        session.executor.execute(statement, {"horizon": now - kept_for, "most": PURGE_BATCH})
    counted_until = session.settings.retention.horizon("attempt_counts", now=now)
    if counted_until is not None:
        forget_attempts(session, before=counted_until)
    _forget_failures(session, now=now)
    old, clock = past_retention(session.executor, session.settings.retention, now=now)
    if not old:
        return SweepAnswer(count=0, full=False, clock=session.clock_of(clock))
    count, full = _purge_around_references(session, old, limit=limit, now=now)
    if full:
        give_way(session)
    return SweepAnswer(count=count, full=full, clock=session.clock())


class _BatchSize(Struct):
    """The size of the next batch, while foreign keys keep it below the caller's limit."""

    reduced: int | None = None


def _purge_around_references(
    session: Session, old: list[_Old], *, limit: int, now: datetime
) -> tuple[int, bool]:
    """Purge one batch. Return how many jobs went, and whether the batch was full.

    A foreign key of the project may refuse the commit, without saying for which jobs. The batch is
    then halved until it succeeds or has a single job, which stays for a day.
    """
    batch = session.memory(_BatchSize)
    size, is_referenced = min(batch.reduced or limit, limit), False
    while True:
        try:
            count, kept = _purge_batch(session, old, limit=size, keep=is_referenced, now=now)
        except database_errors() as error:
            if is_referenced or not is_still_referenced(error):
                raise
            size, is_referenced = max(size // 2, 1), size == 1
        else:
            full = count + kept == size
            batch.reduced = (size if is_referenced else 2 * size) if full and size < limit else None
            return count, full


def _purge_batch(
    session: Session, old: list[_Old], *, limit: int, keep: bool, now: datetime
) -> tuple[int, int]:
    """Delete old jobs and records in one transaction. With ``keep``, the jobs stay for a day."""
    with session.executor.transaction():
        jobs = [each for each in old if each.kind not in _RECORDS]
        counts = _purge_jobs(session, jobs, limit=limit, keep=keep, now=now)
        for each in old:
            if each.kind == "dead_pumps":
                _keep_names(session, before=each.horizon, now=now)
            if each.kind in _RECORDS:
                session.executor.execute(_RECORDS[each.kind], {"horizon": each.horizon})
    return counts


def _keep_names(session: Session, *, before: datetime, now: datetime) -> None:
    """Keep the names of pumps that are about to be deleted, for as long as the operator log."""
    session.executor.execute(_KEEP_NAMES, {"horizon": before})
    horizon = session.settings.retention.horizon("operator_actions", now=now)
    if horizon is not None:
        session.executor.execute(_FORGET_NAMES, {"horizon": horizon})


def _forget_failures(session: Session, *, now: datetime) -> None:
    """Delete records of failures that are older than the operator log's retention."""
    horizon = session.settings.retention.horizon("operator_actions", now=now)
    if horizon is not None:
        # A failure is remembered just before its first job is written.
        latest = now - PURGE_INTERVAL
        session.executor.execute(_FAILURES, {"horizon": min(horizon, latest)})


def _purge_jobs(
    session: Session, old: list[_Old], *, limit: int, keep: bool, now: datetime
) -> tuple[int, int]:
    """Delete old jobs. Return how many went, and how many stay a day because others need them."""
    backlog = _Backlog() if session.exact else session.memory(_Backlog)
    chosen = _choose_jobs(session, old, backlog, limit=limit, now=now)
    if not chosen:
        return 0, 0
    locked = session.executor.fetch(_LOCK, {"jobs": chosen})
    needed = _find_needed(session, locked, backlog.findings.is_needed, now=now)
    if kept := {job.id for job in locked} if keep else needed:
        session.executor.execute(_KEEP, {"jobs": sorted(kept), "until": now + timedelta(days=1)})
    unneeded = [job for job in locked if job.id not in kept]
    return delete_jobs(session, unneeded, may_wait=False), len(kept)


class _Findings(Struct):
    """What earlier batches have found out about workflows, and about jobs that others wait for.

    Without it, each batch of a large workflow would read the whole workflow again.
    """

    until: datetime | None = None
    finished_workflows: set[UUID] = field(default_factory=set)
    is_needed: dict[UUID, bool] = field(default_factory=dict)


class _Backlog(Struct):
    """When the oldest job that could go had ended, by state and queue, as of the last full batch.

    Older jobs have to stay, so the next batch need not pass them again. ``None`` means all jobs.
    """

    starts: dict[tuple[str, str], datetime | None] = field(default_factory=dict)
    findings: _Findings = field(default_factory=_Findings)


def _choose_jobs(
    session: Session, old: list[_Old], backlog: _Backlog, *, limit: int, now: datetime
) -> list[UUID]:
    """Return the oldest ``limit`` jobs whose children and workflows have ended."""
    starts, backlog.starts = backlog.starts, {}
    if not starts or now >= (backlog.findings.until or now):
        backlog.findings = _Findings(until=now + PURGE_INTERVAL)
    finished = backlog.findings.finished_workflows
    found: dict[tuple[str, str], list[_Past]] = {}
    for each in old:
        key = (each.kind, each.queue)
        since = starts.get(key)
        is_done = key in starts and since is None
        found[key] = (
            [] if is_done else _find_old(session, each, finished, since=since, limit=limit, now=now)
        )
    chosen = [job.id for job in sorted(chain(*found.values()))[:limit]]
    if len(chosen) == limit:
        backlog.starts = {key: jobs[0].terminal_at if jobs else None for key, jobs in found.items()}
    elif starts:  # The backlog ends here, unless jobs that had to stay are free by now.
        return _choose_jobs(session, old, backlog, limit=limit, now=now)
    return chosen


def _find_old(
    session: Session,
    old: _Old,
    finished: set[UUID],
    *,
    since: datetime | None,
    limit: int,
    now: datetime,
) -> list[_Past]:
    """Return at least the oldest ``limit`` jobs of one state and queue that may go, if any.

    The workflows in ``finished`` are not read again, and newly found ones are added to it.
    """
    parameters = {"state": old.kind, "queue": old.queue, "horizon": old.horizon}
    parameters |= {"limit": limit, "now": now}
    found: list[_Past] = []
    unfinished = set[UUID]()
    first = {"at": since, "id": UUID(int=0)}
    page = session.executor.fetch(OLD if since is None else _MORE_OLD, parameters | first)
    while True:
        workflows = {job.workflow for job in page if job.workflow} - finished - unfinished
        unfinished |= find_unfinished(session, workflows)
        finished |= workflows - unfinished
        found += [job for job in page if job.workflow not in unfinished]
        if not page or len(page) < limit or len(found) >= limit:
            return found
        after = {"at": page[-1].terminal_at, "id": page[-1].id}
        page = session.executor.fetch(_MORE_OLD, parameters | after)


def find_unfinished(session: Session, workflows: Iterable[UUID | None]) -> set[UUID]:
    """Return the ``workflows`` with a job that has not ended.

    This reads each workflow once. As a condition on jobs, it would do so for each of its jobs.
    """
    flows = sorted({each for each in workflows if each is not None})
    rows = session.executor.fetch(_UNFINISHED, {"flows": flows}) if flows else ()
    return {row.id for row in rows}


def _find_needed(
    session: Session, jobs: Sequence[EndedJob], known: dict[UUID, bool], *, now: datetime
) -> set[UUID]:
    """Return the ``jobs`` that an unfinished or requeueable job still needs.

    ``known`` says for workflows and other jobs whether they are needed. New findings are added.
    """
    needed, seen, rows = set[UUID](), set[UUID](), list[_Need]()
    own = {job.id for job in jobs}
    left, fetch = {key for job in jobs for key in job if key}, session.executor.fetch
    for _ in range(GENERATIONS):
        seen |= left
        settled = (left - own) & known.keys()
        needed |= {key for key in settled if known[key]}
        left -= settled
        if not left:
            break
        held = fetch(_BY_HANDLES, {"names": [f"{HANDLE_PREFIX}{x}" for x in left]})
        found = [row._replace(needed=UUID(str(row.needed))) for row in held]
        found += [row for each in _NEEDS for row in fetch(each, {"ids": sorted(left)})]
        rows += found
        for job_id, state, queue, at, _key in found:
            horizon = at and session.settings.retention.horizon(state, queue=queue, now=now)
            if at is None or (state != "succeeded" and at >= (horizon or at)):
                needed.add(job_id)
        left = {row.id for row in found} - seen - needed
    for _ in range(GENERATIONS if needed else 0):
        needed |= {row.needed for row in rows if row.id in needed}
    if not left:  # A search that was cut short says nothing about its last generations.
        known.update({key: key in needed for key in seen - own})
    return {job.id for job in jobs if not needed.isdisjoint(job)}


def delete_jobs(session: Session, jobs: Sequence[EndedJob], *, may_wait: bool = True) -> int:
    """Delete jobs with their related rows and their empty workflows. Return how many jobs.

    Without ``may_wait``, a job stays if another transaction has locked a job with the same key.
    """
    fetch, ids = session.executor.fetch, [job.id for job in jobs]
    # Keeping a success for these others would keep its key from being used again.
    repeats = sorted(find_repeats(session, [row.id for row in fetch(_OF_SAME_KEYS, {"jobs": ids})]))
    if repeats and not may_wait:
        free = {row.id for row in fetch(_UNLOCKED, {"jobs": repeats})}
        busy, repeats = sorted(set(repeats) - free), sorted(free)
        staying = (
            {row.id for row in fetch(_WITH_KEYS_OF, {"jobs": ids, "ids": busy})} if busy else ()
        )
        jobs = [job for job in jobs if job.id not in staying]
    if repeats:
        session.executor.execute(_MARK, {"jobs": repeats})
    for statement in _DELETE_WITH_RELATED:
        session.executor.execute(statement, {"jobs": [job.id for job in jobs]})
    workflows = {job.workflow for job in jobs if job.workflow is not None}
    if workflows:
        session.executor.execute(_WORKFLOWS, {"flows": sorted(workflows)})
    return len(jobs)
