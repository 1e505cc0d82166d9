"""Parsing and formatting of numbers, durations and instants."""

import re
from collections.abc import Callable
from datetime import UTC, datetime, timedelta, tzinfo
from typing import TYPE_CHECKING, Final

from django.utils import timezone
from django.utils.dateparse import parse_datetime
from django.utils.formats import date_format, number_format
from django.utils.translation import gettext as _
from django.utils.translation import gettext_lazy, ngettext

from backwave_django.core.cron import load_timezone, normalize_timezone_name
from backwave_django.core.durations import MIN_POSITIVE_DURATION, as_duration
from backwave_django.core.errors import InvalidOption
from backwave_django.core.strings import strip_invisible

if TYPE_CHECKING:
    from django_stubs_ext import StrPromise

MINUTE = 60
HOUR = 60 * MINUTE
DAY = 24 * HOUR
#: A date and time, and then the name of a time zone.
_DATETIME_WITH_ZONE_PATTERN: Final = r"(?i)(.*\d) ([a-z][\w/+-]{2,})"
#: From this number of seconds on, a duration has no decimals.
MIN_SECONDS_WITHOUT_DECIMALS = 10

#: Each row has a unit's seconds and its template, and then the same for the next smaller unit.
_DURATION_UNITS: tuple[tuple[int, Callable[[int], str], int, StrPromise], ...] = (
    (
        DAY,
        lambda count: ngettext("%(count)d day", "%(count)d days", count),
        HOUR,
        gettext_lazy("%(count)d h"),
    ),
    (HOUR, lambda _count: _("%(count)d h"), MINUTE, gettext_lazy("%(count)d min")),
    (MINUTE, lambda _count: _("%(count)d min"), 1, gettext_lazy("%(count)d s")),
)


def parse_duration(text: str, *, option: str) -> timedelta:
    """Parse a positive duration, such as 90 (seconds) or 4h. Raises ``InvalidOption``."""
    return as_duration(text, option=option, minimum=MIN_POSITIVE_DURATION)


def parse_user_datetime(text: str, *, option: str) -> datetime | None:
    """Parse a date and time, or return ``None`` if the string is not one.

    The result is naive unless the string names a time zone. Raises ``InvalidOption`` for a time
    zone that does not exist.
    """
    normalized = " ".join(strip_invisible(text).split())
    zone_match = re.fullmatch(_DATETIME_WITH_ZONE_PATTERN, normalized)
    try:
        parsed = parse_datetime((zone_match[1] if zone_match else normalized).upper())
    except ValueError:
        return None
    if parsed is None or zone_match is None or parsed.tzinfo is not None:
        return parsed
    # The admin shows the short name of its own zone, such as JST. When the clocks go back, an hour
    # occurs twice, and that name tells which of the two ``fold`` values is meant.
    for fold in (0, 1):
        in_current_zone = parsed.replace(tzinfo=timezone.get_current_timezone(), fold=fold)
        if in_current_zone.tzname() == zone_match[2].upper():
            return in_current_zone.replace(
                tzinfo=timezone.get_fixed_timezone(in_current_zone.utcoffset() or 0)
            )
    try:
        zone = load_timezone(normalize_timezone_name(zone_match[2]))
    except InvalidOption:
        hint = f"{zone_match[2]} is not a time zone: use Europe/Zurich, or an offset, +02:00"
        raise InvalidOption(option, text, hint) from None
    return _attach_time_zone(parsed, zone, option=option)


def parse_datetime_or_age(text: str, *, option: str, now: datetime, zone: tzinfo = UTC) -> datetime:
    """Parse an instant: a date and a time in ``zone``, or how long ago.

    Raises ``InvalidOption`` for anything else, and for an instant outside the calendar.
    """
    parsed = parse_user_datetime(text, option=option)
    if parsed is not None:
        return _attach_time_zone(parsed, parsed.tzinfo or zone, option=option)
    try:
        return now - parse_duration(re.sub(r"(?i)\sago$", "", strip_invisible(text)), option=option)
    except InvalidOption, OverflowError:
        hint = "use how long ago, 30m, 4h or 1d, or a date and time, 2027-03-01T14:30"
        raise InvalidOption(option, text, hint) from None


def _attach_time_zone(wall_time: datetime, zone: tzinfo, *, option: str) -> datetime:
    first, second = (wall_time.replace(tzinfo=zone, fold=fold) for fold in (0, 1))
    if first.utcoffset() != second.utcoffset():
        hint = f"clocks in {zone} skip or repeat this time: add an offset, {first.isoformat()}"
        raise InvalidOption(option, wall_time.isoformat(), hint)
    try:
        first.astimezone(UTC)
    except OverflowError:
        raise InvalidOption(option, wall_time.isoformat(), "must be from year 1 to 9999") from None
    return first


def to_local_time(at: datetime) -> datetime:
    """Return an instant in the user's time zone; in UTC if that zone has no such date."""
    try:
        return timezone.localtime(at)
    except OverflowError:  # The local date would be outside the years 1 to 9999.
        return at


def format_instant(at: datetime, *, now: datetime) -> str:
    """Return how far away an instant is, with the local time: ``in 3 min (07:33)``.

    The date is given for another day only. Times are as the locale writes them.
    """
    is_today = to_local_time(at).date() == to_local_time(now).date()
    absolute = date_format(to_local_time(at), "TIME_FORMAT" if is_today else "DATETIME_FORMAT")
    params = {"time": absolute, "distance": format_approximate_duration(abs(at - now))}
    if at > now:
        return _("in %(distance)s (%(time)s)") % params
    return _("%(distance)s ago (%(time)s)") % params


def format_number(number: float, *, decimals: int = 0) -> str:
    """Return a rounded number with the locale's separators, such as ``1,200`` or ``1.200``."""
    return number_format(f"{number:.{decimals}f}", force_grouping=True)


def format_approximate_duration(duration: timedelta) -> str:
    """Format a duration approximately, in one unit.

    The unit is minutes below 3 hours, hours below 3 days, and otherwise days.
    """
    seconds = duration.total_seconds()
    unit = next((unit for unit in (DAY, HOUR) if seconds >= 3 * unit), MINUTE)
    # Round down to whole units. A duration of less than a minute stays as it is.
    return format_duration(timedelta(seconds=seconds // unit * unit) or duration)


def format_duration(duration: timedelta) -> str:
    """Return a duration in its two largest units, such as ``2 h 5 min``."""
    # The difference between two clocks may be slightly negative.
    seconds = max(duration.total_seconds(), 0)
    if seconds < MINUTE:
        omit_decimals = seconds >= MIN_SECONDS_WITHOUT_DECIMALS or seconds == int(seconds)
        return _("%(seconds)s s") % {
            "seconds": format_number(seconds, decimals=0 if omit_decimals else 1)
        }
    for unit_seconds, unit_template, subunit_seconds, subunit_template in _DURATION_UNITS:
        if seconds >= unit_seconds:
            count = int(seconds // unit_seconds)
            remainder = int(seconds % unit_seconds // subunit_seconds)
            text = unit_template(count) % {"count": count}
            return f"{text} {subunit_template % {'count': remainder}}" if remainder else text
    raise AssertionError("a minute is the smallest unit of the table")
