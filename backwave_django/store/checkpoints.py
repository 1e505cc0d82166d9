"""Reads and saves checkpoints: the positions, step results and waits that a job stores.

A checkpoint commits together with the job's own writes. It is *refused* if the job's lease is gone,
or if the stored row has been saved more or less often than the caller knows (``saves``).
"""

import re
from collections.abc import Collection, Mapping, Sequence
from datetime import datetime, timedelta
from typing import Any, Final, NamedTuple
from uuid import UUID

from backwave_django.core.lifecycle.checkpoints import (
    ALL_WAITS_CHECKPOINT,
    WAITING_CHECKPOINT,
    Checkpoint,
    FailureCounts,
    StoredCheckpoint,
    Wait,
    decode_waits,
    handle_key,
)
from backwave_django.store.sql.session import Session
from backwave_django.store.sql.statements import Statement, fill_sql

# Finds the job IDs of the handles in a checkpoint's encoded value.
_JOB_HANDLE_PATTERN: Final = re.compile(r'"created":\w+\},"\$uuid":"(\w{8}(?:-\w{4}){3}-\w{12})"')
_SELECT_CHECKPOINTS_SQL: Final = """
SELECT c.id, c.name, {value} AS value, length(c.value) AS size, c.version, c.saves, c.run, \
c.saved_at
FROM {checkpoint} c WHERE c.job_id = %(job)s
"""
# Python sorts them, because an order by ID would tempt the planner to walk over the whole table.
SELECT_CHECKPOINTS_WITHOUT_VALUES: Final = Statement(
    fill_sql(_SELECT_CHECKPOINTS_SQL, value="''"), StoredCheckpoint
)
SELECT_NAMED_CHECKPOINTS: Final = Statement(
    fill_sql(_SELECT_CHECKPOINTS_SQL, value="c.value") + "AND c.name {any:names}", StoredCheckpoint
)


class _SavedJobIdRow(NamedTuple):
    job_id: UUID


_INSERT_CHECKPOINT_SQL: Final = """
INSERT INTO {checkpoint} (job_id, name, value, version, run, saves, saved_at)
"""
INSERT_CHECKPOINT: Final = Statement(
    _INSERT_CHECKPOINT_SQL
    + "VALUES (%(job)s, %(name)s, %(value)s, %(version)s, %(run)s, 1, %(now)s)"
)
_ON_CONFLICT_UPDATE_SQL: Final = """
ON CONFLICT (job_id, name) DO UPDATE SET value = excluded.value, version = excluded.version,
  run = excluded.run, saves = {checkpoint}.saves + 1, saved_at = excluded.saved_at
WHERE {checkpoint}.saves = %(saves)s
RETURNING job_id
"""
# The lease is locked from here until the commit. If the process froze now, no pump could take the
# job over, so the server ends a session that stays idle. FOR KEY SHARE does not block heartbeats,
# because they change no key.
# The subquery ``s`` sets that idle timeout and the lock timeout to ``patience``. The conditions on
# ``s.waits`` and ``s.idles`` are always true. Together with OFFSET 0, they make the server run
# ``s`` before it waits for the lease.
UPSERT_CHECKPOINT: Final = Statement(
    _INSERT_CHECKPOINT_SQL  # noqa: S608 - constants
    + """
SELECT l.job_id, %(name)s, %(value)s, %(version)s, l.run, 1, %(now)s
FROM (
  SELECT set_config('lock_timeout',
    COALESCE(%(patience)s, current_setting('lock_timeout')), true) AS waits,
  set_config('idle_in_transaction_session_timeout',
    COALESCE(%(patience)s, current_setting('idle_in_transaction_session_timeout')), true) AS idles
  OFFSET 0) s
CROSS JOIN LATERAL (  -- s comes first, because the lease is asked for by what it has set
  SELECT h.job_id, h.run FROM {lease} h
  WHERE h.id = %(lease)s AND s.waits <> '' AND s.idles <> '' FOR KEY SHARE) l
"""
    + _ON_CONFLICT_UPDATE_SQL,
    _SavedJobIdRow,
    without_lateral=_INSERT_CHECKPOINT_SQL
    + """
SELECT l.job_id, %(name)s, %(value)s, %(version)s, l.run, 1, %(now)s
FROM {lease} l WHERE l.id = %(lease)s
"""
    + _ON_CONFLICT_UPDATE_SQL,
)
_UPDATE_FAILURE_COUNTS: Final = Statement(
    """
UPDATE {job} SET spent = %(spent)s, lost = %(lost)s, crashed = %(crashed)s,
  interrupted = %(interrupted)s, blamed = %(blamed)s, deadline = NULL
WHERE id = %(job)s
"""
)


class _CheckpointValueRow(NamedTuple):
    job_id: UUID
    name: str
    value: str


SELECT_WAIT_CHECKPOINTS: Final = Statement(
    """
SELECT c.job_id, c.name, c.value FROM {checkpoint} c
WHERE c.job_id {any:jobs} AND c.name {any:names}
  AND c.run = (SELECT j.run FROM {job} j WHERE j.id = c.job_id)
""",
    _CheckpointValueRow,
)


def read_waits(session: Session, job_ids: Collection[UUID]) -> dict[UUID, tuple[Wait, ...]]:
    """Return, by job ID, the waits that each job's last run has saved.

    Omit jobs without any.
    """
    values: dict[UUID, dict[str, str]] = {}
    for row in session.executor.fetch(
        SELECT_WAIT_CHECKPOINTS,
        {"jobs": list(job_ids), "names": [WAITING_CHECKPOINT, ALL_WAITS_CHECKPOINT]},
    ):
        values.setdefault(row.job_id, {})[row.name] = row.value
    return {job_id: decode_waits(by_name) for job_id, by_name in values.items()}


def read_checkpoints(
    session: Session, *, job_id: UUID, names: Sequence[str] | None = None
) -> list[StoredCheckpoint]:
    """Return a job's checkpoints with these ``names``.

    Without ``names``, return all of its checkpoints, but without their values.
    """
    if names is None:
        return sorted(session.executor.fetch(SELECT_CHECKPOINTS_WITHOUT_VALUES, {"job": job_id}))
    return sorted(
        session.executor.fetch(SELECT_NAMED_CHECKPOINTS, {"job": job_id, "names": list(names)})
    )


def save_checkpoint(
    session: Session,
    checkpoint: Checkpoint,
    *,
    lease_id: UUID,
    failure_counts: FailureCounts | None,
    max_wait: timedelta | None,
    now: datetime,
) -> bool:
    """Save a checkpoint in the open transaction, and any new ``failure_counts`` in its job.

    Return false if the checkpoint was refused. The caller must then roll the transaction back.
    """
    values = checkpoint._asdict() | {"lease": lease_id, "now": now}
    job_id = session.database.save_checkpoint_row(session, values, max_wait=max_wait)
    if job_id is None:
        return False
    if failure_counts is not None:
        session.executor.execute(
            _UPDATE_FAILURE_COUNTS, {"job": job_id, **failure_counts._asdict()}
        )
    # The value may contain handles of other jobs. Each handle gets a checkpoint row of its own,
    # which keeps the purge from deleting the job that it refers to.
    for referenced_id in sorted({*_JOB_HANDLE_PATTERN.findall(checkpoint.value)}):
        row = {"name": handle_key(referenced_id), "value": UUID(referenced_id).hex, "saves": 0}
        session.database.save_checkpoint_row(session, values | row, max_wait=max_wait)
    return True


def upsert_checkpoint_row(
    session: Session, values: Mapping[str, Any], *, max_wait: timedelta | None
) -> UUID | None:
    """Save a checkpoint in one statement.

    Return its job's ID, or ``None`` if it was refused.
    """
    milliseconds = None if max_wait is None else f"{int(max_wait.total_seconds() * 1000)}ms"
    saved = session.executor.fetch(UPSERT_CHECKPOINT, {**values, "patience": milliseconds})
    return saved[0].job_id if saved else None
