"""Operations for MySQL and MariaDB, mostly to replace PostgreSQL's advisory locks.

The table ``backwave_lock`` stands in for those locks. A migration fills it with *fixed rows*, whose
IDs are evenly spaced. To lock a limit key, a claim locks the fixed row that the key hashes to. To
lock a unique key, an enqueue inserts a row with the key's hash as its ID, and deletes it again.
The lock on that row stays until the transaction ends.

The unique index on the jobs cannot do this alone. It locks the gaps around a key too, which would
block other enqueues until the caller's transaction ends.

A transaction that has locked the holder of a unique key may give the key to another job, without
locking the key itself.
"""

from collections.abc import Collection, Mapping, Sequence
from contextlib import ExitStack, nullcontext
from datetime import datetime, timedelta
from hashlib import blake2b
from typing import Any, Final, cast
from uuid import UUID

from django.db import connections

from backwave_django.core.bounds import ENQUEUE_CHUNK
from backwave_django.store.backends.mysql.connection import (
    SET_TIMEOUTS_SQL,
    find_isolation_error,
    hold_named_lock,
    round_up_timeout,
)
from backwave_django.store.backends.mysql.insert import insert_rows
from backwave_django.store.report import portable
from backwave_django.store.sql.executor import Executor
from backwave_django.store.sql.session import Session
from backwave_django.store.sql.statements import IdRow, Statement
from backwave_django.store.sql.steps import chain_statements, chunked_statement, lock_by_ids_sql

#: The distance between the fixed rows, as in ``migrations._mysql``.
_FIXED_ROW_SPACING: Final = 2**53
_INSERT_LOCK_ROW: Final = Statement(
    "INSERT INTO backwave_lock (id) VALUES (%(id)s) ON DUPLICATE KEY UPDATE id = id"
)
_DELETE_LOCK_ROWS: Final = Statement("{delete:backwave_lock ids}")
_LOCK_ROWS_SQL: Final = "SELECT id FROM backwave_lock{index:PRIMARY} WHERE id {any:ids}"
_SELECT_LOCK_ROWS: Final = Statement(_LOCK_ROWS_SQL)
_TRY_LOCK_ROWS: Final = Statement(_LOCK_ROWS_SQL + " {skip_locked}")
_SELECT_KEY_HOLDERS: Final = chunked_statement(
    "SELECT unique_live, id, run FROM {job}{index:backwave_job_live_key}"
    " WHERE unique_live {any:keys}"
)
_LOCK_JOBS: Final = chunked_statement(lock_by_ids_sql("job", among="jobs", lock_mode="lock"))
# This finds and locks nothing, unless the caller has set its transaction to read from a snapshot.
_SELECT_CURRENTLY_HELD_KEYS: Final = chunked_statement(
    # With only the index's own columns, the server might scan all of it.
    "SELECT unique_live FROM {job}{index:backwave_job_live_key}"
    " WHERE unique_live {any:keys} AND run >= 0 LOCK IN SHARE MODE"
)
_SET_TIMEOUTS: Final = Statement(SET_TIMEOUTS_SQL)
_JOB_OF_LEASE_SQL: Final = "SELECT job_id AS id FROM {lease} WHERE id = %(lease)s"
# Finds the lease's job, locks it, and checks that the lease still exists. Locking the job is
# enough, because nobody ends a lease without that lock, and it does not block heartbeats.
_LOCK_JOB_OF_LEASE: Final = chain_statements(
    _JOB_OF_LEASE_SQL, lock_by_ids_sql("job", lock_mode="lock"), _JOB_OF_LEASE_SQL, rows=IdRow
)
_UPDATE_CHECKPOINT: Final = Statement(
    """
UPDATE {checkpoint}{index:backwave_checkpoint_name}
SET value = %(value)s, version = %(version)s, saves = saves + 1,
  run = (SELECT l.run FROM {lease} l WHERE l.id = %(lease)s), saved_at = %(now)s
WHERE job_id = %(job)s AND name = %(name)s AND saves = %(saves)s
"""
)
_INSERT_CHECKPOINT: Final = Statement(
    """
INSERT INTO {checkpoint} (job_id, name, value, version, run, saves, saved_at)
SELECT l.job_id, %(name)s, %(value)s, %(version)s, l.run, 1, %(now)s FROM {lease} l
WHERE l.id = %(lease)s
  AND NOT EXISTS (SELECT 1 FROM {checkpoint} c WHERE c.job_id = %(job)s AND c.name = %(name)s)
"""
)


def _hash_lock_key(key: str) -> int:
    """Return a hash of 63 bits, which fits a signed ``bigint``."""
    return int.from_bytes(blake2b(key.encode(), digest_size=8).digest()) >> 1


def lock_unique_keys(executor: Executor, keys: Collection[str]) -> None:
    """Lock unique keys in sorted order until the transaction ends, waiting if necessary."""
    # The fixed rows have even IDs, so an odd ID never collides with one.
    ids = [_hash_lock_key(key) | 1 for key in sorted(keys)]
    # If several inserts wait for the same row, and that row is rolled back, two of them deadlock.
    # That would end the caller's transaction, which the store cannot repeat. So enqueues of a
    # single key, which most are, first take a named lock, and wait for the row one at a time.
    needs_named_lock = executor.is_shared_with_caller and len(ids) == 1
    for start in range(0, len(ids), ENQUEUE_CHUNK):
        chunk = ids[start : start + ENQUEUE_CHUNK]
        with ExitStack() as locks:
            if needs_named_lock:
                locks.enter_context(hold_named_lock(connections[executor.using], chunk[0]))
            executor.execute_many(_INSERT_LOCK_ROW, [{"id": row_id} for row_id in chunk])
        executor.execute(_DELETE_LOCK_ROWS, {"ids": chunk})


def lock_unique_key_holders(
    executor: Executor, keys: Collection[str], *, started: bool
) -> set[str]:
    """Lock the job that holds each unique key, or else the key itself. Return the locked keys.

    A holder that has already run is locked only if ``started`` is true. If a holder changes
    meanwhile, this locks the new one too. On other databases, the enqueue rolls back and tries
    again. On MySQL, a rollback would give the key up to all transactions that wait for it.
    """

    def read_holders() -> dict[str, UUID | None]:
        """Map each held key to its holder, or to ``None`` if that job is not to be locked."""
        rows = executor.fetch(_SELECT_KEY_HOLDERS, {"keys": sorted(keys)})
        return {key: job_id if started or not run else None for key, job_id, run in rows}

    # Above READ COMMITTED, reads come from a snapshot. The holders would then never seem to change,
    # and the caller would try forever.
    if (
        keys
        and executor.is_shared_with_caller
        and (problem := find_isolation_error(connections[executor.using]))
    ):
        raise problem
    current = read_holders()
    changed_keys = keys
    locked: set[str] = set()
    while changed_keys:
        previous = current
        if jobs := [job_id for key in changed_keys if (job_id := previous.get(key))]:
            executor.fetch(_LOCK_JOBS, {"jobs": sorted(jobs)})
        unheld_keys = {key for key in changed_keys if key not in previous} - locked
        lock_unique_keys(executor, unheld_keys)
        locked |= unheld_keys
        current = read_holders()
        # The key itself is the default, so that "no holder" differs from a holder that is ``None``.
        changed_keys = [key for key in keys if current.get(key, key) != previous.get(key, key)]
    return locked | {key for key, job_id in current.items() if job_id}


def try_lock_limit_keys(executor: Executor, keys: Sequence[str]) -> set[str]:
    """Try to lock limit keys until the transaction ends.

    Return the keys that were locked.
    """
    # Each key uses the fixed row at or below its hash.
    row_ids = {key: _hash_lock_key(key) // _FIXED_ROW_SPACING * _FIXED_ROW_SPACING for key in keys}
    locked = {
        row_id for (row_id,) in executor.fetch(_TRY_LOCK_ROWS, {"ids": list(row_ids.values())})
    }
    if missed := {*row_ids.values()} - locked:
        # A copy of the schema without its data has no fixed rows.
        absent = missed - {
            row_id for (row_id,) in executor.fetch(_SELECT_LOCK_ROWS, {"ids": list(missed)})
        }
        executor.execute_many(_INSERT_LOCK_ROW, [{"id": row_id} for row_id in sorted(absent)])
        locked |= absent
    return {key for key, row_id in row_ids.items() if row_id in locked}


def insert_jobs(
    session: Session, rows: Sequence[Mapping[str, Any]], *, keyed: bool
) -> dict[UUID, datetime]:
    """Insert the jobs whose unique keys are free. Return their creation times by ID.

    ``keyed`` means that some rows may have a unique key. The caller has then locked those keys, or
    the jobs that have passed them on, so a key that is free now stays free until the insert.
    """
    if keyed and (keys := {row["unique_live"] for row in rows} - {None}):
        held = {
            key for key, *_ in session.executor.fetch(_SELECT_KEY_HOLDERS, {"keys": sorted(keys)})
        }
        # That read may come from an old snapshot. A locking read sees the latest holders.
        held |= {
            key
            for (key,) in session.executor.fetch(
                _SELECT_CURRENTLY_HELD_KEYS, {"keys": sorted(keys - held)}
            )
        }
        rows = [row for row in rows if row["unique_live"] not in held]
    if rows:
        # Several rows must be inserted all or none. Jobs with keys are in a transaction already.
        with nullcontext() if keyed or len(rows) == 1 else session.executor.transaction():
            insert_rows(session.executor, rows)
    return {row["id"]: row["created_at"] for row in rows}


def _set_session_timeouts(executor: Executor, max_wait: timedelta | None) -> None:
    """Limit lock waits and idle time to ``max_wait`` for the rest of a job's transaction."""
    if max_wait is not None:
        executor.execute(_SET_TIMEOUTS, {"seconds": round_up_timeout(max_wait.total_seconds())})


def lock_lease(session: Session, lease_id: UUID, *, max_wait: timedelta | None) -> None:
    """Lock a lease and its job, waiting up to ``max_wait``."""
    _set_session_timeouts(session.executor, max_wait)
    portable.lock_lease(session, lease_id, max_wait=max_wait)


def save_checkpoint_row(
    session: Session, values: Mapping[str, Any], *, max_wait: timedelta | None
) -> UUID | None:
    """Save a checkpoint while its job is locked.

    Return the job's ID. Return ``None`` if the lease is gone, or if the checkpoint exists and has
    not been saved exactly ``values["saves"]`` times.
    """
    executor = session.executor
    _set_session_timeouts(executor, max_wait)
    with nullcontext() if executor.in_transaction else executor.transaction():
        # This finds one job, or none if the lease is gone.
        for job in _LOCK_JOB_OF_LEASE(executor, values):
            row = {**values, "job": job.id}
            if executor.execute(_UPDATE_CHECKPOINT, row) or executor.execute(
                _INSERT_CHECKPOINT, row
            ):
                return cast("UUID", job.id)
    return None
