"""A claim from start to end: the fast path, and then a search if that was not enough."""

from __future__ import annotations

from collections.abc import Sequence
from datetime import datetime

from msgspec.structs import replace

from backwave_django.core.claim.search import ClaimMemory, Search
from backwave_django.core.contract import ClaimAnswer, ClaimRequest
from backwave_django.core.lifecycle.job import LeasedJob
from backwave_django.logs import SafeLogger
from backwave_django.store.claim.tables import SqlTables
from backwave_django.store.hints import announce
from backwave_django.store.sql.edits import repair_and_retry
from backwave_django.store.sql.faults import database_errors
from backwave_django.store.sql.session import Session

logger = SafeLogger("backwave.store")


@repair_and_retry
def claim(
    session: Session, request: ClaimRequest, *, now: datetime, has_freed_slots: bool = False
) -> ClaimAnswer:
    """Lease due jobs of ``request.queues``; see ``Store.claim``."""
    jobs = session.database.claim_known(session, request, now=now)
    return complete(session, request, jobs or [], now=now, has_freed_slots=has_freed_slots)


@repair_and_retry
def complete(
    session: Session,
    request: ClaimRequest,
    jobs: Sequence[LeasedJob],
    *,
    now: datetime,
    has_freed_slots: bool,
) -> ClaimAnswer:
    """Return the result of a claim that has leased ``jobs``, after searching for more if needed.

    A full batch is returned immediately, and so are jobs that a wake-up notification announced.
    If the pump ``has_freed_slots`` that are reserved for other pumps' jobs, it wakes those pumps.
    """
    if jobs and (len(jobs) >= request.size or request.hinted):
        return _result_without_search(session, jobs, now=now)
    tables, memory = SqlTables(session, request, now=now), session.memory(ClaimMemory)
    search = Search(tables, memory, request, exact=session.exact, now=now)
    try:
        result = search.run(jobs)
    except database_errors() as error:
        memory.levels.clear()  # It may count on starts that were rolled back.
        if not (jobs or tables.committed):
            raise
        # These jobs are leased, so their pump must receive them. Otherwise they idle until it
        # recovers them.
        logger.warning("a claim was cut short: %s", error)
        return _result_without_search(session, [*jobs, *tables.committed], now=now)
    if has_freed_slots:
        announce(
            session,
            [(subqueue.queue, -subqueue.priority) for subqueue in search.freed_reservations()],
        )
    return replace(result, short=False, next_due=now) if tables.is_parking else result


def _result_without_search(
    session: Session, jobs: Sequence[LeasedJob], *, now: datetime
) -> ClaimAnswer:
    """Return a result with ``jobs`` that tells the pump to claim again immediately."""
    return ClaimAnswer(jobs=tuple(jobs), short=False, next_due=now, clock=session.last_clock or now)
