"""Writes the results of Celery's tasks: one by its task, or many by a pump before its report."""

from __future__ import annotations

from collections.abc import Sequence
from datetime import datetime
from functools import cache
from typing import Any, Final, NamedTuple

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


class Success(NamedTuple):
    """The result of a task that has succeeded."""

    name: str
    value: bytes
    expires_at: datetime | None


def write_successes(session: Session, successes: Sequence[Success]) -> None:
    """Store final values. A name keeps the first final value that it gets."""
    # In one order, because two pumps could otherwise lock each other's rows.
    rows = sorted({each.name: each for each in reversed(successes)}.values())
    if session.database.is_stepwise:
        with session.executor.transaction():
            for row in rows:
                final = {"is_final": True, "hex": row.value.hex()}
                session.executor.execute(WRITE, row._asdict() | final)
        return
    for first in range(0, len(rows), _ROWS_PER_WRITE):
        some = rows[first : first + _ROWS_PER_WRITE]
        values = {
            f"{key}{n}": each
            for n, row in enumerate(some)
            for key, each in zip("nve", row, strict=True)
        }
        session.executor.execute(_write_of(len(some)), values)


@cache
def _write_of(rows: int) -> Statement[Any]:
    values = ", ".join(f"(%(n{n})s, %(v{n})s, {{true}}, %(e{n})s)" for n in range(rows))
    return Statement(f"{_INSERT} {values}{_UNLESS_FINAL}")
