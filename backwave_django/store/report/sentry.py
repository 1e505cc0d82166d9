"""Tells Sentry about the jobs that the store itself dead-letters or quarantines.

Pumps report the failures of attempts. But no attempt sees a job end because its pump has died, its
deadline has passed, no pump can run it, or the database refuses its output.
"""

from collections.abc import Iterable
from functools import partial
from typing import Final

from backwave_django import telemetry
from backwave_django.core.lifecycle.observers import EndedJob
from backwave_django.core.lifecycle.states import Cause, JobState
from backwave_django.store.sql.session import Session

#: The error class of a job whose output the database has refused.
REFUSED_OUTPUT_ERROR_CLASS: Final = "backwave_django.RefusedByDatabase"
_REPORTED_STATES: Final = frozenset({JobState.DEAD_LETTERED, JobState.QUARANTINED})
_REPORTED_CAUSES: Final = frozenset(
    {Cause.LAPSED, Cause.INTERRUPTED, Cause.EXPIRED, Cause.UNROUTABLE}
)


def states_reported_to_sentry() -> frozenset[JobState]:
    """Return the states whose jobs ``report_to_sentry`` needs to see: none without Sentry."""
    return _REPORTED_STATES if telemetry.reports_to_sentry() else frozenset()


def report_to_sentry(session: Session, ended_jobs: Iterable[EndedJob]) -> None:
    """Report the ended jobs that no attempt reports, once the transaction has committed."""
    states = states_reported_to_sentry()
    for ended in ended_jobs:
        if ended.state in states and (
            ended.cause in _REPORTED_CAUSES or ended.error_class == REFUSED_OUTPUT_ERROR_CLASS
        ):
            from backwave_django.sentry.events import report_failure_outside_attempt  # noqa: PLC0415

            session.executor.on_commit(partial(report_failure_outside_attempt, ended))
