"""Records when each kind of failure was first and last seen, before its jobs are updated.

A *failure group* has the failures of one job type that have the same fingerprint. An operator can
*acknowledge* a group. ``back_at`` is when it last came back after it had seemed to be over.
"""

from collections.abc import Mapping, Sequence
from datetime import datetime
from typing import Any, Final, NamedTuple
from uuid import UUID

from backwave_django.core.lifecycle.failure_groups import (
    KnownFailure,
    failure_fingerprint,
    is_possible_regression,
    should_record_failure,
)
from backwave_django.core.lifecycle.outcomes import Failure, Outcome
from backwave_django.core.strings import make_storable
from backwave_django.store.sql.session import Session
from backwave_django.store.sql.statements import IdRow, Statement


class _FailingJobRow(NamedTuple):
    """A failing job, joined with one stored kind of failure of its job type, if any."""

    id: UUID
    wire_name: str
    spent: int
    fingerprint: str | None
    last_at: datetime | None
    acknowledged_at: datetime | None


# The limit keeps PostgreSQL 14 from reading all jobs in the order of their types, for the join.
_SELECT_KNOWN_FAILURES: Final = Statement(
    """
SELECT j.id, j.wire_name, j.spent, f.fingerprint, f.last_at, f.acknowledged_at
FROM (SELECT id, wire_name, spent FROM {job} WHERE id {any:jobs} LIMIT 2147483647) j
LEFT JOIN {failure} f ON f.wire_name = j.wire_name AND f.fingerprint {any:fingerprints}
""",
    _FailingJobRow,
)
# Reads only the newest jobs, because the question is whether the type works again. >= and <= stand
# for "=", with which the planner might scan the primary key through the jobs of all types.
_SELECT_RECENT_SUCCESS: Final = Statement(
    """
SELECT n.id FROM (
  SELECT j.id, j.state, j.terminal_at FROM {job} j{index:backwave_job_type}
  WHERE j.wire_name >= %(wire_name)s AND j.wire_name <= %(wire_name)s
  ORDER BY j.wire_name DESC, j.id DESC LIMIT 100) n
WHERE n.state = 'succeeded' AND n.terminal_at > %(last_at)s LIMIT 1
""",
    IdRow,
)
_UPSERT_FAILURE_GROUP: Final = Statement(
    """
INSERT INTO {failure} (wire_name, fingerprint, error_class, first_at, last_at,
  acknowledged_by, note)
VALUES (%(wire_name)s, %(fingerprint)s, %(error_class)s, %(now)s, %(now)s, '', '')
{or_update:wire_name, fingerprint} last_at = %(now)s,
  back_at = CASE WHEN %(is_back)s THEN %(now)s ELSE {failure}.back_at END
"""
)


def record_failure_groups(session: Session, outcomes: Sequence[Outcome], *, now: datetime) -> None:
    """Record when each kind of failure in ``outcomes`` was seen.

    Successes cost no query.
    """
    failed = {
        outcome.job_id: (make_storable(fingerprint), outcome.failure)
        for outcome in outcomes
        if (fingerprint := failure_fingerprint(outcome)) is not None
    }
    record_failures_of_jobs(session, failed, now=now)


def record_failures_of_jobs(
    session: Session, failed: Mapping[UUID, tuple[str, Failure | None]], *, now: datetime
) -> None:
    """Record when each kind of failure was seen, from each job's fingerprint and error."""
    if not failed:
        return
    fingerprints = sorted({fingerprint for fingerprint, _failure in failed.values()})
    rows = session.executor.fetch(
        _SELECT_KNOWN_FAILURES, {"jobs": list(failed), "fingerprints": fingerprints}
    )
    known = {
        (row.wire_name, row.fingerprint): KnownFailure(row.last_at, row.acknowledged_at is not None)
        for row in rows
        if row.last_at is not None
    }
    upserts: dict[tuple[str, str], dict[str, Any]] = {}
    for row in rows:
        fingerprint, failure = failed[row.id]
        key = (row.wire_name, fingerprint)
        if key in upserts or not should_record_failure(known.get(key), now=now):
            continue
        upserts[key] = {
            "wire_name": row.wire_name,
            "fingerprint": fingerprint,
            "error_class": make_storable(failure.error_class) if failure else "",
            "is_back": _is_regression(session, row, known.get(key), now=now),
            "now": now,
        }
    if upserts:
        with session.executor.transaction():
            session.executor.execute_many(
                _UPSERT_FAILURE_GROUP, [upserts[key] for key in sorted(upserts)]
            )


def _is_regression(
    session: Session, job: _FailingJobRow, known: KnownFailure | None, *, now: datetime
) -> bool:
    """Return whether a failure recurs after it was acknowledged, or after jobs succeeded."""
    if known is None or not is_possible_regression(known, spent=job.spent, now=now):
        return False
    parameters = {"wire_name": job.wire_name, "last_at": known.last_at}
    return known.is_acknowledged or bool(session.executor.fetch(_SELECT_RECENT_SUCCESS, parameters))
