"""How pumps learn which limits and holds have changed, without measuring all their keys.

A pump remembers which limit keys are full or on hold. So whoever may have let more jobs start under
a key writes a *note* of that: a row with the key. Notes are numbered in the order of their commits,
and each pump reads those above the last number that it has seen.

Taking a number locks a counter until the commit, and an operator's transaction may be slow. So it
writes its note without a number, and the pump that first sees the note numbers it.

Any number of keys may come and go, so old notes are deleted. A number is at least the time at which
it was taken, and so also tells the age of a note.
"""

from collections.abc import Collection, Iterable
from datetime import datetime, timedelta
from typing import Final, NamedTuple

from backwave_django.core.bounds import PURGE_BATCH
from backwave_django.store.counters import to_microseconds, try_take_next_number
from backwave_django.store.sql.session import Session
from backwave_django.store.sql.statements import Statement
from backwave_django.store.sql.steps import chunked_statement

#: A pump that has missed a note for this long is due to refresh all that it knows.
_NOTE_RETENTION: Final = timedelta(hours=2)


class _ChangeRow(NamedTuple):
    key: str
    number: int | None


_UPSERT_CHANGE: Final = Statement(
    "INSERT INTO {limit_change} ({name:key}, number) VALUES (%(key)s, NULL)"
    " {or_update:key} number = NULL"
)
SELECT_LIMIT_CHANGES: Final = Statement(
    """
SELECT c.key, c.number FROM {limit_change} c WHERE c.number IS NULL
UNION ALL
SELECT c.key, c.number FROM {limit_change} c WHERE c.number > %(after)s
""",
    _ChangeRow,
)
_TRY_LOCK_CHANGES: Final = chunked_statement(
    "SELECT c.key, c.number FROM {limit_change} c{index:PRIMARY} WHERE c.key {any:keys}"
    " {skip_locked:c}",
    _ChangeRow,
)
_NUMBER_CHANGES: Final = chunked_statement(
    "UPDATE {limit_change}{index:PRIMARY} SET number = %(number)s WHERE {name:key} {any:keys}"
)
_UPSERT_NUMBERED_CHANGE: Final = Statement(
    "INSERT INTO {limit_change} ({name:key}, number) VALUES (%(key)s, %(number)s)"
    " {or_update:key} number = {new:number}"
)
_SELECT_UNNUMBERED_CHANGES: Final = Statement(
    "SELECT c.key, c.number FROM {limit_change} c WHERE c.number IS NULL LIMIT %(most)s", _ChangeRow
)
_SELECT_OLD_CHANGES: Final = Statement(
    "SELECT c.key, c.number FROM {limit_change} c WHERE c.number < %(oldest)s"
    " ORDER BY c.number LIMIT %(most)s",
    _ChangeRow,
)
_DELETE_CHANGE: Final = Statement("DELETE FROM {limit_change} WHERE {name:key} = %(key)s")


def try_take_change_number(session: Session, *, now: datetime) -> int | None:
    """Return the number for this transaction's changes, or ``None`` if another has taken one."""
    return try_take_next_number(session, "limit changes", now=now, at_least=to_microseconds(now))


def save_changes_of_slot_keys(
    session: Session, keys: Collection[str], *, number: int, now: datetime
) -> None:
    """Note that these slot keys have changed, in the transaction that has taken ``number``."""
    changes = [{"key": key, "number": number} for key in sorted(keys)]
    session.executor.execute_many(_UPSERT_NUMBERED_CHANGE, changes)
    # The keys of a busy kept limit may come faster than the purge would delete them.
    _delete_old_changes(session, now=now)


def purge_limit_changes(session: Session, *, now: datetime) -> None:
    """Delete a batch of old notes, and number new ones, so that they begin to age.

    Pumps with few blocked keys read no notes, and so number none.
    """
    if new := session.executor.fetch(_SELECT_UNNUMBERED_CHANGES, {"most": PURGE_BATCH}):
        _try_number_changes(session, [change.key for change in new], now=now)
    _delete_old_changes(session, now=now)


def _delete_old_changes(session: Session, *, now: datetime) -> None:
    executor = session.executor
    oldest = to_microseconds(now - _NOTE_RETENTION)
    old = executor.fetch(_SELECT_OLD_CHANGES, {"oldest": oldest, "most": PURGE_BATCH})
    if not old:
        return
    with executor.transaction():
        # A key that another transaction is noting, or has noted just now, must stay.
        locked = executor.fetch(_TRY_LOCK_CHANGES, {"keys": [change.key for change in old]})
        unchanged = set(old).intersection(locked)
        executor.execute_many(_DELETE_CHANGE, [{"key": change.key} for change in unchanged])


def record_limit_change(session: Session, key: str) -> None:
    """Note, in the open transaction, that a key or a pattern may let more jobs start."""
    session.executor.execute(_UPSERT_CHANGE, {"key": key})


def record_limit_changes(session: Session, keys: Iterable[str]) -> None:
    """Note several keys. They are sorted, so that two transactions cannot deadlock."""
    for key in sorted(set(keys)):
        record_limit_change(session, key)


def read_limit_changes(session: Session, *, after: int, now: datetime) -> tuple[set[str], int]:
    """Return the keys and patterns whose notes have a number above ``after``, or none yet.

    Also return the number to pass as ``after`` next time. A change may be returned more than once.
    """
    executor = session.executor
    changes = executor.fetch(SELECT_LIMIT_CHANGES, {"after": after})
    # Number the new notes, unless another pump is doing so. Then read them again.
    if new := [change.key for change in changes if change.number is None]:
        _try_number_changes(session, new, now=now)
        changes = executor.fetch(SELECT_LIMIT_CHANGES, {"after": after})
    last = max((change.number or after for change in changes), default=after)
    return {change.key for change in changes}, last


def _try_number_changes(session: Session, keys: Collection[str], *, now: datetime) -> None:
    executor = session.executor
    with executor.transaction():
        number = try_take_change_number(session, now=now)
        if number and (locked := executor.fetch(_TRY_LOCK_CHANGES, {"keys": keys})):
            locked_keys = [change.key for change in locked]
            executor.execute(_NUMBER_CHANGES, {"keys": locked_keys, "number": number})
