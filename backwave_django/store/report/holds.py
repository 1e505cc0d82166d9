"""Holds: a failed attempt stops all jobs of some limit keys for a time."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from backwave_django.core.lifecycle.outcomes import Outcome, Verdict
from backwave_django.store.sql.rows import Applied
from backwave_django.store.sql.session import Session
from backwave_django.store.sql.statements import Statement

_HOLD: Final = Statement(
    """
INSERT INTO {hold} ({name:key}, job_id, until) VALUES (%(key)s, %(job)s, %(until)s)
{or_update:key}
  job_id = CASE WHEN {new:until} > {hold}.until THEN {new:job_id} ELSE {hold}.job_id END,
  until = CASE WHEN {new:until} > {hold}.until THEN {new:until} ELSE {hold}.until END
"""
)


def write_holds(session: Session, outcomes: Sequence[Outcome], answers: Sequence[Applied]) -> None:
    """Store the holds of applied outcomes, in the order of their keys, which avoids deadlocks."""
    holds = sorted(
        (key, outcome.finished_at + delay, outcome.job_id)
        for outcome, answer in zip(outcomes, answers, strict=True)
        if answer.reported.verdict is Verdict.APPLIED
        for key, delay in outcome.holds
    )
    for key, until, job_id in holds:
        session.executor.execute(_HOLD, {"key": key, "until": until, "job": job_id})
