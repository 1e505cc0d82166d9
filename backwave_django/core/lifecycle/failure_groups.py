"""Rules for when a kind of failure counts as new, as known, and as recurring."""

from datetime import datetime, timedelta
from typing import Final, NamedTuple

from backwave_django.core.lifecycle.outcomes import FAILURE_KINDS, Outcome

#: A kind of failure that is not seen for this long may have been fixed.
FAILURE_QUIET_PERIOD: Final = timedelta(hours=1)
#: A repeated failure is stored only this often, so that pumps do not wait for each other's locks.
FAILURE_RECORD_INTERVAL: Final = timedelta(minutes=1)


class KnownFailure(NamedTuple):
    """When a kind of failure was last seen, and whether an operator has acknowledged it."""

    last_at: datetime
    is_acknowledged: bool


def failure_fingerprint(outcome: Outcome) -> str | None:
    """Return the fingerprint of a failure, or ``None`` if the outcome is not a failure.

    If the failure has none, as after a timeout, the fingerprint is the outcome's kind.
    """
    if outcome.kind not in FAILURE_KINDS and not (outcome.is_interruption and outcome.failure):
        return None
    return (outcome.failure and outcome.failure.fingerprint) or outcome.kind.value


def should_record_failure(known: KnownFailure | None, *, now: datetime) -> bool:
    """Return whether to store a failure: its kind is new, or was last stored a while ago."""
    return known is None or now - known.last_at >= FAILURE_RECORD_INTERVAL


def is_possible_regression(known: KnownFailure | None, *, spent: int, now: datetime) -> bool:
    """Return whether a failure may be the return of a problem that had been fixed.

    A retry that fails after a long wait is the old problem, so only first attempts count.
    """
    return known is not None and not spent and now - known.last_at >= FAILURE_QUIET_PERIOD
