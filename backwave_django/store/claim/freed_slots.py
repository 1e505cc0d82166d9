"""How pumps learn of the free slots of kept limits, without measuring every full key.

``core.limits.kept`` explains keepers and slot keys.

Running jobs can fill only so many keys, but waiting keepers can fill any number. So a keeper that
has ended keeps its ``kept_key``, as a note that its slot is free. The first pump to see that note
records a change of the slot key, which ``limit_changes`` passes on to the other pumps, and clears
the column. This finds every end, however late it commits, and adds nothing to the transaction that
ends the job.

A requeue, a deletion or a move to another key may destroy the note before a pump has seen it, so
each of these records the change itself. An operator's transaction records a change of the limit
key, not of the slot key. It may be slow, and pumps, which write the slot key's row, would have to
wait for its lock.
"""

from collections.abc import Sequence
from datetime import datetime
from typing import Final, NamedTuple
from uuid import UUID

from backwave_django.core.bounds import MAX_BATCH
from backwave_django.core.limits.keys import slot_key
from backwave_django.models.choices import TERMINAL_STATES
from backwave_django.store.kept_slots import clear_kept_keys, find_keepers_among
from backwave_django.store.limit_changes import (
    record_limit_changes,
    save_changes_of_slot_keys,
    try_take_change_number,
)
from backwave_django.store.sql.session import Session
from backwave_django.store.sql.statements import Statement, fill_sql
from backwave_django.store.sql.steps import chunked_statement, lock_by_ids_sql


class _EndedKeeperRow(NamedTuple):
    id: UUID
    kept_key: str


_ENDED_KEEPERS_SQL: Final = """
SELECT j.id, j.kept_key FROM {job} j{index:backwave_job_kept}
WHERE j.state {has_ended} AND j.kept_key IS NOT NULL ORDER BY j.state, j.kept_key LIMIT %(limit)s
"""
# The subquery hides the states from PostgreSQL's planner, which could otherwise choose an index of
# all ended jobs.
SELECT_ENDED_KEEPERS: Final = Statement(
    fill_sql(_ENDED_KEEPERS_SQL, has_ended="= ANY (ARRAY(SELECT unnest(%(states)s::text[])))"),
    _EndedKeeperRow,
    without_lateral=fill_sql(_ENDED_KEEPERS_SQL, has_ended="IN {terminal}"),
)
_TRY_LOCK_ENDED_KEEPERS: Final = Statement(
    lock_by_ids_sql(
        "job",
        columns=", t.kept_key",
        extra_condition="AND (t.terminal_at IS NOT NULL AND t.kept_key IS NOT NULL) IS TRUE",
    ),
    _EndedKeeperRow,
)
_SELECT_ENDED_KEEPERS_AMONG: Final = chunked_statement(
    "SELECT j.id, j.kept_key FROM {job} j{index:PRIMARY}"
    " WHERE j.id {any:jobs} AND (j.kept_key IS NOT NULL) IS TRUE",
    _EndedKeeperRow,
)


def announce_freed_slots(session: Session, *, now: datetime) -> tuple[set[str], bool]:
    """Record a change for each kept limit in which a keeper has ended, and clear those notes.

    Return the slot keys of these limits, and whether more ended keepers may be left.
    """
    executor = session.executor
    ended = executor.fetch(SELECT_ENDED_KEEPERS, {"states": [*TERMINAL_STATES], "limit": MAX_BATCH})
    if not ended:
        return set(), False
    locked = []
    with executor.transaction():
        # If another transaction is recording changes, the notes stay for a later claim.
        if number := try_take_change_number(session, now=now):
            locked = executor.fetch(_TRY_LOCK_ENDED_KEEPERS, {"found": [job.id for job in ended]})
            keys = {slot_key(job.kept_key) for job in locked}
            save_changes_of_slot_keys(session, keys, number=number, now=now)
            clear_kept_keys(session, [job.id for job in locked])
    has_more = bool(locked) and len(ended) == MAX_BATCH
    return {slot_key(job.kept_key) for job in ended}, has_more


def free_slots_of_requeued_jobs(session: Session, job_ids: Sequence[UUID]) -> None:
    """Clear the ``kept_key`` of jobs that this transaction has requeued, and announce their slots.

    Otherwise they would count as keepers again, because they are no longer finished.
    """
    if keepers := find_keepers_among(session, job_ids):
        clear_kept_keys(session, [job.id for job in keepers])
        record_limit_changes(session, (job.kept_key for job in keepers))


def free_slots_of_deleted_jobs(
    session: Session, job_ids: Sequence[UUID], *, is_by_operator: bool
) -> None:
    """Announce the slots of ended jobs that this transaction is about to delete.

    An operator records the limit keys, so that its slow transaction locks no slot key's row.
    """
    keepers = session.executor.fetch(_SELECT_ENDED_KEEPERS_AMONG, {"jobs": list(job_ids)})
    keys = [job.kept_key for job in keepers]
    record_limit_changes(session, keys if is_by_operator else map(slot_key, keys))
