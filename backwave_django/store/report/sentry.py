"""Tells Sentry about the jobs that the store itself dead-letters or quarantines.

Pumps report the failures of attempts. But no attempt sees a job end because its pump has died, its
deadline has passed, no pump can run it, or the database refuses its output.
"""

from collections.abc import Iterable
from functools import partial
from typing import Final

from backwave_django import telemetry
from backwave_django.core.lifecycle.observers import Ended
from backwave_django.core.lifecycle.states import Cause, JobState
from backwave_django.store.sql.session import Session

#: The error class of a job whose output the database has refused.
REFUSED: Final = "backwave_django.RefusedByDatabase"
_STATES: Final = frozenset({JobState.DEAD_LETTERED, JobState.QUARANTINED})
_CAUSES: Final = frozenset({Cause.LAPSED, Cause.INTERRUPTED, Cause.EXPIRED, Cause.UNROUTABLE})


def reported_states() -> frozenset[JobState]:
    """Return the states whose jobs ``report_to_sentry`` needs to see: none without Sentry."""
    return _STATES if telemetry.reports_to_sentry() else frozenset()


def report_to_sentry(session: Session, ends: Iterable[Ended]) -> None:
    """Report those of ``ends`` that no attempt reports, once the transaction has committed."""
    states = reported_states()
    for end in ends:
        if end.state in states and (end.cause in _CAUSES or end.error_class == REFUSED):
            from backwave_django.sentry.events import report_end  # noqa: PLC0415

            session.executor.on_commit(partial(report_end, end))
