"""Writes the results of Celery's tasks, singly or in a pump's batch before its report.

A *final* value, such as a task's success, is never overwritten. A pump must not hang on a row that
another transaction has locked. So it writes with a very short lock timeout, and tells its caller
which results it has left out.
"""

from collections.abc import Sequence
from datetime import datetime
from functools import cache
from typing import Any, Final, NamedTuple

from backwave_django.store.sql.faults import database_errors, is_lock_timeout
from backwave_django.store.sql.session import Session
from backwave_django.store.sql.statements import Statement
from backwave_django.store.sql.steps import chain_statements

_ROWS_PER_WRITE: Final = 20
_INSERT_SQL: Final = (
    "INSERT INTO backwave_celeryvalue (name, value, is_final, expires_at, owner) VALUES"
)
_UPDATE_UNLESS_FINAL_SQL: Final = """
ON CONFLICT (name) DO UPDATE
SET value = excluded.value, is_final = excluded.is_final, expires_at = excluded.expires_at,
  owner = excluded.owner
WHERE NOT backwave_celeryvalue.is_final
"""
# MySQL's upsert has no WHERE. So it inserts an empty row if there is none, and then updates the row
# if the SELECT finds that it is not final.
UPSERT_CELERY_VALUE: Final = Statement(
    f"{_INSERT_SQL} (%(name)s, %(value)s, %(is_final)s, %(expires_at)s, %(owner)s)"
    + _UPDATE_UNLESS_FINAL_SQL,
    stepwise=chain_statements(
        _INSERT_SQL + " (%(name)s, '', {false}, NULL, NULL) {or_nothing:name}",
        "SELECT name FROM backwave_celeryvalue WHERE name = %(name)s AND NOT is_final",
        "UPDATE backwave_celeryvalue SET value = UNHEX(%(hex)s), is_final = %(is_final)s,"
        " expires_at = %(expires_at)s, owner = %(owner)s WHERE name = %(name)s",
    ),
)


#: An expression that is always true, and sets PostgreSQL's lock timeout as a side effect. As the
#: value of ``is_final``, it limits the waits of an upsert without the need for another statement.
_TRUE_WITH_LOCK_TIMEOUT_SQL: Final = "set_config('lock_timeout', '20ms', true) <> ''"
#: Makes lock waits as short as possible. That is one second on MySQL. Only MariaDB reads the SQL
#: comment, which makes it zero.
_SHORTEN_LOCK_TIMEOUT: Final = Statement(
    "SET @backwave_wait = @@innodb_lock_wait_timeout, innodb_lock_wait_timeout = 1 /*M! - 1 */"
)
_RESTORE_LOCK_TIMEOUT: Final = Statement(
    "SET innodb_lock_wait_timeout = CAST(@backwave_wait AS UNSIGNED)"
)


class CeleryTaskResult(NamedTuple):
    """The encoded result of a Celery task that has succeeded."""

    name: str
    value: bytes
    expires_at: datetime | None
    owner: str | None = None


def write_unlocked_celery_results(
    session: Session, successes: Sequence[CeleryTaskResult]
) -> list[CeleryTaskResult]:
    """Store the results of Celery's tasks.

    Return those that were not stored because their rows were locked. A name keeps the first final
    value that it gets.
    """
    # The rows are sorted, so that two pumps cannot deadlock. ``reversed`` makes the first result
    # for each name the one that stays in the dictionary.
    rows = sorted({success.name: success for success in reversed(successes)}.values())
    locked: set[str] = set()
    for start in range(0, len(rows), _ROWS_PER_WRITE):
        chunk = rows[start : start + _ROWS_PER_WRITE]
        if not _try_write_results(session, chunk):
            # Some row of the chunk is locked. Unless it is the only one, write them one by one to
            # find out which.
            locked |= {
                row.name
                for row in chunk
                if len(chunk) == 1 or not _try_write_results(session, [row])
            }
    return [success for success in successes if success.name in locked]


def _try_write_results(session: Session, rows: Sequence[CeleryTaskResult]) -> bool:
    """Write all rows, or none if one is locked.

    Return whether they were written.
    """
    write = (
        _write_results_in_steps if session.database.is_stepwise else _write_results_in_one_statement
    )
    try:
        write(session, rows)
    except database_errors() as error:
        if not is_lock_timeout(error):
            raise
        return False
    return True


def _write_results_in_one_statement(session: Session, rows: Sequence[CeleryTaskResult]) -> None:
    values = {
        f"{column}{n}": value
        for n, row in enumerate(rows)
        for column, value in row._asdict().items()
    }
    # SQLite has one writer, and so no row locks to wait for.
    true_sql = "{true}" if session.database.has_one_writer else _TRUE_WITH_LOCK_TIMEOUT_SQL
    session.executor.execute(_build_bulk_upsert(len(rows), true_sql), values)


def _write_results_in_steps(session: Session, rows: Sequence[CeleryTaskResult]) -> None:
    """Write the rows on MySQL, where the lock timeout belongs to the session."""
    executor = session.executor
    executor.execute(_SHORTEN_LOCK_TIMEOUT, {})
    try:
        with executor.transaction():
            for row in rows:
                executor.execute(
                    UPSERT_CELERY_VALUE, row._asdict() | {"is_final": True, "hex": row.value.hex()}
                )
    finally:
        executor.execute(_RESTORE_LOCK_TIMEOUT, {})


@cache
def _build_bulk_upsert(row_count: int, true_sql: str) -> Statement[Any]:
    values = ", ".join(
        f"(%(name{n})s, %(value{n})s, {true_sql}, %(expires_at{n})s, %(owner{n})s)"
        for n in range(row_count)
    )
    return Statement(f"{_INSERT_SQL} {values}{_UPDATE_UNLESS_FINAL_SQL}")
