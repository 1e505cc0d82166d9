"""Wakes the jobs that have paused for an event or for other jobs, if their wait is already over.

A job pauses by snoozing, so the report first schedules it for later. But the event may have
arrived, or the other jobs may have ended, while it was still running. So the report then calls this
module, with the job locked. Its own statement cannot do this, because it does not see the events
and edges that were committed between its start and its locks.

A gatherer has an edge to each of its parts, which is open until that part has ended. A job that
waits for nothing else becomes ``awaiting``, like any child of unfinished parents. One that has
other waits too stays scheduled, and its ``Wait.part`` names the part whose end wakes it.
"""

from collections.abc import Collection, Mapping, Sequence
from datetime import datetime
from typing import Final, NamedTuple
from uuid import UUID

from backwave_django.core.lifecycle.checkpoints import (
    Wait,
    WaitKind,
    event_key,
    waits_only_for_gather,
)
from backwave_django.store.checkpoints import read_waits
from backwave_django.store.hints import announce_jobs_in_any_queue
from backwave_django.store.sql.session import Session
from backwave_django.store.sql.statements import Statement


class _EventRow(NamedTuple):
    job_id: UUID
    name: str


_SELECT_EVENTS: Final = Statement(
    "SELECT c.job_id, c.name FROM {checkpoint} c WHERE c.job_id {any:jobs} AND c.name {any:names}",
    _EventRow,
)
_MAKE_JOBS_DUE: Final = Statement(
    "UPDATE {job}{index:PRIMARY} SET due_at = %(now)s WHERE id {any:jobs} AND due_at > %(now)s"
)
_MARK_JOBS_AWAITING: Final = Statement(
    "UPDATE {job}{index:PRIMARY} SET state = 'awaiting' WHERE id {any:jobs} AND pending_parents > 0"
)


class _EdgeRow(NamedTuple):
    parent_id: UUID
    child_id: UUID


_SELECT_OPEN_EDGES: Final = Statement(
    "SELECT d.parent_id, d.child_id FROM {dependency} d"
    " WHERE d.parent_id {any:parts} AND d.child_id {any:jobs} AND d.settled IS NOT TRUE",
    _EdgeRow,
)


def update_snoozed_jobs_from_waits(
    session: Session, snoozed: Collection[UUID], *, now: datetime
) -> None:
    """Make snoozed jobs due if their wait is over, or ``awaiting`` if they only gather jobs."""
    waits = read_waits(session, snoozed)
    gathering = [job for job, job_waits in waits.items() if waits_only_for_gather(job_waits)]
    others = {job: job_waits for job, job_waits in waits.items() if job not in gathering}
    # A job that only gathers is always made due. Its state then holds it back, if any part is open.
    due = {
        *gathering,
        *_find_jobs_with_received_event(session, others),
        *_find_jobs_whose_gather_ended(session, others),
    }
    if due:
        session.executor.execute(_MAKE_JOBS_DUE, {"jobs": sorted(due), "now": now})
        awaiting_count = (
            session.executor.execute(_MARK_JOBS_AWAITING, {"jobs": gathering}) if gathering else 0
        )
        # Any due job that has not become ``awaiting`` can start now.
        if awaiting_count < len(due):
            announce_jobs_in_any_queue(session)


def wake_jobs_whose_gather_ended(
    session: Session, scheduled: Collection[UUID], *, now: datetime
) -> None:
    """Wake each gathering job whose awaited part has ended.

    The caller has locked these jobs.
    """
    if scheduled and (
        due := _find_jobs_whose_gather_ended(session, read_waits(session, scheduled))
    ):
        session.executor.execute(_MAKE_JOBS_DUE, {"jobs": sorted(due), "now": now})
        announce_jobs_in_any_queue(session)


def _find_jobs_with_received_event(
    session: Session, waits: Mapping[UUID, Sequence[Wait]]
) -> set[UUID]:
    awaited = {
        (job, event_key(wait.name))
        for job, job_waits in waits.items()
        for wait in job_waits
        if wait.kind is WaitKind.EVENT
    }
    if not awaited:
        return set()
    jobs, names = (sorted(set(column)) for column in zip(*awaited, strict=True))
    events = session.executor.fetch(_SELECT_EVENTS, {"jobs": jobs, "names": names})
    return {event.job_id for event in events if event in awaited}


def _find_jobs_whose_gather_ended(
    session: Session, waits: Mapping[UUID, Sequence[Wait]]
) -> set[UUID]:
    awaited = {
        (wait.part, job) for job, job_waits in waits.items() for wait in job_waits if wait.part
    }
    if not awaited:
        return set()
    parts, jobs = (sorted(set(column)) for column in zip(*awaited, strict=True))
    still_open = session.executor.fetch(_SELECT_OPEN_EDGES, {"parts": parts, "jobs": jobs})
    return {job for _part, job in awaited.difference(still_open)}
