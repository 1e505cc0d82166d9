"""Durations as people write them: a timedelta, a number of seconds, or a string like ``5 min``.

Settings, options, commands and forms all read them here, so the same values work everywhere.
"""

import re
from datetime import timedelta
from math import inf
from typing import Final

from backwave_django.core.errors import InvalidOption
from backwave_django.core.strings import strip_invisible

#: The types that callers may pass; an ``int`` counts as a ``float`` for type checkers.
type Duration = timedelta | float | str

ZERO: Final = timedelta(0)
#: The minimum for a duration that must not be zero.
MIN_POSITIVE_DURATION: Final = timedelta.resolution
#: Ten years. Longer ones are milliseconds by mistake, or would leave the calendar.
MAX_DURATION: Final = timedelta(days=3660)
#: A ``timedelta`` names its unit, so a delay may be longer that way: 1,000 years.
_MAX_TIMEDELTA: Final = MAX_DURATION * 100

_DISPLAY_UNITS: Final = (
    (timedelta(days=1), "day", "days"),
    (timedelta(hours=1), "h", "h"),
    (timedelta(minutes=1), "min", "min"),
)
#: Digits, perhaps in groups as we print them: 10,000.
GROUPED_DIGITS_PATTERN: Final = r"(?:[1-9]\d{0,2}(?:,\d{3}){1,5}|\d{1,18})"
_NUMBER_AND_UNIT_PATTERN: Final = re.compile(
    rf"({GROUPED_DIGITS_PATTERN}(?:\.\d+)?|\.\d+)\s*([a-zA-Z]*)\s*"
)
_UNIT_LENGTH_BY_NAME: Final = {
    word: length
    for length, words in (
        (timedelta(milliseconds=1), "ms msec millisecond milliseconds"),
        (timedelta(seconds=1), "s sec secs second seconds"),
        (timedelta(minutes=1), "m min mins minute minutes"),
        (timedelta(hours=1), "h hr hrs hour hours"),
        (timedelta(days=1), "d day days"),
        (timedelta(weeks=1), "w wk week weeks"),
    )
    for word in words.split()
}


def as_duration(
    value: object, *, option: str, minimum: timedelta = ZERO, maximum: timedelta = MAX_DURATION
) -> timedelta:
    """Return ``value``, a timedelta, a number of seconds or a string, as a timedelta.

    Raises ``InvalidOption`` that names ``option`` when ``value`` is none of these, is not finite,
    or is not from ``minimum`` to ``maximum``.
    """
    duration = _coerce_to_timedelta(value)
    if duration is None and isinstance(value, str):
        raise InvalidOption(option, value, _duration_format_hint(value))
    if duration is None or not minimum <= duration <= maximum:
        raise InvalidOption(
            option, value, f"must be {describe_valid_durations(minimum=minimum, maximum=maximum)}"
        )
    return duration


def as_delay(value: object, *, option: str, minimum: timedelta = ZERO) -> timedelta:
    """Parse the time until a job is due.

    This works like ``as_duration``, but allows a ``timedelta`` to be longer.
    """
    maximum = _MAX_TIMEDELTA if isinstance(value, timedelta) else MAX_DURATION
    return as_duration(value, option=option, minimum=minimum, maximum=maximum)


def as_delay_or_zero(value: object, *, option: str) -> timedelta:
    """Parse a computed wait, such as ``reset_at - now``.

    This works like ``as_delay``, but treats a negative value as zero.
    """
    duration = _coerce_to_timedelta(value)
    return ZERO if duration is not None and duration < ZERO else as_delay(value, option=option)


def as_timeout(value: object, *, option: str) -> timedelta:
    """Parse how long a call may block.

    This works like ``as_delay_or_zero``, but treats infinity as ``MAX_DURATION``.
    """
    is_endless = value == inf or (isinstance(value, timedelta) and value > MAX_DURATION)
    return MAX_DURATION if is_endless else as_delay_or_zero(value, option=option)


def parse_time_unit(word: str) -> timedelta | None:
    """Return the length of a unit such as ``min``, or ``None`` if it is unknown.

    ``M`` counts as unknown, because it could mean months.
    """
    return None if word == "M" else _UNIT_LENGTH_BY_NAME.get(word.lower())


def clamp_seconds_to_duration(seconds: float) -> timedelta:
    """Return a stored number of seconds as a duration, clamped to the valid range."""
    return timedelta(seconds=min(max(0.0, seconds), MAX_DURATION.total_seconds()))


def describe_valid_durations(
    *, minimum: timedelta = ZERO, maximum: timedelta = MAX_DURATION
) -> str:
    """Return a phrase for error messages that describes the accepted durations."""
    if minimum == MIN_POSITIVE_DURATION:
        bounds = "above 0 s, at most"
    else:
        bounds = f"from {format_exact_duration(minimum)} to"
    return f"a timedelta or a number of seconds, {bounds} {format_exact_duration(maximum)}"


def format_exact_duration(duration: timedelta) -> str:
    """Return a duration in the largest unit that measures it exactly: ``90 s``, ``5 min``."""
    for unit, singular, plural in _DISPLAY_UNITS:
        if duration and not duration % unit:
            count = duration // unit
            return f"{count:,} {singular if count == 1 else plural}"
    return f"{duration.total_seconds():,.6f}".rstrip("0").rstrip(".") + " s"


def _coerce_to_timedelta(value: object) -> timedelta | None:
    if isinstance(value, timedelta):
        return value
    try:
        if isinstance(value, str):
            return _parse_duration_string(strip_invisible(value))
        if isinstance(value, int | float) and not isinstance(value, bool):
            return timedelta(seconds=value)
    except OverflowError, ValueError:  # ValueError: not a number
        pass
    return None


def _parse_duration_string(text: str) -> timedelta | None:
    """Parse a string such as ``1h 30m`` or ``90``. Return ``None`` if it is invalid."""
    total = ZERO
    start = 0
    while match := _NUMBER_AND_UNIT_PATTERN.match(text, start):
        # A number without a unit means seconds, but only if it is the whole text.
        unit = parse_time_unit(match[2] or ("s" if match[0] == text else ""))
        if unit is None:
            return None
        total += float(match[1].replace(",", "")) * unit
        start = match.end()
    return total if text and start == len(text) else None


def _duration_format_hint(text: str) -> str:
    # The text seems to use months or years, as in ``3M``, ``3 months`` or ``1y``.
    if re.search(r"\d\s*(M\b|(?i:mo|y))", text):
        return "use days for months and years, whose lengths vary, and min for minutes"
    return "use 90 (seconds), 30m, 4h or 1d"
