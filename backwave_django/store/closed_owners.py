"""Reads and writes the table of closed owners. An owner that is open has no row.

Pumps visit each closed owner now and then; see ``core.lifecycle.owners``. The row says when the
next visit is due, and how far the current one has got. To change a row, lock it, change the
``ClosedOwner`` in memory, and write all its columns back with ``update_owner``.
"""

from collections.abc import Collection
from datetime import datetime
from enum import Enum
from typing import Final

from backwave_django.core.lifecycle.owners import ClosedOwner
from backwave_django.store.sql.session import Session
from backwave_django.store.sql.statements import Statement

_SELECT_SQL: Final = (
    f"SELECT {', '.join(f'c.{name}' for name in ClosedOwner._fields)} FROM {{closed_owner}} c"  # noqa: S608 - names of columns
)
_SELECT_OWNERS: Final = Statement(_SELECT_SQL + " WHERE c.name {any:names}", ClosedOwner)
_LOCK_OWNER: Final = Statement(_SELECT_SQL + " WHERE c.name = %(name)s {lock:c}", ClosedOwner)
# A pump needs only one owner, but reads several, because other pumps may be visiting the first few.
SELECT_DUE_OWNERS: Final = Statement(
    "SELECT c.name FROM {closed_owner} c{index:backwave_closed_owner_visit}"
    " WHERE c.visit_at <= %(now)s ORDER BY c.visit_at LIMIT 20"
)
_TRY_LOCK_DUE_OWNER: Final = Statement(
    _SELECT_SQL + " WHERE c.name = %(name)s AND c.visit_at <= %(now)s {skip_locked:c}", ClosedOwner
)
# If the row already exists, MySQL takes a write lock on it, as ``store.schedules.rows`` explains.
_ENSURE_OWNER: Final = Statement(
    f"INSERT INTO {{closed_owner}} ({', '.join(ClosedOwner._fields)})"  # noqa: S608 - names of columns
    f" VALUES ({', '.join(f'%({name})s' for name in ClosedOwner._fields)}) {{or_nothing:name}}"
)
_UPDATE_OWNER: Final = Statement(
    "UPDATE {closed_owner} SET "  # noqa: S608 - names of columns
    + ", ".join(f"{name} = %({name})s" for name in ClosedOwner._fields if name != "name")
    + " WHERE name = %(name)s"
)
_DELETE_OWNER: Final = Statement("DELETE FROM {closed_owner} WHERE name = %(name)s")


def read_closed_owners(session: Session, names: Collection[str]) -> dict[str, ClosedOwner]:
    """Return those of these owners that are closed, by name."""
    if not names:
        return {}
    rows = session.executor.fetch(_SELECT_OWNERS, {"names": sorted(names)})
    return {owner.name: owner for owner in rows}


def lock_or_insert_owner(session: Session, new: ClosedOwner) -> ClosedOwner:
    """Lock and return the owner with the name of ``new``. If there is none, insert ``new``."""
    while True:  # Another transaction may reopen the owner between the two statements.
        session.executor.execute(_ENSURE_OWNER, _to_parameters(new))
        if stored := session.executor.fetch(_LOCK_OWNER, {"name": new.name}):
            return stored[0]


def try_lock_due_owner(session: Session, *, now: datetime) -> ClosedOwner | None:
    """Lock and return the owner whose visit has been due the longest, skipping locked ones."""
    fetch = session.executor.fetch
    for (name,) in fetch(SELECT_DUE_OWNERS, {"now": now}):
        if locked := fetch(_TRY_LOCK_DUE_OWNER, {"name": name, "now": now}):
            return locked[0]
    return None


def update_owner(session: Session, owner: ClosedOwner) -> None:
    """Write an owner whose row is locked."""
    session.executor.execute(_UPDATE_OWNER, _to_parameters(owner))


def delete_owner(session: Session, name: str) -> bool:
    """Delete an owner's row, and return whether there was one."""
    return session.executor.execute(_DELETE_OWNER, {"name": name}) > 0


def _to_parameters(owner: ClosedOwner) -> dict[str, object]:
    return {
        name: value.value if isinstance(value, Enum) else value
        for name, value in owner._asdict().items()
    }
