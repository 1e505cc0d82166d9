"""The rows that record how a job or an attempt ended, shared by all code that ends one."""

from datetime import datetime
from typing import Final
from uuid import UUID

from backwave_django.core.lifecycle.outcomes import Failure, OutcomeKind
from backwave_django.core.lifecycle.states import Cause, JobState
from backwave_django.store.sql.statements import Statement

INSERT_OUTCOME: Final = Statement(
    """
INSERT INTO {outcome} (job_id, run, attempt, kind, state, cause, pump_id, started_at, finished_at,
  error_class, message, traceback, fingerprint, log, next_due_at, leader, followers)
VALUES (%(job)s, %(run)s, %(attempt)s, %(kind)s, %(state)s, %(cause)s, %(pump)s, %(started)s,
  %(finished)s, %(error_class)s, %(message)s, %(traceback)s, %(fingerprint)s, %(log)s,
  %(next_due)s, %(leader)s, %(followers)s)
"""
)


def build_outcome_row(
    *,
    job: UUID,
    spent: int,
    kind: OutcomeKind,
    state: JobState,
    cause: Cause | None,
    finished: datetime,
    run: int | None = None,
    pump: UUID | None = None,
    started: datetime | None = None,
    failure: Failure | None = None,
    log: str | None = None,
    next_due: datetime | None = None,
    leader: UUID | None = None,
    followers: str | None = None,
) -> dict[str, object]:
    """Return the SQL parameters that insert one outcome row."""
    return {
        "job": job,
        "attempt": spent + 1,
        "kind": kind.value,
        "state": state.value,
        "cause": cause and cause.value,
        "finished": finished,
        "run": run,
        "pump": pump,
        "started": started,
        **build_failure_columns(failure),
        "log": log,
        "next_due": next_due,
        "leader": leader,
        "followers": followers,
    }


def build_failure_columns(failure: Failure | None) -> dict[str, object]:
    """Return the columns of an outcome that describe its failure."""
    return {
        "error_class": failure and failure.error_class,
        "message": failure and failure.message,
        "traceback": failure and failure.traceback,
        "fingerprint": failure and failure.fingerprint,
    }
