"""Exceptions by which a job function ends its attempt, and reasons why it is asked to."""

from datetime import timedelta
from enum import StrEnum
from typing import Protocol

from backwave_django.core.durations import Duration, as_wait
from backwave_django.core.errors import BackwaveError, UsageError


class CancelReason(StrEnum):
    """Why a running job function is asked to stop."""

    OPERATOR = "operator"
    DRAIN = "drain"
    TIMEOUT = "timeout"
    LEASE_LOST = "lease_lost"
    HALT = "halt"


class _Limit(Protocol):
    @property
    def key(self) -> str:
        """The key or pattern of a ``backwave.Limit``."""


class AttemptSignal(BackwaveError):
    """The base class of ``RetryAfter``, ``Snooze`` and ``GiveUp``."""


class RetryAfter(AttemptSignal):
    """Raise this to fail the attempt, and try again after ``delay``.

    ``delay`` replaces the wait of the retry policy. It is a ``timedelta`` or a number of seconds.

    ``hold`` is a ``Limit`` of the job, or its key, such as ``"shop:*"``. Then no job with this
    job's key of that limit starts during ``delay``, on any pump, even after the last attempt.

    >>> @backwave.job("call")
    ... def call():
    ...     raise backwave.RetryAfter(60, "too many requests")
    >>> handle = call.enqueue()
    >>> harness.advance(seconds=150), handle.refresh().record.spent
    (3, 3)
    """

    #: Celery logs the retries of its tasks itself, and they are no cause for a warning.
    _is_logged = False
    hold: str | None = None

    def __init__(
        self, delay: Duration, reason: str = "", *, hold: str | _Limit | None = None
    ) -> None:
        self.hold = getattr(hold, "key", hold)  # type: ignore[arg-type]  # A text has no key.
        self.delay = as_wait(delay, option="delay")
        super().__init__(reason or f"retry after {self.delay}")


class Snooze(AttemptSignal):
    """Raise this to run the job again after ``delay``, without using an attempt.

    ``delay`` is a ``timedelta`` or a number of seconds. The job waits at least one second.

    >>> @backwave.job("poll")
    ... def poll():
    ...     raise backwave.Snooze(60)
    >>> handle = poll.enqueue()
    >>> harness.advance(seconds=150), handle.refresh().record.spent
    (3, 0)
    """

    def __init__(self, delay: Duration) -> None:
        self.delay = as_wait(delay, option="delay")
        super().__init__(f"snoozed for {self.delay}")


class GiveUp(AttemptSignal):
    """Raise this to dead-letter the job immediately, even if it has attempts left.

    >>> @backwave.job("charge")
    ... def charge():
    ...     raise backwave.GiveUp("the card has expired")
    >>> charge.enqueue().wait(5).cause
    <Cause.GAVE_UP: 'gave_up'>
    """

    def __init__(self, reason: str = "") -> None:
        super().__init__(reason or "gave up")
        self.reason = reason


class CannotReplay(GiveUp, UsageError):
    """Dead-letters a job that cannot safely resume from its saved steps.

    A retry would skip or repeat work, and might then succeed.
    """


class Cancelled(BaseException):
    """Raised in a job function that must stop. You can also raise it to cancel the job.

    If the pump is shutting down, the job is not cancelled. It keeps its place in the queue and runs
    again, without using an attempt. ``except Exception`` does not catch this exception.

    >>> @backwave.job("remind")
    ... def remind():
    ...     raise backwave.Cancelled("the invoice was paid")
    >>> remind.enqueue().wait(5).state
    <JobState.CANCELLED: 'cancelled'>
    """


class Suspended(BaseException):
    """Raised in a job that must wait, to snooze it. ``except Exception`` does not catch it."""

    def __init__(self, delay: timedelta, reason: str) -> None:
        self.delay = delay
        super().__init__(reason)


class Released(Cancelled):
    """Raised at a checkpoint to end the attempt. A later attempt continues from there."""


class SavedByNewerVersion(Released):
    """Raised if newer code saved a value, so that this process cannot read it."""
