"""Warns when closing an owner cancels work that was not meant to stop with it.

Closing an owner cancels its jobs, and with them the children that needed their success. Such a
child is a *lost dependent* if it has another owner or none, or has ``even_if_closed=True``, which
is stored as "marked".

No index could find those jobs among all that a closing cancels. So each gets a ``Notice`` row for a
day, from which the alert is made.
"""

from collections.abc import Sequence
from datetime import datetime
from typing import Final, NamedTuple
from uuid import UUID

from backwave_django.core.lifecycle.owners import ALERT_OF_LOST_DEPENDENT_FOR, LOST_DEPENDENT_PREFIX
from backwave_django.logs import warn_of_mistake
from backwave_django.store.job_columns import IS_OWNER_CLOSED_SQL
from backwave_django.store.sql.session import Session
from backwave_django.store.sql.statements import Statement, fill_sql

_WARNING: Final = (
    "%s job %s is cancelled, because it needs the success of a job whose owner is closed: if it "
    'should run anyway, enqueue it with after_mode="on_any"'
)


class _ChildRow(NamedTuple):
    wire_name: str
    id: UUID


_SELECT_LOST_CHILDREN: Final = Statement(
    fill_sql(
        """
SELECT k.wire_name, k.id FROM {dependency} d{index:PRIMARY}
{join_in_order} {job} j{index:PRIMARY} ON j.id = d.parent_id
{join_in_order} {job} k{index:PRIMARY} ON k.id = d.child_id
WHERE d.id {any:edges} AND {is_owner_closed} AND (k.state = 'awaiting') IS TRUE
  AND (COALESCE(k.owner, '') <> j.owner OR k.exemption = 'marked')
""",
        is_owner_closed=IS_OWNER_CLOSED_SQL,
    ),
    _ChildRow,
)


_UPSERT_NOTICE: Final = Statement(
    "INSERT INTO backwave_notice (cause, seen_at) VALUES (%(cause)s, %(now)s)"
    " {or_update:cause} seen_at = {new:seen_at}"
)
_SELECT_OLD_NOTICES: Final = Statement(
    "SELECT n.cause FROM backwave_notice n WHERE n.cause <> '' AND n.seen_at < %(horizon)s"
)
_DELETE_NOTICE: Final = Statement("DELETE FROM backwave_notice WHERE cause = %(cause)s")


def warn_of_lost_dependents(session: Session, edge_ids: Sequence[int], *, now: datetime) -> None:
    """Warn of the children that are marked, or have another owner than their closed parent.

    ``edge_ids`` are the dependencies that needed the success of a cancelled job with an owner.
    """
    if not edge_ids:
        return
    lost = sorted(set(session.executor.fetch(_SELECT_LOST_CHILDREN, {"edges": edge_ids})))
    for wire_name, job_id in lost:
        warn_of_mistake(_WARNING, wire_name, job_id)
    notices = [{"cause": f"{LOST_DEPENDENT_PREFIX}{job.id}", "now": now} for job in lost]
    session.executor.execute_many(_UPSERT_NOTICE, notices)


def delete_old_notices(session: Session, *, now: datetime) -> None:
    """Delete the notices that no longer raise an alert."""
    old = session.executor.fetch(
        _SELECT_OLD_NOTICES, {"horizon": now - ALERT_OF_LOST_DEPENDENT_FOR}
    )
    session.executor.execute_many(_DELETE_NOTICE, [{"cause": cause} for (cause,) in sorted(old)])
