"""Finds the old jobs that must stay, because a job that may still run would need them.

A job *may still run* if it is unfinished, or could be requeued. It needs its parents and parts, its
workflow, the jobs whose handles it has saved, and the children that its failure has cancelled,
because a requeue brings those back. An observer starts out with a saved handle of the job that it
observes. Whatever a needed job needs must stay too.
"""

from collections.abc import Iterable, Sequence
from datetime import datetime
from typing import Final, NamedTuple
from uuid import UUID

from backwave_django.core.lifecycle.checkpoints import handle_key
from backwave_django.core.lifecycle.type_retention import JobPeriods
from backwave_django.store.job_deletion import EndedJob
from backwave_django.store.sql.session import Session
from backwave_django.store.sql.statements import IdRow, Statement


class _KeepReasonRow(NamedTuple):
    """A reason to keep the job or workflow ``needed``.

    The job ``id`` may still run, and would need it.
    """

    id: UUID
    state: str
    queue: str
    wire_name: str
    ended_at: datetime | None
    needed: UUID


def _build_keep_reasons_query(
    select: str, *, job: str, where: str, column: str, index: str
) -> Statement[_KeepReasonRow]:
    """Return a SELECT that finds rows by ``column``, and their ``job`` by its key, as ``j``.

    ``index`` is the index on that column. PostgreSQL takes no hints, so the query asks for its
    order. With a plain join, a plan that was made for small tables would read all jobs.
    """
    start = f"SELECT j.id, j.state, j.queue, j.wire_name, j.terminal_at AS ended_at, {select}"
    lookup = f"CROSS JOIN LATERAL (SELECT * FROM {{job}} WHERE id = {job} LIMIT 1) j"  # noqa: S608 - constants
    join = f"{{join_in_order}} {{job}} j{{index:PRIMARY}} ON j.id = {job} WHERE {where}"
    return Statement(
        f"{start} {lookup} {{in_index_order}} WHERE {where} ORDER BY {column}",
        _KeepReasonRow,
        without_lateral=f"{start} {join}",
        stepwise=f"{start}{{index:{index}}} {join}",
    )


# A dependency of the kind ``line`` only makes jobs with the same unique key take turns.
_IS_NOT_WAIT_FOR_UNIQUE_KEY: Final = "COALESCE(d.kind, '') <> 'line'"
# In this order: parents and parts, cancelled children, and the workflow.
_KEEP_REASON_QUERIES: Final = (
    _build_keep_reasons_query(
        "d.parent_id AS needed FROM {dependency} d",
        job="d.child_id",
        where="d.parent_id {any:ids} AND " + _IS_NOT_WAIT_FOR_UNIQUE_KEY,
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
        "SELECT j.id, j.state, j.queue, j.wire_name, j.terminal_at AS ended_at,"
        " j.workflow AS needed FROM {job} j{index:backwave_job_workflow}"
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
# Until its erasure, an owner may be reopened, and its cancelled jobs may then be requeued.
_SELECT_JOBS_AWAITING_ERASURE: Final = Statement(
    """
SELECT j.id FROM {job} j{index:PRIMARY}
WHERE j.id {any:ids} AND (j.state = 'cancelled') IS TRUE
  AND (SELECT c.erase_at FROM {closed_owner} c WHERE c.name = j.owner) > %(now)s
""",
    IdRow,
)
#: Without this bound, an endless chain would keep all its jobs.
MAX_DEPENDENCY_DEPTH: Final = 100


def find_jobs_still_needed(
    session: Session,
    jobs: Sequence[EndedJob],
    known: dict[UUID, bool],
    periods: JobPeriods,
    *,
    now: datetime,
) -> set[UUID]:
    """Return the ``jobs`` that an unfinished or requeueable job still needs.

    ``known`` says for workflows and other jobs whether they are needed. New findings are added.
    """
    needed = set[UUID]()
    visited = set[UUID]()
    rows = list[_KeepReasonRow]()
    batch_ids = {job.id for job in jobs}
    # Follow the reasons outwards, from the IDs of the jobs and their workflows to the jobs
    # that need them, one generation at a time.
    frontier = {key for job in jobs for key in (job.id, job.workflow) if key}
    for _ in range(MAX_DEPENDENCY_DEPTH):
        visited |= frontier
        cached = (frontier - batch_ids) & known.keys()
        needed |= {key for key in cached if known[key]}
        frontier -= cached
        if not frontier:
            break
        parameters = {"ids": sorted(frontier), "now": now}
        needed |= {
            job.id for job in session.executor.fetch(_SELECT_JOBS_AWAITING_ERASURE, parameters)
        }
        reasons = _read_keep_reasons(session, frontier)
        rows += reasons
        needed |= {row.id for row in reasons if _may_still_run(row, periods, now=now)}
        frontier = {row.id for row in reasons} - visited - needed
    if needed:
        _add_what_they_need(needed, rows)
    if not frontier:  # A search that was cut short says nothing about its last generations.
        known.update({key: key in needed for key in visited - batch_ids})
    return {job.id for job in jobs if job.id in needed or job.workflow in needed}


def _add_what_they_need(needed: set[UUID], reasons: Sequence[_KeepReasonRow]) -> None:
    """Follow the reasons back again: whatever a needed job needs is needed too."""
    for _ in range(MAX_DEPENDENCY_DEPTH):
        needed |= {reason.needed for reason in reasons if reason.id in needed}


def _read_keep_reasons(session: Session, ids: set[UUID]) -> list[_KeepReasonRow]:
    """Return the jobs that would directly need one of these jobs or workflows in order to run."""
    reasons = _read_handle_references(session, ids)
    parameters = {"ids": sorted(ids)}
    for query in _KEEP_REASON_QUERIES:
        reasons += session.executor.fetch(query, parameters)
    return reasons


def find_jobs_with_saved_handles(session: Session, job_ids: Iterable[UUID]) -> set[UUID]:
    """Return those of these jobs whose handles some job has saved."""
    return {row.needed for row in _read_handle_references(session, job_ids)}


def _read_handle_references(session: Session, ids: Iterable[UUID]) -> list[_KeepReasonRow]:
    # A job that has saved another job's handle has a checkpoint with that ID, stored as text.
    names = [handle_key(referenced_id) for referenced_id in ids]
    rows = session.executor.fetch(_SELECT_HANDLE_REFERENCES, {"names": names})
    return [row._replace(needed=UUID(str(row.needed))) for row in rows]


def _may_still_run(job: _KeepReasonRow, periods: JobPeriods, *, now: datetime) -> bool:
    """Return whether a job is unfinished, or can be requeued and is within its retention."""
    if job.ended_at is None:
        return True
    cutoff = periods.purge_cutoff(job.state, queue=job.queue, wire_name=job.wire_name, now=now)
    is_retained = cutoff is None or job.ended_at >= cutoff
    return is_retained and job.state != "succeeded"
