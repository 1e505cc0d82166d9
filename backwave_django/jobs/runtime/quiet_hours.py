"""``ctx.only_during``: ends an attempt that is outside its window."""

from datetime import datetime, tzinfo

from django.conf import settings

from backwave_django.core.errors import InvalidOption
from backwave_django.core.limits.windows import Window
from backwave_django.jobs.validators import get_timezone_name


def parse_window(window: object, timezone: str | tzinfo | None) -> Window:
    """Return a window in its own time zone, in ``timezone``, or else in ``TIME_ZONE``."""
    zone = get_timezone_name(timezone)
    ends_with_time = isinstance(window, str) and ":" in window.strip().rpartition(" ")[2]
    if ends_with_time:
        return Window.parse(f"{window} {zone or settings.TIME_ZONE}")
    parsed = Window.parse(window)
    if zone and parsed.spans:
        raise InvalidOption("timezone", zone, f"{window!r} names a time zone too: remove one")
    return parsed


def is_too_late(opens_at: datetime, deadlines: list[datetime | None]) -> bool:
    """Return whether a window opens only once one of these deadlines has passed."""
    return any(deadline is not None and deadline <= opens_at for deadline in deadlines)
