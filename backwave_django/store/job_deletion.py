"""Deletes ended jobs with all their related rows, for the purge and for operators.

Some facts must outlive a deleted job, so ``delete_jobs`` preserves them:

- That it succeeded with its unique key. Failed jobs with that key get
  ``key_has_succeeded``, so that a requeue does not repeat the work.
- That it did not succeed. Its workflow remembers that, and a child that needed the success keeps
  its edge.
"""

from collections.abc import Iterable, Sequence
from typing import Any, Final, NamedTuple
from uuid import UUID

from backwave_django.core.lifecycle.states import JobState
from backwave_django.store.claim.freed_slots import free_slots_of_deleted_jobs
from backwave_django.store.repeats import find_jobs_already_done
from backwave_django.store.sql.session import Session
from backwave_django.store.sql.statements import IdRow, Statement
from backwave_django.store.sql.steps import chain_statements, delete_found_ids_sql, delete_where
from backwave_django.store.workflow_seals import record_deleted_states


class EndedJob(NamedTuple):
    """An ended job and its workflow, if it has one."""

    id: UUID
    workflow: UUID | None


#: All jobs that depend on the job ``j`` have ended. The subqueries force lookups by key.
CHILDREN_HAVE_ENDED: Final = """(SELECT 1 FROM {dependency} d WHERE d.parent_id = j.id
  AND (SELECT c.state FROM {job} c WHERE c.id = d.child_id) NOT IN {terminal} LIMIT 1) IS NULL
"""
# This tests ``terminal_at``, because for a condition on the state, SQLite would read all ended
# jobs.
_SELECT_DELETABLE_JOBS: Final = Statement(
    "SELECT j.id, j.workflow FROM {job} j WHERE j.id {any:jobs} AND j.terminal_at IS NOT NULL AND "  # noqa: S608 - constants
    + CHILDREN_HAVE_ENDED,
    EndedJob,
)
_SELECT_UNFINISHED_WORKFLOWS: Final = Statement(
    "SELECT DISTINCT w.workflow AS id FROM {job} w{index:backwave_job_workflow}"
    " WHERE w.workflow {any:flows} AND w.state NOT IN {terminal}",
    IdRow,
)
# The unique keys of the successes among ``jobs``. A key is left out if it has a later success with
# the same tags, so that the many jobs of a much-used key need not be searched. IS TRUE hides the
# indexes of ended jobs, which look empty to a planner with old statistics.
_SUCCEEDED_KEYS_SQL: Final = """\
(SELECT DISTINCT s.unique_key FROM {job} s{index:PRIMARY}
  WHERE s.id {any:jobs} AND (s.state = 'succeeded' AND s.unique_key IS NOT NULL) IS TRUE
    AND COALESCE(s.if_duplicate, '') <> 'wait' AND (SELECT n.tags = s.tags
    FROM {job} n{index:backwave_job_unique_last} WHERE n.unique_key {is_key:s.unique_key}
      AND (n.state = 'succeeded' AND n.terminal_at > s.terminal_at) IS TRUE
      AND COALESCE(n.if_duplicate, '') <> 'wait'
    ORDER BY n.unique_key DESC, n.id DESC LIMIT 1) IS NOT TRUE)"""
_UNFLAGGED_SQL: Final = (
    "j.unique_key = k.unique_key AND j.state <> 'succeeded' AND j.key_has_succeeded IS NULL"
)
_SELECT_JOBS_SHARING_SUCCEEDED_KEYS: Final = Statement(
    f"""
SELECT j.id FROM {_SUCCEEDED_KEYS_SQL} k
CROSS JOIN LATERAL (SELECT j.id FROM {{job}} j WHERE {_UNFLAGGED_SQL} OFFSET 0) j""",  # noqa: S608 - constants
    IdRow,
    without_lateral=f"""
SELECT j.id FROM {_SUCCEEDED_KEYS_SQL} k
{{join_in_order}} {{job}} j{{index:backwave_job_unique_last}} ON {_UNFLAGGED_SQL}""",  # noqa: S608 - constants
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
_FLAG_KEY_SUCCEEDED: Final = Statement(
    "UPDATE {job}{index:PRIMARY} SET key_has_succeeded = {true} WHERE id {any:jobs}"
)


class _UnsuccessfulJobRow(NamedTuple):
    id: UUID
    state: JobState
    workflow: UUID | None


_SELECT_UNSUCCESSFUL_JOBS: Final = Statement(
    "SELECT j.id, j.state, j.workflow FROM {job} j{index:PRIMARY}"
    " WHERE j.id {any:jobs} AND (j.state <> 'succeeded') IS TRUE",
    _UnsuccessfulJobRow,
)


def _delete_rows_of_jobs(table: str, column: str, *, index: str, also: str = "") -> Statement[Any]:
    """Return a DELETE of the rows whose ``column`` is one of ``jobs``.

    ``also`` is a further condition, which begins with AND.
    """
    # For a long list after IN, MySQL and MariaDB read the whole index, despite the hint.
    select = (
        f"SELECT t.id FROM {{ids:jobs}} {{join_in_order}} {{{table}}} t{{index:{index}}}"  # noqa: S608 - constants
        f" ON t.{column} = o.id{also}"
    )
    return Statement(
        f"DELETE FROM {{{table}}} WHERE {column} {{any:jobs}}{also}",  # noqa: S608 - constants
        stepwise=chain_statements(select, delete_found_ids_sql(table)),
    )


_DELETE_CHILD_EDGES: Final = _delete_rows_of_jobs(
    "dependency", "parent_id", index="backwave_dependency_edge"
)
# An edge that does not need a success is *met* by any end of the parent.
_DELETE_MET_CHILD_EDGES: Final = _delete_rows_of_jobs(
    "dependency", "parent_id", index="backwave_dependency_edge", also=" AND mode <> 'on_success'"
)
_DELETE_PARENT_EDGES: Final = _delete_rows_of_jobs(
    "dependency", "child_id", index="backwave_dependency_child"
)
_DELETE_OUTCOMES: Final = _delete_rows_of_jobs("outcome", "job_id", index="backwave_outcome_run")
_DELETE_JOBS: Final = Statement("{delete:job jobs}")
_DELETE_WITH_RELATED: Final = (
    _DELETE_OUTCOMES,
    _delete_rows_of_jobs("checkpoint", "job_id", index="backwave_checkpoint_name"),
    # The order keeps PostgreSQL from searching the whole index of parents for these children.
    Statement(
        "DELETE FROM {dependency} WHERE id = ANY(ARRAY(SELECT d.id FROM {dependency} d"
        " {in_index_order} WHERE d.child_id {any:jobs} ORDER BY d.child_id))",
        without_lateral=_DELETE_PARENT_EDGES.text,
        stepwise=_DELETE_PARENT_EDGES.steps,
    ),
    _delete_rows_of_jobs("settle", "parent_id", index="backwave_settle_parent"),
    _DELETE_JOBS,
)
#: Whether the job ``j`` has succeeded, and its own columns tie it to no other job.
IS_SIMPLE_SUCCESS_SQL: Final = (
    "(j.state = 'succeeded' AND j.workflow IS NULL AND j.unique_key IS NULL AND j.kept_key IS NULL)"
)
#: Where ``delete_jobs`` finds the rows of a job, apart from its outcomes: table, column and index.
_RELATED_ROWS: Final = (
    ("dependency", "parent_id", "backwave_dependency_edge"),
    ("dependency", "child_id", "backwave_dependency_child"),
    ("checkpoint", "job_id", "backwave_checkpoint_name"),
    ("settle", "parent_id", "backwave_settle_parent"),
)


def _select_jobs_with_related_rows() -> Statement[IdRow]:
    """Return a SELECT of those ``jobs`` that have any of the ``_RELATED_ROWS``.

    PostgreSQL searches each index for the whole list at once. The others look up each job.
    """
    searches = []
    lookups = []
    for table, column, index in _RELATED_ROWS:
        searches.append(
            f"(SELECT t.{column} AS id FROM {{{table}}} t {{in_index_order}}"  # noqa: S608 - constants
            f" WHERE t.{column} {{any:jobs}} ORDER BY t.{column})"
        )
        lookups.append(
            f"(SELECT 1 FROM {{{table}}} t{{index:{index}}} WHERE t.{column} = o.id LIMIT 1)"  # noqa: S608 - constants
        )
    has_rows = f"COALESCE({', '.join(lookups)}) IS NOT NULL"
    return Statement(
        " UNION ".join(searches),
        IdRow,
        without_lateral=f"SELECT o.id FROM {{ids:jobs}} WHERE {has_rows}",  # noqa: S608 - constants
    )


_SELECT_JOBS_WITH_RELATED_ROWS: Final = _select_jobs_with_related_rows()
_DELETE_EMPTY_WORKFLOWS: Final = delete_where(
    "workflow",
    """id {any:flows} AND (SELECT 1 FROM {job} j{index:backwave_job_workflow}
  WHERE j.workflow = {workflow}.id LIMIT 1) IS NULL""",
)


def find_deletable_jobs(session: Session, job_ids: Sequence[UUID]) -> list[EndedJob]:
    """Return those of these locked jobs that may be deleted.

    Such a job has ended, and so have all its dependents and all jobs of its workflow.
    """
    if not job_ids:
        return []
    ended = session.executor.fetch(_SELECT_DELETABLE_JOBS, {"jobs": list(job_ids)})
    unfinished = find_unfinished_workflows(session, (job.workflow for job in ended))
    return [job for job in ended if job.workflow not in unfinished]


def find_unfinished_workflows(session: Session, workflows: Iterable[UUID | None]) -> set[UUID]:
    """Return the ``workflows`` with a job that has not ended.

    This reads each workflow once. As a condition on jobs, it would do so for each of its jobs.
    """
    workflow_ids = sorted({workflow for workflow in workflows if workflow is not None})
    if not workflow_ids:
        return set()
    rows = session.executor.fetch(_SELECT_UNFINISHED_WORKFLOWS, {"flows": workflow_ids})
    return {row.id for row in rows}


def find_jobs_with_related_rows(session: Session, job_ids: list[UUID]) -> set[UUID]:
    """Return those of these jobs that have rows in other tables, apart from their outcomes."""
    rows = session.executor.fetch(_SELECT_JOBS_WITH_RELATED_ROWS, {"jobs": job_ids})
    return {row.id for row in rows}


def delete_isolated_jobs(session: Session, job_ids: list[UUID]) -> int:
    """Delete locked jobs that meet ``IS_SIMPLE_SUCCESS_SQL``, and have no related rows.

    Return how many. Most jobs are of this kind, and need none of the steps of ``delete_jobs``.
    """
    if job_ids:
        session.executor.execute(_DELETE_OUTCOMES, {"jobs": job_ids})
        session.executor.execute(_DELETE_JOBS, {"jobs": job_ids})
    return len(job_ids)


def delete_jobs(session: Session, jobs: Sequence[EndedJob], *, may_wait: bool = True) -> int:
    """Delete jobs with their related rows and their empty workflows. Return how many jobs.

    An operator's deletion ``may_wait`` for locks, but a purge or an erasure may not. A success then
    stays if another transaction has locked a failed job with its key, which must be flagged first.
    """
    staying = _flag_succeeded_keys(session, [job.id for job in jobs], may_wait=may_wait)
    jobs = [job for job in jobs if job.id not in staying]
    ids = [job.id for job in jobs]
    unsuccessful = session.executor.fetch(_SELECT_UNSUCCESSFUL_JOBS, {"jobs": ids})
    _delete_child_edges(session, ids, unsuccessful={job.id for job in unsuccessful})
    free_slots_of_deleted_jobs(session, ids, is_by_operator=may_wait)
    for statement in _DELETE_WITH_RELATED:
        session.executor.execute(statement, {"jobs": ids})
    record_deleted_states(
        session, ((job.workflow, job.state) for job in unsuccessful if job.workflow is not None)
    )
    workflows = {job.workflow for job in jobs if job.workflow is not None}
    if workflows:
        session.executor.execute(_DELETE_EMPTY_WORKFLOWS, {"flows": sorted(workflows)})
    return len(jobs)


def _delete_child_edges(session: Session, ids: list[UUID], *, unsuccessful: set[UUID]) -> None:
    """Delete the edges from the jobs ``ids`` to their children.

    An ``on_success`` edge from an ``unsuccessful`` job stays until the child is deleted. Without
    it, a requeue would start the child although its parent never succeeded.
    """
    if succeeded := [job_id for job_id in ids if job_id not in unsuccessful]:
        session.executor.execute(_DELETE_CHILD_EDGES, {"jobs": succeeded})
    if unsuccessful:
        session.executor.execute(_DELETE_MET_CHILD_EDGES, {"jobs": sorted(unsuccessful)})


def _flag_succeeded_keys(session: Session, ids: list[UUID], *, may_wait: bool) -> set[UUID]:
    """Flag the failed jobs that would repeat the work of a success among ``ids``.

    Without the flag, the success would have to stay as long as those jobs do, and its key could not
    be used again. Return the ``ids`` that must stay for now, because a job with their key is locked
    and could not be flagged.
    """
    fetch = session.executor.fetch
    unflagged = fetch(_SELECT_JOBS_SHARING_SUCCEEDED_KEYS, {"jobs": ids})
    repeats = sorted(find_jobs_already_done(session, [row.id for row in unflagged]))
    staying = set[UUID]()
    if repeats and not may_wait:
        locked = {row.id for row in fetch(_TRY_LOCK_JOBS, {"jobs": repeats})}
        if busy := sorted(set(repeats) - locked):
            staying = _find_jobs_sharing_keys(session, among=ids, with_jobs=busy)
        repeats = sorted(locked)
    if repeats:
        session.executor.execute(_FLAG_KEY_SUCCEEDED, {"jobs": repeats})
    return staying


def _find_jobs_sharing_keys(
    session: Session, *, among: list[UUID], with_jobs: list[UUID]
) -> set[UUID]:
    """Return the jobs in ``among`` that have the unique key of one of ``with_jobs``."""
    rows = session.executor.fetch(_SELECT_JOBS_WITH_SAME_KEYS, {"jobs": among, "ids": with_jobs})
    return {row.id for row in rows}
