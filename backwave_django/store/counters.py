"""Numbers that are committed in order, so that a reader who has seen one has missed no lower one.

Sequences and auto-increment columns do not promise that. Here, a transaction keeps a counter's row
locked until it ends.
"""

from datetime import datetime
from typing import Final

from backwave_django.store.sql.session import Session
from backwave_django.store.sql.statements import Statement

_SELECT_COUNTER_SQL: Final = "SELECT c.value FROM {counter} c WHERE c.name = %(name)s"
_SELECT_COUNTER: Final = Statement(_SELECT_COUNTER_SQL)
_TRY_LOCK_COUNTER: Final = Statement(_SELECT_COUNTER_SQL + " {skip_locked:c}")
_INSERT_COUNTER: Final = Statement(
    "INSERT INTO {counter} (name, value) VALUES (%(name)s, %(value)s) {or_nothing:name}"
)
_UPDATE_COUNTER: Final = Statement("UPDATE {counter} SET value = %(value)s WHERE name = %(name)s")


def to_microseconds(instant: datetime) -> int:
    """Return an instant on the scale of the counters."""
    return int(instant.timestamp() * 1e6)


def try_take_next_number(
    session: Session, name: str, *, now: datetime, at_least: int = 1
) -> int | None:
    """Return a counter's next number, or ``None`` if another transaction has taken one.

    Call this inside a transaction.
    """
    executor = session.executor
    locked = executor.fetch(_TRY_LOCK_COUNTER, {"name": name})
    # No row was locked either because another transaction has it, or because it does not exist yet.
    if not (locked or executor.fetch(_SELECT_COUNTER, {"name": name})):
        # A counter begins at the current time in microseconds, so that its numbers keep growing
        # even if its row was lost.
        executor.execute(_INSERT_COUNTER, {"name": name, "value": to_microseconds(now)})
        locked = executor.fetch(_TRY_LOCK_COUNTER, {"name": name})
    if not locked:
        return None
    number = max(int(locked[0][0]) + 1, at_least)
    executor.execute(_UPDATE_COUNTER, {"name": name, "value": number})
    return number
