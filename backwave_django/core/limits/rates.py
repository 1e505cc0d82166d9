"""Rates: at most so many starts in a period, as a bucket of tokens that fills evenly.

A bucket of ``10/second`` holds ten tokens at most and gets one each tenth of a second; a start
takes one. So ten jobs can start together, and then one in each tenth of a second.

Its state is only the instant at which it is full again, which has no rounding drift. ``buckets``
has the stored form, and enforces strict rates.

A rate is always two integers and a unit, because pumps of every release can read that. A fraction
is converted to the same average with the smallest possible burst: ``0.5/s`` is ``1/2 seconds``.
"""

import re
from datetime import datetime, timedelta
from fractions import Fraction
from math import ceil
from typing import Final, TypeGuard

from msgspec import Struct
from msgspec.structs import replace

from backwave_django.core.bounds import (
    INVALID_LIMIT_RECHECK_INTERVAL,
    MAX_RATE,
    MAX_RATE_CLOCK_SKEW,
    MAX_RATE_PERIOD,
)
from backwave_django.core.durations import GROUPED_DIGITS_PATTERN, ZERO, parse_time_unit
from backwave_django.core.errors import InvalidOption
from backwave_django.core.strings import strip_invisible

_UNIT_LENGTHS: Final = {
    "second": timedelta(seconds=1),
    "minute": timedelta(minutes=1),
    "hour": timedelta(hours=1),
    "day": timedelta(days=1),
}
_UNIT_NAME_BY_LENGTH: Final = {length: name for name, length in _UNIT_LENGTHS.items()}
_NUMBER_PATTERN: Final = rf"{GROUPED_DIGITS_PATTERN}(?:\.\d{{1,18}})?|\.\d{{1,18}}"
# Only known nouns may follow the number, so that "10k/day" is not read as 10 per day.
_RATE_PATTERN: Final = rf"""(?aix)
    (?P<number>{_NUMBER_PATTERN}) \s*
    (?:
        (?:(?:r|(?:req|request|call|job|task|start|message|time|token)s?) \s*)?
        (?:/|(?:per|an?|each|every|in)\b) \s* (?:(?P<count>{_NUMBER_PATTERN}) \s*)? (?P<unit>[a-z]+)
        | [rq]p(?P<letter>[smhd])
    )
    (?P<strict>,? \s+ strict)?
"""
#: In many languages, "10.000" means ten thousand.
_AMBIGUOUS_NUMBER_PATTERN: Final = r"[1-9]\d{0,2}\.\d{3}"
#: A margin dates a start ahead, by no more than clocks may differ.
MAX_MARGIN: Final = MAX_RATE_CLOCK_SKEW
#: A job keeps its slot while it waits in ``ctx.throttle``, so that needs a short period.
MAX_THROTTLE_PERIOD: Final = timedelta(minutes=2)
#: A fraction is scaled to integers, which may raise the burst by at most this factor.
_MAX_BURST_FACTOR: Final = 10
#: No default would do: an average exceeds a vendor's limit, and a strict rate overspends a budget.
STRICT_CHOICE_HINT: Final = (
    "With True, the rate is never exceeded in any period, which suits a vendor's limit. With "
    "False, it holds on average, and twice as many jobs can start after a quiet period. A budget "
    "for ctx.spend needs False"
)
_RATE_FORMAT_HINT: Final = (
    'use a count and a period: "10/second", "100/minute", "500/hour" or "1/30 seconds"'
)
_MICROSECOND: Final = timedelta(microseconds=1)


# msgspec accepts a union of this class and ``UnreadableRate`` only if both have a tag. The events
# of a job's process have such a union among their types.
class Rate(Struct, frozen=True, tag=True):
    """A rate limit: ``number`` jobs may start per ``count`` units of time, even together.

    ``unit`` is ``second``, ``minute``, ``hour`` or ``day``. Raises ``InvalidOption`` outside of 1
    to 1,000,000 starts in up to 366 days.

    A ``strict`` rate allows at most ``number`` starts in any period. Its string form ends with the
    word ``strict``, so a pump that cannot enforce it cannot read it either, and starts nothing
    under it. Each start counts for ``margin`` longer than the period. Only code declares a margin,
    so it is not part of the string.
    """

    number: int
    count: int
    unit: str
    strict: bool = False
    margin: timedelta = ZERO

    def __post_init__(self) -> None:
        if not 1 <= self.number <= MAX_RATE:
            advice = " or tokens, and shorten the period to match" if self.number > MAX_RATE else ""
            raise InvalidOption("rate", str(self), f"use 1 to {MAX_RATE:,} starts{advice}")
        if not 1 <= self.count <= MAX_RATE_PERIOD / _UNIT_LENGTHS[self.unit]:
            days = MAX_RATE_PERIOD.days
            raise InvalidOption("rate", str(self), f"use a period of 1 second to {days} days")

    @classmethod
    def parse(cls, text: object, *, strict: bool = False) -> Rate:
        """Parse ``text``. Raises ``InvalidOption`` with the valid format.

        The rate is strict if ``strict`` is true, or if the text says so.
        """
        match = (
            re.fullmatch(_RATE_PATTERN, strip_invisible(text)) if isinstance(text, str) else None
        )
        unit = None if match is None else parse_time_unit(match["unit"] or match["letter"].lower())
        if match is None or unit is None:
            raise InvalidOption("rate", text, _RATE_FORMAT_HINT)
        if re.fullmatch(_AMBIGUOUS_NUMBER_PATTERN, match["number"]):
            hint = "the point is ambiguous: write 10000 or 10,000, or use fewer decimal places"
            raise InvalidOption("rate", text, hint)
        number, count = (
            Fraction(digits.replace(",", "")) for digits in (match["number"], match["count"] or "1")
        )
        try:
            rate = _build_integer_rate(number, count, unit)
        except InvalidOption as error:
            raise InvalidOption("rate", text, error.hint) from None
        if not (strict or match["strict"]):
            return rate
        # Only a rate below 1 may be converted, as 0.5/s is to 1/2 seconds. Other conversions keep
        # the average, but allow more starts in the period that was written.
        if rate.number != max(number, 1):
            hint = f'a strict rate counts whole starts in whole seconds: round it, or use "{rate}"'
            raise InvalidOption("rate", text, hint)
        return replace(rate, strict=True)

    def __str__(self) -> str:
        """Return the string that ``parse`` reads, in one spelling."""
        period = self.unit if self.count == 1 else f"{self.count} {self.unit}s"
        return f"{self.number}/{period}{' strict' if self.strict else ''}"

    @property
    def period(self) -> timedelta:
        """The time in which ``number`` jobs may start."""
        return self.count * _UNIT_LENGTHS[self.unit]

    @property
    def interval(self) -> timedelta:
        """The time in which this rate limit allows one more start.

        This is rounded up to a whole microsecond. So a batch of starts costs the same as single
        starts, and rounding never allows an extra one.
        """
        # ``-(-a // b)`` divides and rounds up.
        return -(-self.period // (self.number * _MICROSECOND)) * _MICROSECOND

    def available_tokens(self, full_at: datetime | None, *, now: datetime) -> int:
        """Return how many jobs may start ``now``, if the bucket is full at ``full_at``."""
        # Subtract the tokens that are missing, rounded up: a partly refilled token cannot be used.
        return max(0, self.number - -(-self._time_until_full(full_at, now) // self.interval))

    def next_token_at(self, full_at: datetime | None, *, now: datetime) -> datetime:
        """Return the earliest next start, if the rate's allowance is full at ``full_at``."""
        # The bucket has one token once only the other ``number - 1`` are missing.
        wait = self._time_until_full(full_at, now) - (self.number - 1) * self.interval
        return now + max(wait, ZERO)

    def full_at_after_starts(
        self, full_at: datetime | None, count: int, *, now: datetime
    ) -> datetime:
        """Return when the rate's allowance is full again if ``count`` jobs start ``now``."""
        return now + self._time_until_full(full_at, now) + count * self.interval

    def _time_until_full(self, full_at: datetime | None, now: datetime) -> timedelta:
        """Return how long it takes until the rate's allowance of starts is full again.

        The result is at most the time for a complete refill, plus ``MAX_RATE_CLOCK_SKEW``.
        Otherwise jobs would wait too long after a clock was set back, or after the rate was raised.
        """
        if full_at is None or full_at <= now:
            return ZERO
        return min(full_at - now, self.number * self.interval + MAX_RATE_CLOCK_SKEW)


def _build_integer_rate(number: Fraction, count: Fraction, unit: timedelta) -> Rate:
    """Return the rate of ``number`` starts per ``count`` units, with integers for both."""
    if number.denominator == count.denominator == 1 and unit in _UNIT_NAME_BY_LENGTH:
        return Rate(int(number), int(count), _UNIT_NAME_BY_LENGTH[unit])
    starts = number
    seconds = count * Fraction(unit // _MICROSECOND, _UNIT_LENGTHS["second"] // _MICROSECOND)
    # Reduce starts per second to lowest terms: 0.5 per 1 s becomes 1 per 2 s.
    if seconds and (starts.denominator > 1 or seconds.denominator > 1):
        starts, seconds = map(Fraction, (starts / seconds).as_integer_ratio())
    if starts > _MAX_BURST_FACTOR * ceil(number):
        hint = (
            'use an integer and a period of whole seconds, such as "1/3 seconds" or "1000/minute"'
        )
        raise InvalidOption("rate", number, hint)
    lengths = {name: int(length.total_seconds()) for name, length in _UNIT_LENGTHS.items()}
    # Use the largest unit that divides the period.
    name = next(name for name in reversed(lengths) if seconds % lengths[name] == 0)
    return Rate(int(starts), seconds // lengths[name], name)


class UnreadableRate(Struct, frozen=True, tag=True):
    """A stored rate that this code cannot read. Nothing starts under it."""

    text: str
    problem: str

    def available_tokens(self, _full_at: datetime | None, *, now: datetime) -> int:  # noqa: ARG002 - Other rates need it.
        """Return 0, because no job may start under an unreadable rate."""
        return 0

    def next_token_at(self, _full_at: datetime | None, *, now: datetime) -> datetime:
        """Return when to read the stored string again: somebody may have corrected it."""
        return now + INVALID_LIMIT_RECHECK_INTERVAL

    def __str__(self) -> str:
        return self.text


def is_strict(rate: Rate | UnreadableRate | None) -> TypeGuard[Rate]:
    """Return whether ``rate`` is a valid rate, and strict."""
    return isinstance(rate, Rate) and rate.strict


def parse_stored_rate(text: str | None) -> Rate | UnreadableRate | None:
    """Parse a rate from the database. An invalid string gives an ``UnreadableRate``."""
    if text is None:
        return None
    try:
        return Rate.parse(text)
    except InvalidOption as error:
        return UnreadableRate(text, error.hint)
