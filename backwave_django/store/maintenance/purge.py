"""The purge: terminal jobs past their retention, with all their related rows.

A *target* is one kind of row that has rows to purge: the jobs of one state and queue, the audit
log, or the dead pumps. Its *horizon* is the time before which its rows are past their retention.
"""

from collections.abc import Iterable, Sequence
from datetime import datetime, timedelta
from itertools import chain
from typing import Final, NamedTuple
from uuid import UUID

from msgspec import Struct, field

from backwave_django.core.bounds import HOLD_AND_RESERVATION_RETENTION, PURGE_BATCH, PURGE_INTERVAL
from backwave_django.core.contract import SweepResult
from backwave_django.core.lifecycle.checkpoints import HANDLE_PREFIX
from backwave_django.core.lifecycle.retention import Retention
from backwave_django.models.choices import TERMINAL_STATES
from backwave_django.store.claim.floors import are_reads_slow
from backwave_django.store.repeats import find_jobs_already_done
from backwave_django.store.report.attempt_counts import delete_old_attempt_counts
from backwave_django.store.sql.executor import Executor
from backwave_django.store.sql.faults import database_errors, is_foreign_key_violation
from backwave_django.store.sql.session import Session
from backwave_django.store.sql.statements import IdRow, Statement
from backwave_django.store.sql.steps import (
    SkipScan,
    chain_statements,
    delete_found_ids_sql,
    delete_where,
)
from backwave_django.store.sql.write_lock import yield_to_other_writers


class _OldestRecordRow(NamedTuple):
    """The time of the oldest row of one ``kind``, which names a retention setting."""

    kind: str
    queue: str
    at: datetime | None
    clock: datetime


class _OldestJobRow(NamedTuple):
    state: str
    queue: str
    at: datetime
    clock: datetime


_OLDEST_JOB_PER_QUEUE_SCAN: Final = SkipScan(
    "SELECT j.state, j.queue, j.terminal_at AS at, {clock} AS clock"
    " FROM {job} j{index:backwave_job_retention} WHERE j.state = %(state)s",
    _OldestJobRow,
    by=("queue",),
    then=("terminal_at",),
)
_SELECT_OLDEST_RECORDS: Final = Statement(
    """
SELECT 'operator_actions' AS kind, '' AS queue, min(a.at) AS at, {clock} AS clock FROM {action} a
UNION ALL SELECT 'dead_pumps', '', min(p.seen_at), {clock} FROM {pump} p
""",
    _OldestRecordRow,
)


# The oldest ended job of each state and queue. Mostly nothing is past its retention, and this shows
# it without a transaction. It skips from queue to queue in the index. >= and <= stand for "=", with
# which the planner might choose another index while there are few queues.
SELECT_OLDEST_ROW_TIMES: Final = Statement(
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
    _OldestRecordRow,
    stepwise=lambda executor, none: [
        *(
            _OldestRecordRow(*row)
            for one in TERMINAL_STATES
            for row in _OLDEST_JOB_PER_QUEUE_SCAN(executor, {"state": one})
        ),
        *executor.fetch(_SELECT_OLDEST_RECORDS, none),
    ],
)


class _PurgeCandidateRow(NamedTuple):
    terminal_at: datetime
    id: UUID
    workflow: UUID | None
    schedule: str | None


#: All jobs that depend on the job ``j`` have ended. The subqueries force lookups by key.
CHILDREN_HAVE_ENDED: Final = """(SELECT 1 FROM {dependency} d WHERE d.parent_id = j.id
  AND (SELECT c.state FROM {job} c WHERE c.id = d.child_id) NOT IN {terminal} LIMIT 1) IS NULL
"""
_PURGE_CANDIDATES_SQL: Final = (
    """
SELECT j.terminal_at, j.id, j.workflow, j.schedule
FROM {job} j{index:backwave_job_retention} {in_index_order}
WHERE j.state = %(state)s AND j.state IN {terminal} AND j.queue = %(queue)s
  AND j.terminal_at < %(horizon)s AND (j.kept_until IS NULL OR j.kept_until <= %(now)s) AND """
    + CHILDREN_HAVE_ENDED
)
_AFTER_LAST_ROW_SQL: Final = (
    "  AND j.terminal_at >= %(at)s AND (j.terminal_at > %(at)s OR j.id > %(id)s)\n"
)
_OLDEST_FIRST_SQL: Final = "ORDER BY j.terminal_at, j.id LIMIT %(limit)s"
SELECT_PURGE_CANDIDATES: Final = Statement(
    _PURGE_CANDIDATES_SQL + _OLDEST_FIRST_SQL, _PurgeCandidateRow
)
_SELECT_MORE_PURGE_CANDIDATES: Final = Statement(
    _PURGE_CANDIDATES_SQL + _AFTER_LAST_ROW_SQL + _OLDEST_FIRST_SQL, _PurgeCandidateRow
)
_SELECT_UNFINISHED_WORKFLOWS: Final = Statement(
    "SELECT DISTINCT w.workflow AS id FROM {job} w{index:backwave_job_workflow}"
    " WHERE w.workflow {any:flows} AND w.state NOT IN {terminal}",
    IdRow,
)
# Schedules with a shape come from ``save_schedule``. There may be millions, whose jobs would stay
# at the head of the index of retention. IS TRUE keeps the planner off the indexes of ended jobs.
SELECT_LAST_SUCCESSES: Final = Statement(
    """
SELECT (SELECT j.id FROM {job} j{index:backwave_job_one_tick}
  WHERE j.schedule = s.name AND j.scheduled_for IS NOT NULL AND (j.state = 'succeeded') IS TRUE
  ORDER BY j.scheduled_for DESC LIMIT 1) AS id
FROM {schedule} s WHERE s.name {any:names} AND (s.retired_at IS NULL AND s.shape = '') IS TRUE
""",
    IdRow,
)


class EndedJob(NamedTuple):
    """An ended job and its workflow, if it has one."""

    id: UUID
    workflow: UUID | None


# Locks the jobs and checks again that they have ended, because an operator may have requeued one
# meanwhile. It tests ``terminal_at``, because for a condition on the state, SQLite would read all
# ended jobs.
_TRY_LOCK_ENDED_JOBS: Final = Statement(
    "SELECT j.id, j.workflow FROM {job} j{index:PRIMARY}"
    " WHERE j.id {any:jobs} AND j.terminal_at IS NOT NULL ORDER BY j.id {skip_locked:j}",
    EndedJob,
)


class _KeepReasonRow(NamedTuple):
    """A reason to keep the job or workflow ``needed``.

    The job ``id`` may still run, and would need it.
    """

    id: UUID
    state: str
    queue: str
    ended_at: datetime | None
    needed: UUID


def _build_keep_reasons_query(
    select: str, *, job: str, where: str, column: str, index: str
) -> Statement[_KeepReasonRow]:
    """Return a SELECT that finds rows by ``column``, and their ``job`` by its key, as ``j``.

    ``index`` is the index on that column. PostgreSQL takes no hints, so the query asks for its
    order. With a plain join, a plan that was made for small tables would read all jobs.
    """
    start = f"SELECT j.id, j.state, j.queue, j.terminal_at AS ended_at, {select}"
    lookup = f"CROSS JOIN LATERAL (SELECT * FROM {{job}} WHERE id = {job} LIMIT 1) j"  # noqa: S608 - constants
    join = f"{{join_in_order}} {{job}} j{{index:PRIMARY}} ON j.id = {job} WHERE {where}"
    return Statement(
        f"{start} {lookup} {{in_index_order}} WHERE {where} ORDER BY {column}",
        _KeepReasonRow,
        without_lateral=f"{start} {join}",
        stepwise=f"{start}{{index:{index}}} {join}",
    )


# A job needs its parents and parts, the dependents that it cancelled, and its workflow.
_KEEP_REASON_QUERIES: Final = (
    _build_keep_reasons_query(
        "d.parent_id AS needed FROM {dependency} d",
        job="d.child_id",
        where="d.parent_id {any:ids} AND COALESCE(d.kind, '') <> 'line'",
        column="d.parent_id",
        index="backwave_dependency_edge",
    ),
    _build_keep_reasons_query(
        "d.child_id AS needed FROM {dependency} d",
        job="d.parent_id",
        where="d.child_id {any:ids} AND d.mode = 'on_success' AND j.state <> 'succeeded'"
        " AND (SELECT c.cause FROM {job} c WHERE c.id = d.child_id) = 'parent'",
        column="d.child_id",
        index="backwave_dependency_child",
    ),
    Statement(
        "SELECT j.id, j.state, j.queue, j.terminal_at AS ended_at, j.workflow AS needed"
        " FROM {job} j{index:backwave_job_workflow}"
        " WHERE j.workflow {any:ids} AND j.state <> 'succeeded'",
        _KeepReasonRow,
    ),
)
_SELECT_HANDLE_REFERENCES: Final = _build_keep_reasons_query(
    "c.value AS needed FROM {checkpoint} c",
    job="c.job_id",
    where="c.name {any:names}",
    column="c.name",
    index="backwave_checkpoint_by_name",
)
#: Without this bound, an endless chain would keep all its jobs.
MAX_DEPENDENCY_DEPTH: Final = 100
_POSTPONE_PURGE: Final = Statement("UPDATE {job} SET kept_until = %(until)s WHERE id {any:jobs}")
# When a success is deleted, the failed jobs with its unique key must remember that their work was
# done, in ``key_has_succeeded``. This finds the keys ``k`` of the successes to be deleted. It
# leaves out a key that has a later success with the same tags, so that a busy key need not be
# searched. IS TRUE hides the indexes of ended jobs, which look empty to a planner with old
# statistics.
_SUCCEEDED_KEYS_SQL: Final = """
SELECT j.id FROM (SELECT DISTINCT s.unique_key FROM {job} s{index:PRIMARY}
  WHERE s.id {any:jobs} AND (s.state = 'succeeded' AND s.unique_key IS NOT NULL) IS TRUE
    AND COALESCE(s.if_duplicate, '') <> 'wait' AND (SELECT n.tags = s.tags
    FROM {job} n{index:backwave_job_unique_last} WHERE n.unique_key {is_key:s.unique_key}
      AND (n.state = 'succeeded' AND n.terminal_at > s.terminal_at) IS TRUE
      AND COALESCE(n.if_duplicate, '') <> 'wait'
    ORDER BY n.unique_key DESC, n.id DESC LIMIT 1) IS NOT TRUE) k
"""
_UNMARKED_SQL: Final = (
    "j.unique_key = k.unique_key AND j.state <> 'succeeded' AND j.key_has_succeeded IS NULL"
)
_LATERAL_JOBS_OF_KEY_SQL: Final = (
    f"CROSS JOIN LATERAL (SELECT j.id FROM {{job}} j WHERE {_UNMARKED_SQL} OFFSET 0) j"  # noqa: S608 - constants
)
_JOIN_JOBS_OF_KEY_SQL: Final = (
    "{join_in_order} {job} j{index:backwave_job_unique_last} ON " + _UNMARKED_SQL
)
_SELECT_JOBS_SHARING_SUCCEEDED_KEYS: Final = Statement(
    _SUCCEEDED_KEYS_SQL + _LATERAL_JOBS_OF_KEY_SQL,
    IdRow,
    without_lateral=_SUCCEEDED_KEYS_SQL + _JOIN_JOBS_OF_KEY_SQL,
)
_TRY_LOCK_JOBS: Final = Statement(
    "SELECT j.id FROM {job} j{index:PRIMARY} WHERE j.id {any:jobs} {skip_locked:j}", IdRow
)
_SELECT_JOBS_WITH_SAME_KEYS: Final = Statement(
    """
SELECT s.id FROM {job} s{index:PRIMARY} WHERE s.id {any:jobs}
  AND s.unique_key IN (SELECT j.unique_key FROM {job} j{index:PRIMARY} WHERE j.id {any:ids})
""",
    IdRow,
)
_MARK_KEY_SUCCEEDED: Final = Statement(
    "UPDATE {job} SET key_has_succeeded = {true} WHERE id {any:jobs}"
)

_DELETE_PARENT_EDGES: Final = delete_where(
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
        without_lateral=_DELETE_PARENT_EDGES.text,
        stepwise=_DELETE_PARENT_EDGES.steps,
    ),
    delete_where("settle", "parent_id {any:jobs}", index="backwave_settle_parent"),
    Statement("{delete:job jobs}"),
)
_DELETE_EMPTY_WORKFLOWS: Final = delete_where(
    "workflow",
    """id {any:flows} AND (SELECT 1 FROM {job} j{index:backwave_job_workflow}
  WHERE j.workflow = {workflow}.id LIMIT 1) IS NULL""",
)
_OLD_AUDIT_ENTRIES_SQL: Final = (
    f" SELECT a.id FROM {{action}} a WHERE a.at < %(horizon)s ORDER BY a.at LIMIT {PURGE_BATCH}"  # noqa: S608 - a constant
)
#: The records that are deleted along with jobs, by the setting that says when.
_DELETE_RECORDS_BY_KIND: Final = {
    "operator_actions": Statement(
        f"DELETE FROM {{action}} WHERE id IN ({_OLD_AUDIT_ENTRIES_SQL})",  # noqa: S608 - a constant
        stepwise=chain_statements(_OLD_AUDIT_ENTRIES_SQL, delete_found_ids_sql("action")),
    ),
    "dead_pumps": delete_where(
        "pump",
        "seen_at < %(horizon)s"
        " AND NOT EXISTS (SELECT 1 FROM {lease} l WHERE l.pump_id = {pump}.id)",
        extra_condition="t.seen_at < %(horizon)s",
    ),
}

_ARCHIVE_PUMPS_SQL: Final = """
INSERT INTO {former_pump} (id, "group", hostname, pid, seen_at)
SELECT p.id, p."group", p.hostname, p.pid, p.seen_at FROM {pump} p WHERE p.seen_at < %(horizon)s
ORDER BY p.id """
_ARCHIVE_PUMP_NAMES: Final = Statement(
    _ARCHIVE_PUMPS_SQL + "{or_nothing:id}",
    stepwise=_ARCHIVE_PUMPS_SQL + "{or_update} {former_pump}.id = {former_pump}.id",
)
_DELETE_OLD_PUMP_NAMES: Final = Statement("DELETE FROM {former_pump} WHERE seen_at < %(horizon)s")
# Pairs of a DELETE and a retention, for the rows of rates, holds and reservations. A claim may have
# to wait for these rows, so they are not deleted in the purge's long transaction.
_LIMIT_STATE_CLEANUPS: Final = tuple(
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
        ("{hold}", "until", HOLD_AND_RESERVATION_RETENTION),
        ("{reservation}", "until", HOLD_AND_RESERVATION_RETENTION),
    )
)
# A kind of failure is kept while any job still has it, so that operators can see when it began.
_DELETE_OLD_FAILURE_GROUPS: Final = delete_where(
    "failure",
    """last_at < %(horizon)s AND (
  SELECT 1 FROM {job} j{index:backwave_job_failing} WHERE j.wire_name = {failure}.wire_name
    AND j.fingerprint = {failure}.fingerprint AND j.state IN {may_fail} LIMIT 1) IS NULL""",
    extra_condition="t.last_at < %(horizon)s",
)


class _PurgeTarget(NamedTuple):
    """A kind of row that has rows older than its retention allows.

    ``kind`` is the name of the retention setting, and ``horizon`` is the cutoff time.
    """

    kind: str
    queue: str
    horizon: datetime


def find_purge_targets(
    executor: Executor, retention: Retention, *, now: datetime
) -> tuple[list[_PurgeTarget], datetime]:
    """Return the kinds of rows and the queues with rows to purge, and the database's time."""
    rows = executor.fetch(SELECT_OLDEST_ROW_TIMES, {})
    targets = []
    for kind, queue, oldest, _clock in rows:
        cutoff = retention.purge_cutoff(kind, queue=queue, now=now)
        if oldest is not None and cutoff is not None and oldest < cutoff:
            targets.append(_PurgeTarget(kind, queue, cutoff))
    return targets, rows[0].clock


def has_jobs_to_purge(session: Session, target: _PurgeTarget, *, now: datetime) -> bool:
    """Return whether a purge has work to do among a target's jobs. This only reads."""
    rows = _find_purge_candidates(session, target, set(), since=None, limit=PURGE_BATCH, now=now)
    jobs = [EndedJob(row.id, row.workflow) for row in rows]
    if len(jobs) >= PURGE_BATCH:  # Even if these must stay, no purge has looked at them.
        return True
    return len(_find_jobs_still_needed(session, jobs, {}, now=now)) < len(jobs)


def purge(session: Session, *, limit: int, now: datetime) -> SweepResult:
    """Delete rows past their retention; see ``Store.purge``."""
    for statement, kept_for in _LIMIT_STATE_CLEANUPS:
        session.executor.execute(statement, {"horizon": now - kept_for, "most": PURGE_BATCH})
    counted_until = session.settings.retention.purge_cutoff("attempt_counts", now=now)
    if counted_until is not None:
        delete_old_attempt_counts(session, before=counted_until)
    _delete_old_failure_groups(session, now=now)
    targets, clock = _find_or_reuse_targets(session, now=now)
    if not targets:
        return SweepResult(count=0, full=False, clock=session.record_database_time(clock))
    count, full = _purge_batch_halving_on_fk_error(session, targets, limit=limit, now=now)
    if full:
        yield_to_other_writers(session)
    return SweepResult(count=count, full=full, clock=session.clock())


def _find_or_reuse_targets(
    session: Session, *, now: datetime
) -> tuple[list[_PurgeTarget], datetime]:
    """Keep a backlog's targets while the search for them would read past all purged jobs."""
    scan = session.get_state(_PurgeScanPosition)
    # The last batch was full, and what it found out has not expired yet.
    is_continued = scan.targets and scan.starts and now < (scan.findings.until or now)
    if is_continued and are_reads_slow(session):
        return scan.targets, now
    scan.targets, clock = find_purge_targets(session.executor, session.settings.retention, now=now)
    return scan.targets, clock


class _ReducedPurgeBatchSize(Struct):
    """The size of the next batch, while foreign keys keep it below the caller's limit."""

    reduced: int | None = None


def _purge_batch_halving_on_fk_error(
    session: Session, targets: list[_PurgeTarget], *, limit: int, now: datetime
) -> tuple[int, bool]:
    """Purge one batch. Return how many jobs were deleted, and whether the batch was full.

    A foreign key of the project may refuse the commit, without saying for which jobs. The batch is
    then halved until it succeeds or has a single job, which stays for a day.
    """
    batch = session.get_state(_ReducedPurgeBatchSize)
    size = min(batch.reduced or limit, limit)
    is_referenced = False
    while True:
        try:
            count, kept = _purge_batch(session, targets, limit=size, keep=is_referenced, now=now)
        except database_errors() as error:
            if is_referenced or not is_foreign_key_violation(error):
                raise
            # If a batch of one job is refused, that job is the referenced one. The next try keeps
            # it.
            size, is_referenced = max(size // 2, 1), size == 1
        else:
            full = count + kept == size
            # While reduced batches are full, their size doubles again, except right after a
            # referenced job was found. Otherwise the next batch has the caller's limit.
            batch.reduced = (size if is_referenced else 2 * size) if full and size < limit else None
            return count, full


def _purge_batch(
    session: Session, targets: list[_PurgeTarget], *, limit: int, keep: bool, now: datetime
) -> tuple[int, int]:
    """Delete old jobs and records in one transaction.

    With ``keep``, the jobs stay for a day.
    """
    with session.executor.transaction():
        job_targets = [target for target in targets if target.kind not in _DELETE_RECORDS_BY_KIND]
        counts = _purge_jobs(session, job_targets, limit=limit, keep=keep, now=now)
        for target in targets:
            if target.kind == "dead_pumps":
                _archive_pump_names(session, before=target.horizon, now=now)
            if target.kind in _DELETE_RECORDS_BY_KIND:
                session.executor.execute(
                    _DELETE_RECORDS_BY_KIND[target.kind], {"horizon": target.horizon}
                )
    return counts


def _archive_pump_names(session: Session, *, before: datetime, now: datetime) -> None:
    """Keep the names of pumps that are about to be deleted, for as long as the audit log."""
    session.executor.execute(_ARCHIVE_PUMP_NAMES, {"horizon": before})
    cutoff = session.settings.retention.purge_cutoff("operator_actions", now=now)
    if cutoff is not None:
        session.executor.execute(_DELETE_OLD_PUMP_NAMES, {"horizon": cutoff})


def _delete_old_failure_groups(session: Session, *, now: datetime) -> None:
    """Delete records of failures that are older than the audit log's retention."""
    cutoff = session.settings.retention.purge_cutoff("operator_actions", now=now)
    if cutoff is not None:
        # A failure is remembered just before its first job is written.
        latest = now - PURGE_INTERVAL
        session.executor.execute(_DELETE_OLD_FAILURE_GROUPS, {"horizon": min(cutoff, latest)})


def _purge_jobs(
    session: Session, targets: list[_PurgeTarget], *, limit: int, keep: bool, now: datetime
) -> tuple[int, int]:
    """Delete old jobs.

    Return how many were deleted, and how many stay for a day because others need them.
    """
    scan = session.get_state(_PurgeScanPosition)
    chosen = _choose_jobs_to_purge(session, targets, scan, limit=limit, now=now)
    if not chosen:
        return 0, 0
    locked = session.executor.fetch(_TRY_LOCK_ENDED_JOBS, {"jobs": chosen})
    needed = _find_jobs_still_needed(session, locked, scan.findings.is_needed, now=now)
    if kept := {job.id for job in locked} if keep else needed:
        session.executor.execute(
            _POSTPONE_PURGE, {"jobs": sorted(kept), "until": now + timedelta(days=1)}
        )
    unneeded = [job for job in locked if job.id not in kept]
    return delete_jobs(session, unneeded, may_wait=False), len(kept)


class _PurgeDependencyCache(Struct):
    """What earlier batches have found out about workflows, and about jobs that others wait for.

    Without it, each batch of a large workflow would read the whole workflow again.
    """

    until: datetime | None = None
    finished_workflows: set[UUID] = field(default_factory=set)
    is_needed: dict[UUID, bool] = field(default_factory=dict)


class _PurgeScanPosition(Struct):
    """Where the next purge batch starts, by state and queue.

    ``starts`` has the end time of the oldest deletable job, as of the last full batch. Older jobs
    have to stay, so the next batch need not scan them again. ``None`` means that all jobs stay.
    """

    starts: dict[tuple[str, str], datetime | None] = field(default_factory=dict)
    targets: list[_PurgeTarget] = field(default_factory=list)
    findings: _PurgeDependencyCache = field(default_factory=_PurgeDependencyCache)


def _choose_jobs_to_purge(
    session: Session,
    targets: list[_PurgeTarget],
    scan: _PurgeScanPosition,
    *,
    limit: int,
    now: datetime,
) -> list[UUID]:
    """Return the oldest ``limit`` jobs whose children and workflows have ended."""
    starts, scan.starts = scan.starts, {}
    if not starts or now >= (scan.findings.until or now):
        scan.findings = _PurgeDependencyCache(until=now + PURGE_INTERVAL)
    finished = scan.findings.finished_workflows
    candidates: dict[tuple[str, str], list[_PurgeCandidateRow]] = {}
    for target in targets:
        key = (target.kind, target.queue)
        since = starts.get(key)
        is_done = key in starts and since is None
        candidates[key] = (
            []
            if is_done
            else _find_purge_candidates(
                session, target, finished, since=since, limit=limit, now=now
            )
        )
    chosen = [job.id for job in sorted(chain(*candidates.values()))[:limit]]
    if len(chosen) == limit:
        scan.starts = {
            key: jobs[0].terminal_at if jobs else None for key, jobs in candidates.items()
        }
    elif starts:  # The backlog ends here, unless jobs that had to stay are free by now.
        return _choose_jobs_to_purge(session, targets, scan, limit=limit, now=now)
    return chosen


def _find_purge_candidates(
    session: Session,
    target: _PurgeTarget,
    finished: set[UUID],
    *,
    since: datetime | None,
    limit: int,
    now: datetime,
) -> list[_PurgeCandidateRow]:
    """Return at least the oldest ``limit`` deletable jobs of one state and queue, if any.

    The workflows in ``finished`` are not read again, and newly found ones are added to it.
    """
    parameters = {"state": target.kind, "queue": target.queue, "horizon": target.horizon}
    parameters |= {"limit": limit, "now": now}
    candidates: list[_PurgeCandidateRow] = []
    unfinished = set[UUID]()
    first = {"at": since, "id": UUID(int=0)}
    page = session.executor.fetch(
        SELECT_PURGE_CANDIDATES if since is None else _SELECT_MORE_PURGE_CANDIDATES,
        parameters | first,
    )
    while True:
        workflows = {job.workflow for job in page if job.workflow} - finished - unfinished
        unfinished |= find_unfinished_workflows(session, workflows)
        finished |= workflows - unfinished
        last_successes = _find_last_successes(session, target, page, now=now)
        candidates += [
            job for job in page if job.workflow not in unfinished and job.id not in last_successes
        ]
        if not page or len(page) < limit or len(candidates) >= limit:
            return candidates
        after = {"at": page[-1].terminal_at, "id": page[-1].id}
        page = session.executor.fetch(_SELECT_MORE_PURGE_CANDIDATES, parameters | after)


def _find_last_successes(
    session: Session, target: _PurgeTarget, jobs: Sequence[_PurgeCandidateRow], *, now: datetime
) -> set[UUID]:
    """Return the newest success of each live schedule that has a run among ``jobs``.

    Failures are kept longer, so without that job, a schedule that has recovered would be shown as
    failing. It is skipped rather than postponed, so that it goes as soon as a later run succeeds.
    """
    names = sorted({job.schedule for job in jobs if job.schedule is not None})
    is_retention_zero = target.horizon >= now
    if target.kind != "succeeded" or is_retention_zero or not names:
        return set()
    return {row.id for row in session.executor.fetch(SELECT_LAST_SUCCESSES, {"names": names})}


def find_unfinished_workflows(session: Session, workflows: Iterable[UUID | None]) -> set[UUID]:
    """Return the ``workflows`` with a job that has not ended.

    This reads each workflow once. As a condition on jobs, it would do so for each of its jobs.
    """
    workflow_ids = sorted({workflow for workflow in workflows if workflow is not None})
    rows = (
        session.executor.fetch(_SELECT_UNFINISHED_WORKFLOWS, {"flows": workflow_ids})
        if workflow_ids
        else ()
    )
    return {row.id for row in rows}


def _find_jobs_still_needed(
    session: Session, jobs: Sequence[EndedJob], known: dict[UUID, bool], *, now: datetime
) -> set[UUID]:
    """Return the ``jobs`` that an unfinished or requeueable job still needs.

    ``known`` says for workflows and other jobs whether they are needed. New findings are added.
    """
    needed = set[UUID]()
    visited = set[UUID]()
    rows = list[_KeepReasonRow]()
    batch_ids = {job.id for job in jobs}
    # First follow the reasons outwards, from the IDs of the jobs and their workflows to the jobs
    # that need them, one generation at a time.
    frontier = {key for job in jobs for key in job if key}
    fetch = session.executor.fetch
    for _ in range(MAX_DEPENDENCY_DEPTH):
        visited |= frontier
        cached = (frontier - batch_ids) & known.keys()
        needed |= {key for key in cached if known[key]}
        frontier -= cached
        if not frontier:
            break
        handle_rows = fetch(
            _SELECT_HANDLE_REFERENCES,
            {"names": [f"{HANDLE_PREFIX}{referenced_id}" for referenced_id in frontier]},
        )
        reasons = [row._replace(needed=UUID(str(row.needed))) for row in handle_rows]
        reasons += [
            row for query in _KEEP_REASON_QUERIES for row in fetch(query, {"ids": sorted(frontier)})
        ]
        rows += reasons
        for job_id, state, queue, ended_at, _key in reasons:
            cutoff = ended_at and session.settings.retention.purge_cutoff(
                state, queue=queue, now=now
            )
            # A job may still run if it is unfinished, or if it did not succeed and is within its
            # retention, so that it can be requeued. Without a cutoff, it is kept forever.
            if ended_at is None or (state != "succeeded" and ended_at >= (cutoff or ended_at)):
                needed.add(job_id)
        frontier = {row.id for row in reasons} - visited - needed
    # Then go back: whatever a needed job needs is needed too.
    for _ in range(MAX_DEPENDENCY_DEPTH if needed else 0):
        needed |= {row.needed for row in rows if row.id in needed}
    if not frontier:  # A search that was cut short says nothing about its last generations.
        known.update({key: key in needed for key in visited - batch_ids})
    # A job is a pair of its ID and its workflow's, and stays if either is needed.
    return {job.id for job in jobs if not needed.isdisjoint(job)}


def delete_jobs(session: Session, jobs: Sequence[EndedJob], *, may_wait: bool = True) -> int:
    """Delete jobs with their related rows and their empty workflows. Return how many jobs.

    Without ``may_wait``, a job stays if another transaction has locked a job with the same key.
    """
    fetch = session.executor.fetch
    ids = [job.id for job in jobs]
    # These failed jobs would repeat the work of a success that is about to be deleted, so they get
    # a mark. Keeping the success for them instead would keep its key from being used again.
    repeats = sorted(
        find_jobs_already_done(
            session, [row.id for row in fetch(_SELECT_JOBS_SHARING_SUCCEEDED_KEYS, {"jobs": ids})]
        )
    )
    if repeats and not may_wait:
        locked = {row.id for row in fetch(_TRY_LOCK_JOBS, {"jobs": repeats})}
        busy = sorted(set(repeats) - locked)
        repeats = sorted(locked)
        staying = (
            {row.id for row in fetch(_SELECT_JOBS_WITH_SAME_KEYS, {"jobs": ids, "ids": busy})}
            if busy
            else ()
        )
        jobs = [job for job in jobs if job.id not in staying]
    if repeats:
        session.executor.execute(_MARK_KEY_SUCCEEDED, {"jobs": repeats})
    for statement in _DELETE_WITH_RELATED:
        session.executor.execute(statement, {"jobs": [job.id for job in jobs]})
    workflows = {job.workflow for job in jobs if job.workflow is not None}
    if workflows:
        session.executor.execute(_DELETE_EMPTY_WORKFLOWS, {"flows": sorted(workflows)})
    return len(jobs)
