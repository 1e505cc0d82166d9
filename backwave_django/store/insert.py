"""Builds the rows of new jobs, and inserts them.

An enqueue calls ``insert_simple_jobs`` or ``insert_with_keys_and_parents``. These pass the rows to
the backend's ``insert``, which is ``insert_jobs_in_bulk`` on PostgreSQL, and
``insert_jobs_one_by_one`` on SQLite. MySQL has its own.

A job *holds* its unique key while the key is also in ``unique_live``, which has a unique index.
``keyed`` means that the rows may have unique keys, and that those whose key is held are skipped.
"""

from collections.abc import Collection, Iterable, Mapping, Sequence
from datetime import datetime
from functools import cache
from operator import attrgetter
from typing import Any, Final, NamedTuple
from uuid import UUID

from backwave_django.core.bounds import ENQUEUE_CHUNK
from backwave_django.core.lifecycle.batches import add_batch_wait
from backwave_django.core.lifecycle.job import NewJob
from backwave_django.core.lifecycle.states import Cause, JobState
from backwave_django.store.job_columns import (
    FIELD_COLUMNS,
    JOB_COLUMNS,
    batch_wait_sql,
    parameter_sql,
    with_default_sql,
)
from backwave_django.store.sql.session import Session
from backwave_django.store.sql.statements import Statement

type NewRow = Mapping[str, Any]

_read_fields: Final = attrgetter(*FIELD_COLUMNS)
_RETURNING_SQL: Final = "\nRETURNING id, created_at"
_SKIP_DUPLICATE_KEYS_SQL: Final = (
    "\nON CONFLICT (unique_live) WHERE unique_live IS NOT NULL DO NOTHING"
)


class _InsertedJobRow(NamedTuple):
    id: UUID
    created_at: datetime


class _CreatedAtRow(NamedTuple):
    created_at: datetime


def insert_simple_jobs(session: Session, jobs: Sequence[NewJob]) -> list[datetime]:
    """Insert jobs without unique keys and parents, all or none.

    Return their creation times.
    """
    # This is ``None`` if the INSERT can read the time itself, as on PostgreSQL. Otherwise the time
    # is already known, and the shortcut's RETURNING would add nothing.
    now = session.now_parameter_if_needed()
    if len(jobs) == 1 and now is None:  # most requests enqueue one job, so this is a shortcut
        row = build_job_row(jobs[0], now=None)
        statement = _build_single_insert_returning_time(non_null_columns([row]))
        inserted = session.executor.fetch(statement, row)
        return [inserted[0].created_at]
    rows = [build_job_row(job, now=now) for job in jobs]
    created = session.database.insert(session, rows, keyed=False)
    return [created[job.id] for job in jobs]


def insert_with_keys_and_parents(
    session: Session,
    jobs: Sequence[NewJob],
    *,
    replaced: Collection[UUID],
    followed: Collection[UUID] = (),
    clock: datetime,
) -> set[UUID]:
    """Insert jobs that may have unique keys or parents. Return the IDs of those inserted.

    A job whose key is taken is skipped. Jobs with parents begin as awaiting, and ``replaced``
    jobs as cancelled. A ``followed`` job has a later one behind it in its line, which holds the key
    instead. Jobs are inserted in the order of their keys, so that transactions cannot deadlock.
    """
    rows = []
    for job in sorted(jobs, key=lambda job: job.unique_key or ""):
        row = build_keyed_job_row(job, now=clock)
        if job.id in followed:
            row["unique_live"] = None
        if job.id in replaced:
            row |= _SUPERSEDED_COLUMNS | {"terminal_at": clock}
        elif job.parents:
            row["state"] = JobState.AWAITING.value
        rows.append(row)
    return set(session.database.insert(session, rows, keyed=True))


_SUPERSEDED_COLUMNS: Final = {
    "state": JobState.CANCELLED.value,
    "cause": Cause.SUPERSEDED.value,
    "unique_live": None,
}


def build_job_row(job: NewJob, *, now: datetime | None) -> dict[str, Any]:
    """Return the column values of a new job.

    Without ``now``, the database's clock is used.
    """
    due_at = job.due_at or now
    if due_at and job.batch_key:
        due_at = add_batch_wait(due_at, job.batch_key)
    return dict(
        zip(FIELD_COLUMNS, _read_fields(job), strict=True),
        state=JobState.SCHEDULED.value,
        # Urgent jobs sort first this way, so one ascending index has the order of the claim.
        priority=-job.priority,
        due_at=due_at,
        # ``None`` keeps the column out of the INSERT, and its default is the empty share.
        share=job.share or None,
        exemption=job.exemption and job.exemption.value,
        created_at=now,
        unique_key=None,
        unique_live=None,
        if_duplicate=None,
        cause=None,
        terminal_at=None,
    )


def build_keyed_job_row(job: NewJob, *, now: datetime | None) -> dict[str, Any]:
    """Return the column values of a new job that holds its key, and waits for all its parents."""
    policy = "debounce" if job.debounce else job.if_duplicate.value
    return build_job_row(job, now=now) | {
        "unique_key": job.unique_key,
        "unique_live": job.unique_key,
        "if_duplicate": policy if job.unique_key else None,
        "pending_parents": len(job.parents),
    }


def insert_jobs_one_by_one(
    session: Session, rows: Sequence[NewRow], *, keyed: bool
) -> dict[UUID, datetime]:
    """Insert the jobs whose unique keys are free, singly.

    Return their creation times by ID.
    """
    executor = session.executor
    statement = _build_single_insert(non_null_columns(rows))
    if keyed:
        created: dict[UUID, datetime] = {}
        for row in rows:
            created.update(executor.fetch(_insert_skipping_duplicate_keys(statement.text), row))
        return created
    if len(rows) == 1:
        executor.execute(statement, rows[0])
    else:
        with executor.transaction():
            executor.execute_many(statement, rows)
    return {row["id"]: row["created_at"] for row in rows}


def non_null_columns(rows: Iterable[NewRow]) -> tuple[str, ...]:
    """Return the columns for which any of ``rows`` has a value."""
    names = {name for row in rows for name, value in row.items() if value is not None}
    return tuple(filter(names.__contains__, JOB_COLUMNS))


def collect_columns(rows: Sequence[NewRow]) -> dict[str, list[Any]]:
    """Return the values of ``rows`` by column, without the columns that are NULL throughout."""
    return {name: [row[name] for row in rows] for name in non_null_columns(rows)}


def find_varying_columns(columns: Mapping[str, list[Any]]) -> tuple[str, ...]:
    """Return the names of the columns whose values are not all equal."""
    return tuple(name for name, values in columns.items() if values.count(values[0]) < len(values))


@cache
def _build_single_insert_returning_time(columns: tuple[str, ...]) -> Statement[_CreatedAtRow]:
    return Statement(_build_single_insert(columns).text + "\nRETURNING created_at", _CreatedAtRow)


@cache
def _build_single_insert(columns: tuple[str, ...]) -> Statement[Any]:
    """Return the INSERT for one job that has values for the ``columns`` columns.

    On Django's connection, the server parses and plans it for each enqueue. So it names only the
    columns that have values, and the rest stay NULL.
    """
    values = {name: parameter_sql(name) for name in columns}
    values.setdefault("pending_parents", "0")
    values.setdefault("created_at", "{now}")
    values.setdefault("due_at", values["created_at"] + batch_wait_sql(columns))
    return Statement(
        f"INSERT INTO {{job}} ({', '.join(values)}, run, spent)\n"
        f"VALUES ({', '.join(values.values())}, 0, 0)"
    )


def insert_jobs_in_bulk(
    session: Session, rows: Sequence[NewRow], *, keyed: bool
) -> dict[UUID, datetime]:
    """Insert jobs on PostgreSQL, up to 1,000 in each statement.

    Jobs whose unique key is taken are skipped. Return the creation time of each other job by ID.
    """
    if len(rows) == 1:
        return insert_jobs_one_by_one(session, rows, keyed=keyed)
    if len(rows) <= ENQUEUE_CHUNK:
        return _insert_job_chunk(session, rows, keyed=keyed)
    created: dict[UUID, datetime] = {}
    # All of them or none, also where every statement commits.
    with session.executor.transaction():
        for start in range(0, len(rows), ENQUEUE_CHUNK):
            created |= _insert_job_chunk(session, rows[start : start + ENQUEUE_CHUNK], keyed=keyed)
    return created


def _insert_job_chunk(
    session: Session, rows: Sequence[NewRow], *, keyed: bool
) -> dict[UUID, datetime]:
    """Insert jobs in one statement, and return their creation times by ID."""
    columns = collect_columns(rows)
    # A column that has the same value in every row is sent once, instead of as an array.
    varying = find_varying_columns(columns)
    parameters: dict[str, Any] = {
        name: values if name in varying else values[0] for name, values in columns.items()
    }
    # One string: a list of identifiers takes as long to write as all the rest.
    parameters["id"] = ",".join([row["id"].hex for row in rows])
    sql = _build_bulk_insert_sql(tuple(columns), varying)
    if keyed:
        return dict(session.executor.fetch(_insert_skipping_duplicate_keys(sql), parameters))
    (inserted,) = session.executor.fetch(_insert_returning_created_at(sql), parameters)
    return dict.fromkeys((row["id"] for row in rows), inserted.created_at)


@cache
def _insert_skipping_duplicate_keys(sql: str) -> Statement[_InsertedJobRow]:
    return Statement(sql + _SKIP_DUPLICATE_KEYS_SQL + _RETURNING_SQL, _InsertedJobRow)


@cache
def _insert_returning_created_at(sql: str) -> Statement[_CreatedAtRow]:
    """Return the INSERT ``sql``, changed to return the creation time that its rows share."""
    return Statement(
        f"WITH new AS ({sql}\nRETURNING created_at)"  # noqa: S608 - names of columns
        " SELECT created_at FROM new LIMIT 1",
        _CreatedAtRow,
    )


#: psycopg knows no lists of JSON strings.
_ARRAY_TYPE_OVERRIDES: Final = {"jsonb": "text"}


@cache
def _build_bulk_insert_sql(columns: tuple[str, ...], varying: tuple[str, ...]) -> str:
    """Return the INSERT for many jobs.

    The ``varying`` columns are passed as arrays, and the others as single values.

    The ORDER BY keeps the order of the arrays, because rows with unique keys must be inserted in
    sorted order; see ``insert_with_keys_and_parents``.
    """
    types = {name: JOB_COLUMNS[name].sql_type for name in columns}
    arrays = {"id": "string_to_array(%(id)s, ',')::uuid[]"}
    for name in varying:
        if name != "id":
            item_type = _ARRAY_TYPE_OVERRIDES.get(types[name], types[name])
            arrays[name] = f"%({name})s::{item_type}[]"
    values = {}
    for name, sql_type in types.items():
        source = f"n.{name}" if name in arrays else f"%({name})s"
        values[name] = with_default_sql(name, f"{source}::{sql_type}")
    values.setdefault("pending_parents", "0")
    created_at = values.setdefault("created_at", "statement_timestamp()")
    default_due_at = created_at + batch_wait_sql(columns, values.get("batch_key", ""))
    due_at = values.get("due_at")
    values["due_at"] = f"COALESCE({due_at}, {default_due_at})" if due_at else default_due_at
    return (
        f"INSERT INTO {{job}} ({', '.join(values)}, run, spent)\n"
        f"SELECT {', '.join(values.values())}, 0, 0\n"
        f"FROM unnest({', '.join(arrays.values())})"
        f" WITH ORDINALITY AS n({', '.join(arrays)}, ord) ORDER BY n.ord"
    )
