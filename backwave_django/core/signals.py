"""Exceptions by which a job function ends its attempt, and reasons why it is asked to."""

import re
from datetime import UTC, datetime, timedelta
from email.utils import parsedate_to_datetime
from enum import StrEnum
from typing import Final, Protocol

from backwave_django.core.durations import (
    GROUPED_DIGITS_PATTERN,
    MAX_DURATION,
    Duration,
    as_delay_or_zero,
    as_duration,
)
from backwave_django.core.errors import BackwaveError, InvalidOption, JobFailed, UsageError
from backwave_django.core.lifecycle.outcomes import NextCall
from backwave_django.core.strings import strip_invisible

#: A duration, an instant, or the value of a ``Retry-After`` header, which may be missing.
type Delay = Duration | datetime | None

_DELAY_WITHOUT_HEADER: Final = timedelta(seconds=60)
#: HTTP clients join repeated headers with commas. A date has one of its own, after the weekday.
_HEADER_SEPARATOR_PATTERN: Final = r"(?i)(?<!mon|tue|wed|thu|fri|sat|sun|day),"


class CancelReason(StrEnum):
    """Why a running job function is asked to stop."""

    OPERATOR = "operator"
    DRAIN = "drain"
    TIMEOUT = "timeout"
    LEASE_LOST = "lease_lost"
    HALT = "halt"


class HasLimitKey(Protocol):
    """A ``backwave.Limit``, for the layers that cannot import it."""

    @property
    def key(self) -> str:
        """The key or pattern of a ``backwave.Limit``."""


class AttemptSignal(BackwaveError):
    """The base class of ``RetryAfter``, ``Snooze`` and ``GiveUp``."""


class DelaySignal(AttemptSignal):
    """The base class of ``RetryAfter`` and ``Snooze``.

    ``delay`` may be an instant, because only the pump knows the time that counts: the database's.
    """

    delay: timedelta | datetime
    max_delay: timedelta | None = None
    hold: str | None = None
    outage: bool = False
    #: The seconds and dates of the ``Retry-After`` header that ``delay`` came from, if it did.
    _header_values: tuple[float | datetime, ...] = ()

    def _set_delay_and_hold(
        self,
        delay: Delay,
        hold: str | HasLimitKey | None,
        max_delay: Duration | None,
        *,
        outage: bool,
    ) -> None:
        if type(outage) is not bool:
            raise InvalidOption("outage", outage, "must be True or False")
        if outage and hold is None:
            hint = "needs a limit to hold: give the job type a limit=, and pass it as hold="
            raise InvalidOption("outage", outage, hint)
        self.outage = outage
        self.hold = getattr(hold, "key", hold)  # type: ignore[arg-type]  # A string has no key.
        if max_delay is not None:
            self.max_delay = as_duration(max_delay, option="max_delay")
        self.delay = _parse_delay(delay, maximum=self.max_delay)
        if isinstance(delay, str):
            self._header_values = _parse_retry_after_header(strip_invisible(delay))

    def wait_from(self, now: datetime) -> timedelta:
        """Return how long the job asks to wait from ``now``."""
        # Read again, because a subclass may set it by itself.
        delay = _parse_delay(self.delay, maximum=self.max_delay)
        if isinstance(delay, timedelta):
            return delay
        maximum = MAX_DURATION if self.max_delay is None else self.max_delay
        # A repeated header may have seconds as well as a date, and then the longer wait applies.
        seconds = [value for value in self._header_values if isinstance(value, float)]
        minimum = timedelta(seconds=min(max(seconds, default=0), maximum.total_seconds()))
        return min(max(delay - now, minimum), maximum)


class RetryAfter(DelaySignal):
    """Raise this to fail the attempt, and try again after ``delay``.

    ``delay`` overrides the backoff of the retry policy. It is a ``timedelta``, a number of seconds,
    an aware ``datetime``, or the value of a ``Retry-After`` header: seconds or an HTTP date. A
    missing header (``None`` or ``""``) means 60 seconds, and a ``datetime`` in the past means no
    wait. Any other value raises ``InvalidOption``. Pass ``max_delay`` to cap a delay that another
    server chooses.

    If the header is ``"0"`` or a past date, the policy's backoff applies, without a hold. If it is
    repeated, as in ``"60, 120"``, the longest value applies.

    ``hold`` is a ``Limit`` of the job, or its key, such as ``"shop:*"``. No job that shares this
    job's key under that limit then starts on any pump until ``delay`` has passed, even if this was
    the last attempt.

    Running jobs continue during a hold, and a shorter hold never cuts a longer one short. If
    ``hold`` is not a limit of the job, the job is retried without a hold, and the attempt records
    an ``InvalidOption``.

    With ``hold``, pass ``outage=True`` if the vendor is down. For a minute after the hold, the
    key's jobs then run one at a time. Such holds count as one outage unless five minutes pass
    before the next failing attempt. A key still held after ten minutes raises the ``outage`` alert.

    >>> @backwave.job("call")
    ... def call():
    ...     raise backwave.RetryAfter(60, "too many requests")
    >>> handle = call.enqueue()
    >>> harness.advance(seconds=150), handle.refresh().record.spent
    (3, 3)
    """

    def __init__(
        self,
        delay: Delay,
        reason: str = "",
        *,
        hold: str | HasLimitKey | None = None,
        max_delay: Duration | None = None,
        outage: bool = False,
    ) -> None:
        self._set_delay_and_hold(delay, hold, max_delay, outage=outage)
        super().__init__(reason or f"retry after {self.delay}")


class RetryWithCall(RetryAfter):
    """The retry of a Celery task: the attempt fails with ``error``, and ``call`` runs next.

    This is not for the authors of jobs.
    """

    def __init__(self, delay: timedelta, error: BaseException, call: NextCall) -> None:
        super().__init__(delay)
        self.error = self.__cause__ = error
        self.call = call


class Snooze(DelaySignal):
    """Raise this to run the job again after ``delay``, without using an attempt.

    The arguments are those of ``RetryAfter``. The job waits at least one second. If ``hold`` is not
    a limit of the job, the attempt fails with ``InvalidOption``.

    >>> @backwave.job("poll")
    ... def poll():
    ...     raise backwave.Snooze(60)
    >>> handle = poll.enqueue()
    >>> harness.advance(seconds=150), handle.refresh().record.spent
    (3, 0)
    """

    def __init__(
        self,
        delay: Delay,
        *,
        hold: str | HasLimitKey | None = None,
        max_delay: Duration | None = None,
        outage: bool = False,
    ) -> None:
        self._set_delay_and_hold(delay, hold, max_delay, outage=outage)
        preposition = "until" if isinstance(self.delay, datetime) else "for"
        super().__init__(f"snoozed {preposition} {self.delay}")


def asks_for_backoff(signal: DelaySignal, *, now: datetime) -> bool:
    """Return whether ``signal`` is a ``RetryAfter`` whose header asks for no wait.

    A server that keeps answering so would otherwise use up all attempts at once.
    """
    values = signal._header_values if isinstance(signal, RetryAfter) else ()  # noqa: SLF001 - not for the authors of jobs
    return bool(values) and all(
        value <= now if isinstance(value, datetime) else value == 0 for value in values
    )


def _parse_delay(value: object, *, maximum: timedelta | None) -> timedelta | datetime:
    """Return a ``Delay`` as an aware instant, or as a duration of at most ``maximum``."""
    if isinstance(value, str):
        text = strip_invisible(value)
        values = _parse_retry_after_header(text)
        dates = [each for each in values if isinstance(each, datetime)]
        # Use the header's latest date, or else its longest delay. Text that is no header is parsed
        # as a duration below, and empty text counts as a missing header.
        value = max(dates or values, default=text or None)
    if isinstance(value, datetime):
        if value.utcoffset() is None:
            hint = "must have a time zone: use timezone.make_aware(value)"
            raise InvalidOption("delay", value.isoformat(), hint)
        return value
    if maximum is not None and isinstance(value, int | float) and value > maximum.total_seconds():
        return maximum
    delay = _DELAY_WITHOUT_HEADER if value is None else as_delay_or_zero(value, option="delay")
    return delay if maximum is None else min(delay, maximum)


def _parse_retry_after_header(text: str) -> tuple[float | datetime, ...]:
    """Return the seconds and dates in a ``Retry-After`` header, or none if ``text`` is not one."""
    items = {item.strip() for item in re.split(_HEADER_SEPARATOR_PATTERN, text)}
    if len(items) > 1 and re.fullmatch(GROUPED_DIGITS_PATTERN, text):
        return ()  # "3,600" is one duration.
    values = tuple(value for item in items if (value := _parse_header_value(item)) is not None)
    return values if len(values) == len(items) else ()


def _parse_header_value(text: str) -> float | datetime | None:
    if re.fullmatch(r"[0-9]+|0\.0+", text):  # Some servers format their seconds as a float.
        return float(text)
    try:
        instant = parsedate_to_datetime(text)
    except ValueError, OverflowError:
        return None
    return instant if instant.tzinfo else instant.replace(tzinfo=UTC)  # HTTP dates are in GMT.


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


class PartFailed(GiveUp, JobFailed):
    """Dead-letters a job whose gathered part has failed, because a retry would not run the part."""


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
    """Raised in a job that must wait, to snooze it.

    ``except Exception`` does not catch this exception.
    """

    def __init__(self, delay: timedelta, reason: str) -> None:
        self.delay = delay
        super().__init__(reason)


class Released(Cancelled):
    """Raised at a checkpoint to end the attempt. A later attempt continues from there."""


class SavedByNewerVersion(Released):
    """Raised if newer code saved a value, so that this process cannot read it."""


class SavedValueDoesNotFit(Released):
    """Raised if a saved value does not fit its class. Other code may be able to read it."""
