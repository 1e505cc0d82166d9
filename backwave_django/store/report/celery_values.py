"""Writes the results of Celery's tasks, singly or in a pump's batch before its report."""

from collections.abc import Sequence
from datetime import datetime
from functools import cache
from typing import Any, Final, NamedTuple
from uuid import UUID

from backwave_django.store.sql.faults import database_errors, is_lock_timeout
from backwave_django.store.sql.session import Session
from backwave_django.store.sql.statements import Statement
from backwave_django.store.sql.steps import in_turn

_ROWS_PER_WRITE: Final = 20
_INSERT: Final = "INSERT INTO backwave_celeryvalue (name, value, is_final, expires_at) VALUES"
_UNLESS_FINAL: Final = """
ON CONFLICT (name) DO UPDATE
SET value = excluded.value, is_final = excluded.is_final, expires_at = excluded.expires_at
WHERE NOT backwave_celeryvalue.is_final
"""
WRITE: Final = Statement(
    f"{_INSERT} (%(name)s, %(value)s, %(is_final)s, %(expires_at)s){_UNLESS_FINAL}",
    stepwise=in_turn(
        _INSERT + " (%(name)s, '', {false}, NULL) {or_nothing:name}",
        "SELECT name FROM backwave_celeryvalue WHERE name = %(name)s AND NOT is_final",
        "UPDATE backwave_celeryvalue SET value = UNHEX(%(hex)s), is_final = %(is_final)s,"
        " expires_at = %(expires_at)s WHERE name = %(name)s",
    ),
)


#: On PostgreSQL, this is true, and limits the lock waits of its own statement.
_TRUE_WITHOUT_WAITING: Final = "set_config('lock_timeout', '20ms', true) <> ''"
#: MySQL waits for at least a second. Only MariaDB reads the comment.
_STOP_WAITING: Final = Statement(
    "SET @backwave_wait = @@innodb_lock_wait_timeout, innodb_lock_wait_timeout = 1 /*M! - 1 */"
)
_WAIT_AGAIN: Final = Statement("SET innodb_lock_wait_timeout = CAST(@backwave_wait AS UNSIGNED)")


class Success(NamedTuple):
    """The encoded result of a Celery task that has succeeded, and the lease of its attempt."""

    name: str
    value: bytes
    expires_at: datetime | None
    lease_id: UUID


def write_successes(session: Session, successes: Sequence[Success]) -> list[Success]:
    """Store the results of Celery's tasks. Return any not stored because their rows were locked.

    A name keeps the first final value that it gets.
    """
    # In one order, because two pumps could otherwise lock each other's rows.
    rows = sorted({each.name: each for each in reversed(successes)}.values())
    locked: set[str] = set()
    for first in range(0, len(rows), _ROWS_PER_WRITE):
        some = rows[first : first + _ROWS_PER_WRITE]
        if not _try_write(session, some):
            locked |= {row.name for row in some if len(some) == 1 or not _try_write(session, [row])}
    return [each for each in successes if each.name in locked]


def _try_write(session: Session, rows: Sequence[Success]) -> bool:
    """Write all rows, or none if one is locked. Return whether they were written."""
    write = _write_in_steps if session.database.is_stepwise else _write_at_once
    try:
        write(session, rows)
    except database_errors() as error:
        if not is_lock_timeout(error):
            raise
        return False
    return True


def _write_at_once(session: Session, rows: Sequence[Success]) -> None:
    values = {
        f"{key}{n}": each
        for n, row in enumerate(rows)
        for key, each in (("n", row.name), ("v", row.value), ("e", row.expires_at))
    }
    true = "{true}" if session.database.has_one_writer else _TRUE_WITHOUT_WAITING
    session.executor.execute(_write_of(len(rows), true), values)


def _write_in_steps(session: Session, rows: Sequence[Success]) -> None:
    executor = session.executor
    executor.execute(_STOP_WAITING, {})
    try:
        with executor.transaction():
            for row in rows:
                executor.execute(WRITE, row._asdict() | {"is_final": True, "hex": row.value.hex()})
    finally:
        executor.execute(_WAIT_AGAIN, {})


@cache
def _write_of(rows: int, true: str) -> Statement[Any]:
    values = ", ".join(f"(%(n{n})s, %(v{n})s, {true}, %(e{n})s)" for n in range(rows))
    return Statement(f"{_INSERT} {values}{_UNLESS_FINAL}")
