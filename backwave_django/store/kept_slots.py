"""How jobs take and give up the slots of kept limits; see ``core.limits.kept``.

Only unfinished jobs count as keepers. So the code that ends a job does not have to free its slot.
"""

from collections.abc import Collection, Mapping, Sequence
from typing import Final, NamedTuple
from uuid import UUID

from backwave_django.core.lifecycle.checkpoints import ValueKind
from backwave_django.core.limits.kept import list_requested_slots, remove_slot_requests
from backwave_django.core.limits.keys import slot_key
from backwave_django.store.job_locks import take_write_lock
from backwave_django.store.limit_changes import record_limit_changes
from backwave_django.store.sql.session import Session
from backwave_django.store.sql.statements import IdRow, Statement
from backwave_django.store.sql.steps import chunked_statement


class _LeaseRow(NamedTuple):
    job_id: UUID
    limit_key: str


class JobUnderWay(NamedTuple):
    """A job that has made an attempt, or saved a step, since it was enqueued or last requeued."""

    id: UUID
    kept_key: str | None


class Keeper(NamedTuple):
    """A job that keeps a slot of ``kept_key``."""

    id: UUID
    wire_name: str
    kept_key: str


_LOCK_LEASE: Final = Statement(
    "SELECT l.job_id, l.limit_key FROM {lease} l{index:PRIMARY} WHERE l.id = %(lease)s {lock:l}",
    _LeaseRow,
)
_UPDATE_LEASE: Final = Statement(
    "UPDATE {lease}{index:PRIMARY} SET limit_key = %(limit_key)s WHERE id = %(lease)s"
)
_UPDATE_JOB: Final = Statement(
    "UPDATE {job}{index:PRIMARY} SET limit_key = %(limit_key)s, kept_key = %(key)s"
    " WHERE id = %(job)s"
)
# A job with a ``kept_key`` is under way. For other jobs, ``run > 0`` is not enough: it also counts
# claims that were released unstarted, and a requeue does not reset it. So one of two things must
# have happened since the job last ended. An outcome with a ``cause`` records such an end.
#
# 1. An attempt has an outcome that proves that it began. The kinds in ``NOT IN`` do not prove that.
#    The first subquery reads the newest outcome that is either such a proof or an end.
# 2. An attempt has saved a step. The second subquery looks for a checkpoint that belongs to one of
#    the job's attempts, and has no end after it. It skips the values of events, and the steps that
#    a rerun has copied, which are older than their job.
_SELECT_JOBS_UNDER_WAY: Final = chunked_statement(
    """
SELECT j.id, j.kept_key FROM {job} j{index:PRIMARY}
WHERE j.id {any:jobs} AND (j.kept_key IS NOT NULL OR j.run > 0 AND (
  (SELECT o.cause IS NULL FROM {outcome} o
    WHERE o.job_id = j.id
      AND (o.cause IS NOT NULL OR o.kind NOT IN ('released', 'lapsed', 'unroutable'))
    ORDER BY o.job_id DESC, o.id DESC LIMIT 1)
  OR (SELECT c.job_id FROM {checkpoint} c
    WHERE c.job_id = j.id AND c.name NOT LIKE %(events)s AND c.saved_at >= j.created_at
      AND (SELECT o.id FROM {outcome} o WHERE o.job_id = j.id AND o.run = c.run LIMIT 1) IS NOT NULL
      AND (SELECT o.id FROM {outcome} o
        WHERE o.job_id = j.id AND o.cause IS NOT NULL AND o.finished_at >= c.saved_at
        LIMIT 1) IS NULL
    LIMIT 1) IS NOT NULL)) IS TRUE
""",
    JobUnderWay,
)
_SELECT_KEEPERS_AMONG: Final = chunked_statement(
    "SELECT j.id, j.wire_name, j.kept_key FROM {job} j{index:PRIMARY}"
    " WHERE j.id {any:jobs} AND (j.kept_key IS NOT NULL AND j.terminal_at IS NULL) IS TRUE",
    Keeper,
)
_SELECT_GATHERERS: Final = chunked_statement(
    "SELECT d.child_id AS id FROM {dependency} d"
    " WHERE d.parent_id {any:jobs} AND d.kind = 'gather'",
    IdRow,
)
_CLEAR_KEPT_KEYS: Final = chunked_statement(
    "UPDATE {job}{index:PRIMARY} SET kept_key = NULL WHERE id {any:jobs}"
)


def keep_slot(session: Session, *, lease_id: UUID, key: str) -> bool:
    """Make a leased job a keeper of ``key``; see ``Store.keep_slot``."""
    executor = session.executor
    with executor.transaction():
        take_write_lock(session)
        leases = executor.fetch(_LOCK_LEASE, {"lease": lease_id})
        if not leases:
            return False
        # Both rows change at once, so a claim counts the job either by its lease or as a keeper.
        limit_key = remove_slot_requests(leases[0].limit_key)
        executor.execute(_UPDATE_LEASE, {"lease": lease_id, "limit_key": limit_key})
        executor.execute(_UPDATE_JOB, {"job": leases[0].job_id, "limit_key": limit_key, "key": key})
    return True


def keep_or_free_slots(
    session: Session, new_keys: Mapping[UUID, str | None]
) -> dict[UUID, str | None]:
    """Return the limit keys to store for locked jobs whose next calls have ``new_keys``.

    A keeper keeps its slot if that call needs the same one. If it needs another, the job gives up
    its slot, because two jobs that swap their keys would otherwise wait for each other.
    """
    keys_to_store = dict(new_keys)
    requesting = {
        job_id: key for job_id, key in new_keys.items() if key and list_requested_slots(key)
    }
    if not requesting:
        return keys_to_store
    leaving_keepers = []
    for keeper in find_keepers_among(session, requesting):
        if keeper.kept_key in list_requested_slots(requesting[keeper.id]):
            # It already has the slot that it requests.
            keys_to_store[keeper.id] = remove_slot_requests(requesting[keeper.id])
        else:
            leaving_keepers.append(keeper)
    if leaving_keepers:
        clear_kept_keys(session, [job.id for job in leaving_keepers])
        record_limit_changes(session, (slot_key(job.kept_key) for job in leaving_keepers))
    return keys_to_store


def find_jobs_under_way(session: Session, job_ids: Collection[UUID]) -> dict[UUID, JobUnderWay]:
    """Return those of these jobs that are under way."""
    if not job_ids:
        return {}
    parameters = {"jobs": list(job_ids), "events": f"{ValueKind.EVENT.prefix}%"}
    rows = session.executor.fetch(_SELECT_JOBS_UNDER_WAY, parameters)
    return {job.id: job for job in rows}


def find_keepers_among(session: Session, job_ids: Collection[UUID]) -> list[Keeper]:
    """Return those of these jobs that keep a slot."""
    return session.executor.fetch(_SELECT_KEEPERS_AMONG, {"jobs": list(job_ids)})


def find_keepers_waiting_for(session: Session, job_id: UUID) -> list[Keeper]:
    """Return the keepers among a job and the jobs that have gathered it, to any depth."""
    lineage = {job_id}
    generation = {job_id}
    while generation:
        rows = session.executor.fetch(_SELECT_GATHERERS, {"jobs": list(generation)})
        generation = {row.id for row in rows} - lineage
        lineage |= generation
    return find_keepers_among(session, lineage)


def clear_kept_keys(session: Session, job_ids: Sequence[UUID]) -> None:
    """Remove ``kept_key`` from jobs that this transaction has locked."""
    session.executor.execute(_CLEAR_KEPT_KEYS, {"jobs": list(job_ids)})
