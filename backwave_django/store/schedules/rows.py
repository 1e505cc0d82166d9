"""Reads, locks and writes the rows of schedules. ``core.schedules`` decides how they change.

A schedule is *active* if it is enabled and not retired. Its ``shape`` is empty unless code has
saved it at run time. Its ``owner`` says whose code has stored it, while ``job_owner`` is the owner
of its jobs.
"""

from collections.abc import Iterable, Sequence
from datetime import datetime
from typing import Any, Final, NamedTuple

from backwave_django.core.schedules.rules import ScheduleRule
from backwave_django.core.schedules.schedule import DueSchedulesQuery, ScheduleRow, ScheduleSpec
from backwave_django.store.sql.session import Session
from backwave_django.store.sql.statements import Statement
from backwave_django.store.sql.steps import chain_statements, insert_ignoring_duplicate

#: Whether the schedule ``s`` is neither paused nor retired.
IS_ACTIVE_SQL: Final = "s.enabled = {true} AND s.retired_at IS NULL"


class _StoredSchedule(NamedTuple):
    name: str
    cron: str | None
    every_seconds: float | None
    timezone: str
    start_at: datetime | None
    end_at: datetime | None
    wire_name: str
    queue: str
    payload: str
    payload_version: int
    priority: int
    tags: str | None
    limit_key: str | None
    share: str
    about: str | None
    job_owner: str | None
    even_if_closed: bool
    catch_up: str
    no_overlap: bool
    created_at: datetime
    owner: str | None
    enabled: bool
    retired_at: datetime | None
    cursor: datetime | None
    next_at: datetime | None
    skipped: int
    last_skipped_at: datetime | None
    last_skip_reason: str | None
    problem: str
    missed_at: datetime | None
    shape: str
    resumed_at: datetime | None


class _NextRunRow(NamedTuple):
    next_at: datetime


_COLUMN_PLACEHOLDERS: Final = {name: f"%({name})s" for name in _StoredSchedule._fields} | {
    "tags": "{json:tags}"
}
# Tags are read as text: invalid JSON must affect only its own schedule.
_SELECT_SQL: Final = "SELECT " + ", ".join(
    "{text:s.tags} AS tags" if name == "tags" else f's."{name}"' for name in _StoredSchedule._fields
)
_BY_NAME_OR_OWNER_SQL: Final = " FROM {schedule} s WHERE s.name {any:names} OR s.owner = %(owner)s"
SELECT_SCHEDULES_BY_NAME_OR_OWNER: Final = Statement(
    _SELECT_SQL + _BY_NAME_OR_OWNER_SQL, _StoredSchedule
)
_LOCK_SCHEDULES: Final = Statement(
    _SELECT_SQL + _BY_NAME_OR_OWNER_SQL + " ORDER BY s.name {lock:s}",
    _StoredSchedule,
    stepwise=chain_statements(
        "SELECT s.name" + _BY_NAME_OR_OWNER_SQL,
        _SELECT_SQL + " FROM {schedule} s{index:PRIMARY} WHERE s.name {any:found}"
        " ORDER BY s.name {lock:s}",
        rows=_StoredSchedule,
    ),
)
_TRY_LOCK_SCHEDULES: Final = Statement(
    _SELECT_SQL + " FROM {schedule} s WHERE s.name {any:names} ORDER BY s.name {skip_locked:s}",
    _StoredSchedule,
)
_LOCK_SCHEDULE: Final = Statement(
    _SELECT_SQL + " FROM {schedule} s WHERE s.name = %(name)s {lock:s}", _StoredSchedule
)
SELECT_ALL_SCHEDULES: Final = Statement(_SELECT_SQL + " FROM {schedule} s", _StoredSchedule)
_FROM_ACTIVE_SQL: Final = f" FROM {{schedule}} s WHERE {IS_ACTIVE_SQL} AND "
_SELECT_NON_RUNTIME_SCHEDULES: Final = Statement(
    _SELECT_SQL + " FROM {schedule} s WHERE s.shape = '' AND s.name > %(after)s"
    " AND s.enabled AND s.retired_at IS NULL ORDER BY s.name LIMIT %(limit)s",
    _StoredSchedule,
)
# The page begins after the time ``since`` and the name ``after``. A schedule with a ``problem`` is
# included only if its job type is ``known`` to this pump.
_SELECT_DUE_SCHEDULES: Final = Statement(
    _SELECT_SQL
    + _FROM_ACTIVE_SQL
    + """s.next_at >= %(since)s AND s.next_at <= %(until)s
  AND (s.next_at > %(since)s OR s.name > %(after)s) AND (s.problem = '' OR s.wire_name {any:known})
ORDER BY s.next_at, s.name LIMIT %(limit)s
""",
    _StoredSchedule,
)
_SELECT_NEXT_RUN: Final = Statement(
    "SELECT s.next_at" + _FROM_ACTIVE_SQL + "s.next_at > %(after)s ORDER BY s.next_at LIMIT 1",
    _NextRunRow,
)
_INSERT_SQL: Final = (
    "INSERT INTO {schedule} ("  # noqa: S608 - constants
    + ", ".join(f'"{name}"' for name in _COLUMN_PLACEHOLDERS)
    + f") VALUES ({', '.join(_COLUMN_PLACEHOLDERS.values())})"
)
_INSERT_SCHEDULE: Final = Statement(
    _INSERT_SQL + " {or_nothing:name}", stepwise=insert_ignoring_duplicate(_INSERT_SQL)
)
# If the row already exists, MySQL takes a write lock on it. A plain INSERT that fails would take a
# shared lock instead, and two writers that both have one would deadlock.
_ENSURE_SCHEDULE_ROW: Final = Statement(_INSERT_SCHEDULE.text)
_UPDATE_SCHEDULE: Final = Statement(
    "UPDATE {schedule} SET "  # noqa: S608 - constants
    + ", ".join(f'"{name}" = {value}' for name, value in _COLUMN_PLACEHOLDERS.items())
    + " WHERE name = %(name)s"
)
_DELETE_SCHEDULE: Final = Statement("DELETE FROM {schedule} WHERE name = %(name)s")


def build_active_schedules_query(condition: str) -> Statement[_StoredSchedule]:
    """Return a SELECT of the active schedules that meet ``condition``, with the alias ``s``."""
    return Statement(_SELECT_SQL + _FROM_ACTIVE_SQL + condition, _StoredSchedule)


def read_schedules(
    session: Session, statement: Statement[_StoredSchedule], **parameters: object
) -> list[ScheduleRow]:
    """Return the schedules that a statement selects."""
    return [_to_schedule_row(stored) for stored in session.executor.fetch(statement, parameters)]


def read_non_runtime_schedules(session: Session, *, after: str, limit: int) -> list[ScheduleRow]:
    """Return the active schedules after the name ``after``, except those saved at run time."""
    return read_schedules(session, _SELECT_NON_RUNTIME_SCHEDULES, after=after, limit=limit)


def read_due_schedules(
    session: Session, query: DueSchedulesQuery, *, after: tuple[datetime, str], until: datetime
) -> list[ScheduleRow]:
    """Return a page of the active schedules that are due by ``until``.

    The page starts after the due time and name in ``after``.
    """
    page_bounds = {"since": after[0], "after": after[1], "until": until}
    return read_schedules(
        session, _SELECT_DUE_SCHEDULES, known=list(query.known), limit=query.limit, **page_bounds
    )


def read_next_run(session: Session, *, after: datetime) -> datetime | None:
    """Return the first time past ``after`` at which an active schedule is due."""
    return next(
        (row.next_at for row in session.executor.fetch(_SELECT_NEXT_RUN, {"after": after})), None
    )


def lock_or_insert_schedule(session: Session, row: ScheduleRow) -> ScheduleRow:
    """Lock and return the schedule with the name of ``row``.

    If there is none, insert ``row``.
    """
    while True:  # Another transaction may delete the schedule between the two statements.
        session.executor.execute(_ENSURE_SCHEDULE_ROW, _schedule_to_parameters(row))
        if stored := read_schedules(session, _LOCK_SCHEDULE, name=row.name):
            return stored[0]


def lock_schedules(
    session: Session, names: Iterable[str], *, owner: str | None = None
) -> dict[str, ScheduleRow]:
    """Lock schedules of these names, and all of ``owner``, waiting for other transactions."""
    rows = session.executor.fetch(_LOCK_SCHEDULES, {"names": sorted(set(names)), "owner": owner})
    return {stored.name: _to_schedule_row(stored) for stored in rows}


def try_lock_schedules(session: Session, names: Iterable[str]) -> dict[str, ScheduleRow]:
    """Lock and return the named schedules, skipping those locked by another transaction."""
    rows = session.executor.fetch(_TRY_LOCK_SCHEDULES, {"names": sorted(set(names))})
    return {stored.name: _to_schedule_row(stored) for stored in rows}


def insert_schedule(session: Session, row: ScheduleRow) -> bool:
    """Insert a schedule, and return true, or false if another transaction just took its name."""
    return session.executor.execute(_INSERT_SCHEDULE, _schedule_to_parameters(row)) > 0


def update_schedules(session: Session, rows: Sequence[ScheduleRow]) -> None:
    """Write schedules whose rows are locked."""
    session.executor.execute_many(_UPDATE_SCHEDULE, [_schedule_to_parameters(row) for row in rows])


def remove_schedule(session: Session, name: str) -> None:
    """Delete a schedule. Its jobs keep its name."""
    session.executor.execute(_DELETE_SCHEDULE, {"name": name})


def _to_schedule_row(stored: _StoredSchedule) -> ScheduleRow:
    """Divide the columns among a ``ScheduleRow``, its spec, and that spec's rule."""
    tags = "{}" if stored.tags in {None, "null"} else stored.tags
    values = stored._replace(tags=tags)._asdict()
    rule = ScheduleRule(**{name: values.pop(name) for name in ScheduleRule.__struct_fields__})
    spec_fields = [name for name in ScheduleSpec.__struct_fields__ if name != "rule"]
    spec = ScheduleSpec(rule=rule, **{name: values.pop(name) for name in spec_fields})
    return ScheduleRow(spec=spec, **values)


def _schedule_to_parameters(row: ScheduleRow) -> dict[str, Any]:
    values = {
        name: getattr(part, name)
        for part in (row, row.spec, row.spec.rule)
        for name in part.__struct_fields__
    }
    return {name: values[name] for name in _StoredSchedule._fields} | {
        "catch_up": str(row.spec.catch_up)
    }
