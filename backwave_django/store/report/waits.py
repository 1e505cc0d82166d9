"""The second step of a snooze: jobs whose wait is over become due, others await their parents.

The report has locked the jobs by then. Its own statement cannot do this, because it does not see
the events and edges that were committed between its start and its locks.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final, NamedTuple

from backwave_django.core.jobs.checkpoints import WaitKind, event_key
from backwave_django.store.checkpoints import read_waits
from backwave_django.store.database.statements import Statement
from backwave_django.store.hints import announce_any

if TYPE_CHECKING:
    from collections.abc import Collection
    from datetime import datetime
    from uuid import UUID

    from backwave_django.store.database.session import Session


class _Event(NamedTuple):
    job_id: UUID
    name: str


_EVENTS: Final = Statement(
    "SELECT c.job_id, c.name FROM {checkpoint} c WHERE c.job_id {any:jobs} AND c.name {any:names}",
    _Event,
)
_MAKE_DUE: Final = Statement("UPDATE {job} SET due_at = %(now)s WHERE id {any:jobs}")
_AWAIT: Final = Statement(
    "UPDATE {job} SET state = 'awaiting' WHERE id {any:jobs} AND pending_parents > 0"
)


def resume_or_await(session: Session, snoozed: Collection[UUID], *, now: datetime) -> None:
    """Look at the waits of jobs that this transaction has snoozed."""
    executor, waits = session.executor, read_waits(session, snoozed)
    gathering = [job for job, wait in waits.items() if wait.kind is WaitKind.GATHER]
    wanted = {job: event_key(w.name) for job, w in waits.items() if w.kind is WaitKind.EVENT}
    due = list(gathering)
    if wanted:
        events = executor.fetch(
            _EVENTS, {"jobs": list(wanted), "names": sorted({*wanted.values()})}
        )
        due += [event.job_id for event in events if wanted[event.job_id] == event.name]
    if due:
        executor.execute(_MAKE_DUE, {"jobs": due, "now": now})
        awaiting = executor.execute(_AWAIT, {"jobs": gathering}) if gathering else 0
        if awaiting < len(due):
            announce_any(session)
