"""Queue windows: the local times at which a queue is served.

A window is written as people say it: ``20:00-06:00 Europe/Zurich``, on given days
``Mon-Fri 20:00-06:00 Europe/Zurich``, several of them separated by semicolons with one time zone at
the end, ``always`` for no window at all. One that ends at or before its beginning lasts past
midnight, and belongs to the day on which it begins.

Times are those of the wall clock. When clocks change, a repeated time counts the first time, and a
skipped time counts at the first instant after the gap. This applies to both ends of a window, so
adjacent windows stay adjacent.
"""

import re
from collections.abc import Iterator
from datetime import date, datetime, time, timedelta, tzinfo
from functools import lru_cache
from typing import Final

from msgspec import Struct

from backwave_django.core.bounds import INVALID_LIMIT_RECHECK_INTERVAL, MAX_WINDOW_CHARS
from backwave_django.core.cron import (
    WEEKDAYS,
    abbreviate_name,
    load_timezone,
    local_time_to_utc,
    normalize_timezone_name,
)
from backwave_django.core.errors import InvalidOption
from backwave_django.core.strings import strip_invisible

ALWAYS: Final = "always"
_DAY_NAMES: Final = ("Mon", "Tue", "Wed", "Thu", "Fri", "Sat", "Sun")
_WINDOW_EXAMPLES: Final = (
    '"20:00-06:00 Europe/Zurich" or "Mon-Fri 08:00-18:00; Sat 09:00-12:00 UTC"'
)
_SPAN_PATTERN: Final = re.compile(
    r"(?:(?P<days>[A-Za-z,-]+)\s+)?(?P<begins>\d{1,2}:\d\d)-(?P<ends>\d{1,2}:\d\d)", re.ASCII
)
_DAY: Final = timedelta(days=1)
_MINUTES_PER_DAY: Final = 24 * 60
#: Each window is open in every week; two weeks hold one that a change of clocks skips once.
_LOOKAHEAD_DAYS: Final = 15


class _OpeningHours(Struct, frozen=True):
    """One opening time: its weekdays, and its start and end in minutes after midnight."""

    days: frozenset[int]
    begins: int
    ends: int

    def period_starting_on(self, day: date, zone: tzinfo) -> tuple[datetime, datetime] | None:
        """Return the start and end of the span that begins on ``day``, or ``None``."""
        if day.weekday() not in self.days:
            return None
        midnight = datetime.combine(day, time())
        begins, ends = (
            local_time_to_utc(midnight + timedelta(minutes=minutes), zone)
            for minutes in (self.begins, self.ends)
        )
        return (begins, ends) if begins < ends else None

    def __str__(self) -> str:
        names = ",".join(_DAY_NAMES[day] for day in sorted(self.days))
        days = "" if len(self.days) == len(_DAY_NAMES) else f"{names} "
        # An end past midnight is written as the clock shows it; a day ends at 24:00.
        ends = self.ends if self.ends <= _MINUTES_PER_DAY else self.ends - _MINUTES_PER_DAY
        return f"{days}{_format_time_of_day(self.begins)}-{_format_time_of_day(ends)}"


class Window(Struct, frozen=True):
    """The times at which a queue is served. Without ``spans``, the queue is always served."""

    spans: tuple[_OpeningHours, ...]
    timezone: str

    def __post_init__(self) -> None:
        load_timezone(self.timezone)  # raises if there is no such zone

    @classmethod
    def parse(cls, text: object) -> Window:
        """Parse ``text``. Raises ``InvalidOption`` with the valid format."""
        if not isinstance(text, str) or not text.strip():
            raise InvalidOption("window", text, f"use {_WINDOW_EXAMPLES}")
        if len(text) > MAX_WINDOW_CHARS:
            truncated = f"{text[:20]}…"
            raise InvalidOption(
                "window", truncated, f"must have at most {MAX_WINDOW_CHARS} characters"
            )
        return _parse_window_cached(text)

    def is_open(self, at: datetime) -> bool:
        """Return whether the queue is served at ``at``. The opening instant counts as open."""
        if not self.spans:
            return True
        return any(begins <= at < ends for begins, ends in self._iter_open_periods_near(at, days=1))

    def next_change(self, at: datetime) -> datetime | None:
        """Return when the queue next opens or closes after ``at``; ``None`` if it never does."""
        if not self.spans:
            return None
        is_open_now = self.is_open(at)
        instants = {
            edge for span in self._iter_open_periods_near(at, days=_LOOKAHEAD_DAYS) for edge in span
        }
        later = sorted(instant for instant in instants if instant > at)
        return next((edge for edge in later if self.is_open(edge) is not is_open_now), None)

    def opens_at(self, at: datetime) -> datetime | None:
        """Return when the queue next opens, or ``None`` if it is open at ``at``."""
        return None if self.is_open(at) else self.next_change(at)

    def _iter_open_periods_near(
        self, at: datetime, *, days: int
    ) -> Iterator[tuple[datetime, datetime]]:
        """Yield the open spans from two days before ``at`` until ``days`` after it."""
        zone = load_timezone(self.timezone)
        today = at.astimezone(zone).date()
        for day_offset in range(-2, days + 1):
            for span in self.spans:
                period = span.period_starting_on(today + day_offset * _DAY, zone)
                if period is not None:
                    yield period

    def __str__(self) -> str:
        """Return the string that ``parse`` reads, in one spelling."""
        if not self.spans:
            return ALWAYS
        return f"{'; '.join(map(str, self.spans))} {self.timezone}"


class UnreadableWindow(Struct, frozen=True):
    """A stored window that this code cannot read. Its queue stays closed."""

    text: str
    problem: str

    def opens_at(self, at: datetime) -> datetime:
        """Return when to read the stored string again: somebody may have corrected it."""
        return at + INVALID_LIMIT_RECHECK_INTERVAL

    def __str__(self) -> str:
        return self.text


def parse_stored_window(text: str) -> Window | UnreadableWindow:
    """Parse a window from the database. An invalid string gives an ``UnreadableWindow``."""
    try:
        return Window.parse(text)
    except InvalidOption as error:
        return UnreadableWindow(text, error.hint)


@lru_cache(maxsize=256)
def _parse_window_cached(text: str) -> Window:
    window = _parse_window(text)
    if len(str(window)) > MAX_WINDOW_CHARS:
        # Days are written out one by one, which can take more space than they did.
        hint = f"use fewer spans: written out, they have more than {MAX_WINDOW_CHARS} characters"
        raise InvalidOption("window", f"{text[:20]}…", hint)
    return window


def _parse_window(text: str) -> Window:
    # Use plain hyphens and single spaces, and remove the spaces around commas and hyphens.
    normalized = re.sub(
        " ?([,-]) ?", r"\1", " ".join(strip_invisible(text).replace("\N{EN DASH}", "-").split())
    )
    if normalized.lower() == ALWAYS:
        return Window((), "UTC")
    spans_text, _, zone = normalized.rpartition(" ")
    if not spans_text or ":" in zone or ";" in zone:
        raise InvalidOption("window", text, f"end with a time zone: {_WINDOW_EXAMPLES}")
    spans = tuple(_parse_opening_hours(part.strip(), text) for part in spans_text.split(";"))
    try:
        return Window(spans, normalize_timezone_name(zone))
    except InvalidOption as error:
        raise InvalidOption("window", text, f"time zone {zone!r}: {error.hint}") from None


def _parse_opening_hours(part: str, window_text: str) -> _OpeningHours:
    match = _SPAN_PATTERN.fullmatch(part)
    if match is None:
        raise InvalidOption(
            "window", window_text, f"{part!r} is not a window: use {_WINDOW_EXAMPLES}"
        )
    begins, ends = (
        _parse_minutes_after_midnight(match[name], window_text) for name in ("begins", "ends")
    )
    if begins in {ends, _MINUTES_PER_DAY}:
        hint = f"{part!r} has no length: use 00:00-24:00 for a whole day"
        raise InvalidOption("window", window_text, hint)
    days = frozenset(range(7))
    if match["days"] is not None:
        days = _parse_weekdays(match["days"], window_text)
    return _OpeningHours(days, begins, ends if ends > begins else ends + _MINUTES_PER_DAY)


def _parse_minutes_after_midnight(time_of_day: str, window_text: str) -> int:
    hours, minutes = map(int, time_of_day.split(":"))
    total = 60 * hours + minutes
    if minutes >= 60 or total > _MINUTES_PER_DAY:  # noqa: PLR2004 - minutes of an hour
        raise InvalidOption(
            "window", window_text, f"{time_of_day!r} is not a time: use 00:00 to 24:00"
        )
    return total


def _parse_weekdays(day_list: str, window_text: str) -> frozenset[int]:
    days: set[int] = set()
    for word in day_list.split(","):
        first, dash, last = (
            abbreviate_name(part, WEEKDAYS).title() for part in word.upper().partition("-")
        )
        if first not in _DAY_NAMES or (dash and last not in _DAY_NAMES):
            hint = f"{word!r} is not a day: use Mon, Tue, Wed, Thu, Fri, Sat, Sun, or Mon-Fri"
            raise InvalidOption("window", window_text, hint)
        begins = _DAY_NAMES.index(first)
        # A range may wrap around the end of the week, as ``Fri-Mon`` does.
        length = (_DAY_NAMES.index(last) - begins) % 7 if dash else 0
        days.update((begins + step) % 7 for step in range(length + 1))
    return frozenset(days)


def _format_time_of_day(minutes: int) -> str:
    return f"{minutes // 60:02}:{minutes % 60:02}"
