"""Reads and writes the ledgers of schedules with ``each``; see ``core.schedules.row_runs``.

A transaction that writes entries first updates their ledger, which locks it. It may then update
jobs and the schedule.
"""

import json
from collections import Counter
from collections.abc import Collection, Iterable, Mapping, Sequence
from datetime import datetime
from typing import Final
from uuid import UUID

from backwave_django.core.schedules.row_runs import Entry, Ledger, RowRun
from backwave_django.core.schedules.schedule import SkipReason
from backwave_django.core.strings import dict_or_empty
from backwave_django.jobs.tags import OBSERVED_JOB_TAG, RERUN_OF_TAG, ROW_RUN_TAG
from backwave_django.store.sql.arrays import format_array_literal
from backwave_django.store.sql.session import Session
from backwave_django.store.sql.statements import IdRow, Statement
from backwave_django.store.sql.steps import chunked_statement

_PRUNE_PAGE: Final = 2_000

_SELECT_LEDGERS_SQL: Final = (
    "SELECT " + ", ".join(f'"{name}"' for name in Ledger._fields) + " FROM {ledger} "  # noqa: S608 - constants
)
_SELECT_BY_NAMES: Final = Statement(_SELECT_LEDGERS_SQL + "WHERE name {any:names}", Ledger)
_SELECT_BY_ID: Final = Statement(_SELECT_LEDGERS_SQL + "WHERE id = %(id)s", Ledger)
_SELECT_BY_SHAPES: Final = Statement(_SELECT_LEDGERS_SQL + "WHERE shape {any:shapes}", Ledger)
_INSERT_LEDGER: Final = Statement(
    "INSERT INTO {ledger} ("  # noqa: S608 - constants
    + ", ".join(f'"{name}"' for name in Ledger._fields[1:])
    + ") VALUES ("
    + ", ".join(f"%({name})s" for name in Ledger._fields[1:])
    + ") {or_nothing:name}"
)
_UPDATE_LEDGER: Final = Statement(
    """
UPDATE {ledger} SET name = %(name)s, shape = %(shape)s, "rule" = %(rule)s, at_field = %(at_field)s,
  floor_seconds = %(floor_seconds)s, walked_at = %(walked_at)s, shift_seconds = %(shift_seconds)s,
  within_seconds = %(within_seconds)s, enqueued = %(enqueued)s, overlapped = %(overlapped)s,
  revision = revision + 1
WHERE id = %(id)s AND revision = %(revision)s
"""
)
_REVISE_LEDGER: Final = Statement("UPDATE {ledger} SET revision = revision + 1 WHERE id = %(id)s")
_COUNT_CANCELLED: Final = Statement(
    "UPDATE {ledger} SET cancelled = cancelled + %(count)s WHERE id = %(id)s"
)
_COUNT_MISSED: Final = Statement(
    """
UPDATE {schedule} SET skipped = skipped + %(count)s, missed_at = %(now)s,
  last_skipped_at = %(now)s, last_skip_reason = %(reason)s
WHERE name = %(name)s
"""
)
_DELETE_LEDGER: Final = Statement("DELETE FROM {ledger} WHERE id = %(id)s")
_DELETE_ALL_ENTRIES: Final = Statement("DELETE FROM {ledger_entry} WHERE ledger = %(id)s")

_ENTRY_COLUMNS: Final = ", ".join(Entry._fields)
_SELECT_ENTRIES_SQL: Final = (
    f"SELECT {_ENTRY_COLUMNS} FROM {{ledger_entry}}{{index:PRIMARY}} WHERE ledger = %(id)s AND "  # noqa: S608 - constants
)
# The join makes PostgreSQL look up each key. With statistics from before a first large walk, it
# would read all of the ledger's entries for each page.
_SELECT_ENTRIES: Final = chunked_statement(
    "SELECT e.* FROM {texts:keys} CROSS JOIN LATERAL ("  # noqa: S608 - constants
    + _SELECT_ENTRIES_SQL
    + "row_key = s.value LIMIT 1) e",
    Entry,
    without_lateral=_SELECT_ENTRIES_SQL + "row_key {any:keys}",
)
_SELECT_ENTRIES_BELOW_FLOOR: Final = Statement(
    _SELECT_ENTRIES_SQL
    + f"row_key > %(after)s AND seconds <= %(floor)s ORDER BY row_key LIMIT {_PRUNE_PAGE}",
    Entry,
)
# For a list of keys, MySQL may scan the table, and wait for the rows of other ledgers.
_DELETE_ENTRY: Final = Statement(
    "DELETE FROM {ledger_entry}"
    " WHERE ledger = %(id)s AND row_key = %(key)s AND seconds <= %(floor)s"
)
_INSERT_ENTRIES_SQL: Final = f"INSERT INTO {{ledger_entry}} (ledger, {_ENTRY_COLUMNS}) "
_OR_UPDATE_SQL: Final = " {or_update:ledger, row_key} " + ", ".join(
    f"{name} = {{new:{name}}}" for name in Entry._fields[1:]
)
# PostgreSQL takes an array for each column. The other databases take one entry at a time.
_WRITE_ENTRIES: Final = Statement(
    _INSERT_ENTRIES_SQL  # noqa: S608 - constants
    + """SELECT %(id)s, * FROM unnest(%(row_key)s::text[], %(seconds)s::bigint[],
  %(local_seconds)s::bigint[], %(job_id)s::uuid[], %(manual_walk)s::uuid[],
  %(is_released)s::boolean[])"""
    + _OR_UPDATE_SQL,
    without_lateral=_INSERT_ENTRIES_SQL
    + f"VALUES (%(id)s, {', '.join(f'%({name})s' for name in Entry._fields)})"
    + _OR_UPDATE_SQL,
)
_RELEASE_ENTRY: Final = Statement(
    "UPDATE {ledger_entry} SET is_released = {true}"
    " WHERE ledger = %(id)s AND row_key = %(key)s AND job_id = %(job)s"
)
_SELECT_UNFINISHED_JOBS: Final = chunked_statement(
    "SELECT id FROM {job}{index:PRIMARY} WHERE id {any:jobs} AND terminal_at IS NULL", IdRow
)


def read_ledgers(session: Session, names: Collection[str]) -> dict[str, Ledger]:
    """Return the ledgers of those of these schedules that have one, by name."""
    return {row.name: row for row in session.executor.fetch(_SELECT_BY_NAMES, {"names": [*names]})}


def read_ledger(session: Session, ledger_id: int) -> Ledger | None:
    """Return a ledger, unless it was deleted with its schedule."""
    return next(iter(session.executor.fetch(_SELECT_BY_ID, {"id": ledger_id})), None)


def find_ledgers_of_shapes(session: Session, shapes: Sequence[str]) -> list[Ledger]:
    """Return the ledgers that have one of these shapes."""
    return session.executor.fetch(_SELECT_BY_SHAPES, {"shapes": [*shapes]})


def insert_ledger(session: Session, ledger: Ledger) -> None:
    """Store a ledger under a new ID, unless its name has one."""
    session.executor.execute(_INSERT_LEDGER, ledger._asdict())


def try_update_ledger(session: Session, ledger: Ledger) -> bool:
    """Lock and write a ledger, and raise its revision. Return false if that is out of date."""
    return session.executor.execute(_UPDATE_LEDGER, ledger._asdict()) > 0


def revise_ledger(session: Session, ledger_id: int) -> None:
    """Lock a ledger, and make the walks that have read its entries read them again."""
    session.executor.execute(_REVISE_LEDGER, {"id": ledger_id})


def delete_ledger(session: Session, name: str) -> None:
    """Delete a schedule's ledger with its entries."""
    for ledger in read_ledgers(session, [name]).values():
        session.executor.execute(_DELETE_LEDGER, {"id": ledger.id})
        session.executor.execute(_DELETE_ALL_ENTRIES, {"id": ledger.id})


def read_entries(session: Session, ledger_id: int, keys: Collection[str]) -> dict[str, Entry]:
    """Return the entries of those of these rows that have one."""
    if not keys:
        return {}
    rows = session.executor.fetch(_SELECT_ENTRIES, {"id": ledger_id, "keys": [*keys]})
    return {entry.row_key: entry for entry in rows}


def write_entries(session: Session, ledger_id: int, entries: Sequence[Entry]) -> None:
    """Insert or replace entries, of which there is at least one."""
    if session.database.has_lateral:
        columns = (format_array_literal([*column]) for column in zip(*entries, strict=True))
        arrays = dict(zip(Entry._fields, columns, strict=True))
        session.executor.execute(_WRITE_ENTRIES, {"id": ledger_id, **arrays})
    else:
        rows = [{"id": ledger_id, **entry._asdict()} for entry in entries]
        session.executor.execute_many(_WRITE_ENTRIES, rows)


def release_entry(session: Session, ledger_id: int, key: str, *, job_id: UUID) -> None:
    """Let a row have its run again, if this job still stands for it."""
    session.executor.execute(_RELEASE_ENTRY, {"id": ledger_id, "key": key, "job": job_id})


def prune_entries(session: Session, ledger: Ledger) -> None:
    """Delete the entries at or below the floor, unless their jobs are unfinished."""
    parameters = {"id": ledger.id, "floor": ledger.floor_seconds, "after": ""}
    while page := session.executor.fetch(_SELECT_ENTRIES_BELOW_FLOOR, parameters):
        unfinished = find_unfinished_jobs(session, page)
        if keys := [entry.row_key for entry in page if entry.job_id not in unfinished]:
            with session.executor.transaction():
                # Without the ledger's lock, this could deadlock with a walk that writes these rows.
                count_cancelled_runs(session, ledger.id, 0)
                rows = [parameters | {"key": key} for key in keys]
                session.executor.execute_many(_DELETE_ENTRY, rows)
        parameters["after"] = page[-1].row_key


def find_unfinished_jobs(session: Session, entries: Iterable[Entry]) -> set[UUID | None]:
    """Return the IDs of those of the entries' jobs that have not ended."""
    jobs = [entry.job_id for entry in entries if entry.job_id is not None]
    rows = session.executor.fetch(_SELECT_UNFINISHED_JOBS, {"jobs": jobs}) if jobs else ()
    return {row.id for row in rows}


def count_cancelled_runs(session: Session, ledger_id: int, count: int) -> None:
    """Add to a ledger's number of cancelled jobs, which locks it."""
    session.executor.execute(_COUNT_CANCELLED, {"id": ledger_id, "count": count})


def count_missed_runs(session: Session, name: str, count: int, *, now: datetime) -> None:
    """Add to a schedule's number of missed runs, and raise its alert."""
    parameters = {"name": name, "count": count, "now": now, "reason": SkipReason.MISSED.value}
    session.executor.execute(_COUNT_MISSED, parameters)


def read_row_run(tags: Mapping[str, object]) -> RowRun | None:
    """Return the run that a job stands for. Reruns and observers have only copied the tag."""
    if RERUN_OF_TAG in tags or OBSERVED_JOB_TAG in tags:
        return None
    return RowRun.decode(tags.get(ROW_RUN_TAG))


def count_expired_runs(session: Session, job_tags: Iterable[str], *, now: datetime) -> None:
    """Count the runs of the jobs with these tags as missed."""
    runs = (read_row_run(dict_or_empty(json.loads(tags))) for tags in job_tags)
    counts = Counter(run.ledger for run in runs if run is not None)
    ledgers = filter(None, [read_ledger(session, ledger_id) for ledger_id in counts])
    for ledger in sorted(ledgers, key=lambda ledger: ledger.name):
        count_missed_runs(session, ledger.name, counts[ledger.id], now=now)
