"""When a schedule runs: a cron expression or an interval, between an optional start and end."""

from contextlib import suppress
from datetime import UTC, date, datetime, time, timedelta, tzinfo
from functools import lru_cache
from typing import Self

from msgspec import Struct
from msgspec.structs import replace

from backwave_django.core.cron import MAX_SCHEDULE_YEAR, Cron, load_timezone, local_time_to_utc
from backwave_django.core.errors import InvalidOption
from backwave_django.core.strings import strip_invisible

#: A shorter interval is a busy loop: each run costs a pump one round trip.
MIN_INTERVAL = timedelta(seconds=1)
MAX_INTERVAL = timedelta(days=3660)
_MICROSECOND = timedelta(microseconds=1)
_MIN_YEAR = 1900
_END_OF_DAY = time(23, 59, 59)

#: A start or an end: a datetime, a date, or either as a string in ISO 8601 format.
type ScheduleDate = datetime | date | str


class Interval(Struct, frozen=True):
    """A timetable that runs at ``anchor + n * every``, for n from ``first`` on, without drift.

    The intervals are added to the local time in ``zone``.
    """

    every: timedelta
    anchor: datetime
    first: int = 1
    zone: tzinfo = UTC

    def next_after(self, instant: datetime) -> datetime | None:
        """Return the first scheduled time after ``instant``."""
        if max(instant, self.anchor).year > MAX_SCHEDULE_YEAR:
            return None
        return self._time_of_run(self._last_run_up_to(instant) + 1)

    def latest_run_time(self, until: datetime, *, since: datetime) -> datetime | None:
        """Return the last scheduled time after ``since`` and up to ``until``, or ``None``."""
        last = self._last_run_up_to(until)
        return self._time_of_run(last) if last > self._last_run_up_to(since) else None

    def count(self, *, since: datetime, before: datetime, maximum: int) -> int:
        """Count the scheduled times after ``since`` and before ``before``, up to ``maximum``."""
        count = self._last_run_up_to(before - _MICROSECOND) - self._last_run_up_to(since)
        return min(max(count, 0), maximum)

    def describe(self) -> str:
        """Return the rule in English words."""
        return f"Every {format_interval(self.every)}"

    def _time_of_run(self, n: int) -> datetime:
        if n == 0 or self.zone is UTC:
            return self.anchor + n * self.every
        local_anchor = self.anchor.astimezone(self.zone).replace(tzinfo=None)
        return local_time_to_utc(local_anchor + n * self.every, self.zone)

    def _last_run_up_to(self, instant: datetime) -> int:
        """Return the n of the last run up to ``instant``, or ``first - 1`` if there is none."""
        n = max((instant - self.anchor) // self.every, self.first - 1)
        if self.zone is UTC:
            return n
        n += 1  # A clock change may have moved the next run forward.
        while n >= self.first and self._time_of_run(n) > instant:
            n -= 1
        return n


class BoundedTimetable(Struct, frozen=True):
    """The scheduled times of a timetable from ``start_at`` to ``end_at``, both included."""

    timetable: Cron | Interval
    start_at: datetime | None
    end_at: datetime | None

    def next_after(self, instant: datetime) -> datetime | None:
        """Return the first scheduled time after ``instant``, or ``None`` if there is none."""
        run_at = self.timetable.next_after(self._clamp_to_start(instant))
        return run_at if run_at is not None and run_at == self._clamp_to_end(run_at) else None

    def latest_run_time(self, until: datetime, *, since: datetime) -> datetime | None:
        """Return the last scheduled time after ``since`` and up to ``until``, or ``None``."""
        return self.timetable.latest_run_time(
            self._clamp_to_end(until), since=self._clamp_to_start(since)
        )

    def count(self, *, since: datetime, before: datetime, maximum: int) -> int:
        """Count the scheduled times after ``since`` and before ``before``, up to ``maximum``."""
        before = self._clamp_to_end(before - _MICROSECOND) + _MICROSECOND
        return self.timetable.count(
            since=self._clamp_to_start(since), before=before, maximum=maximum
        )

    def describe(self) -> str:
        """Return the rule in English words, without its dates."""
        return self.timetable.describe()

    def _clamp_to_start(self, since: datetime) -> datetime:
        return since if self.start_at is None else max(since, self.start_at - _MICROSECOND)

    def _clamp_to_end(self, until: datetime) -> datetime:
        return until if self.end_at is None else min(until, self.end_at)


type Timetable = Cron | Interval | BoundedTimetable


class ScheduleRule(Struct, frozen=True, kw_only=True):
    """The stored rule of a schedule: a cron expression read in a zone, or an interval.

    A row may contain anything. ``timetable`` raises ``InvalidOption`` for an invalid rule.
    """

    cron: str | None = None
    every_seconds: float | None = None
    timezone: str = "UTC"
    start_at: datetime | None = None
    end_at: datetime | None = None

    def timetable(self, *, anchor: datetime) -> Timetable:
        """Return the parsed rule.

        An interval without a start counts from ``anchor``, without its microseconds.
        """
        if (self.cron is None) == (self.every_seconds is None):
            raise InvalidOption("cron", self.cron, "pass a cron expression or an interval")
        timetable: Timetable
        if self.cron is None:
            timetable = self._build_interval(anchor)
        else:
            timetable = _cached_cron(str(self.cron), self.timezone)
        if self.start_at is None and self.end_at is None:
            return timetable
        if self.start_at and self.end_at and self.end_at < self.start_at:
            hint = f"must not be before the start, {self.start_at.isoformat()}"
            raise InvalidOption("end_at", self.end_at.isoformat(), hint)
        return BoundedTimetable(timetable, self.start_at, self.end_at)

    def without_dates(self) -> Self:
        """Return the rule without its start and end."""
        return replace(self, start_at=None, end_at=None)

    def _build_interval(self, anchor: datetime) -> Interval:
        zone = load_timezone(self.timezone)
        every = _validate_interval(self.every_seconds or 0.0)
        if self.start_at is None:
            return Interval(every, anchor.replace(microsecond=0))
        # Counted in UTC, "every other Friday at midnight" would run on Thursdays in winter.
        is_whole_days = not every % timedelta(days=1)
        return Interval(every, self.start_at, first=0, zone=zone if is_whole_days else UTC)


def add_dates(
    rule: ScheduleRule, *, start_at: ScheduleDate | None, end_at: ScheduleDate | None
) -> ScheduleRule:
    """Return ``rule`` with a start and an end, in UTC.

    A value without an offset is in the rule's time zone, and a date includes its whole day. Raises
    ``InvalidOption`` for an invalid value, and if no run lies between the two.
    """
    start = _to_instant("start_at", start_at, default_time=time.min, timezone=rule.timezone)
    end = _to_instant("end_at", end_at, default_time=_END_OF_DAY, timezone=rule.timezone)
    rule = replace(rule, start_at=start, end_at=end)
    if start and end and not rule.timetable(anchor=start).next_after(start - _MICROSECOND):
        hint = "the schedule would never run between its start and this end"
        raise InvalidOption("end_at", str(end_at), hint)
    return rule


def first_run_time(rule: ScheduleRule, *, created_at: datetime, now: datetime) -> datetime | None:
    """Return the next scheduled time of a schedule that starts or restarts ``now``.

    Raises ``InvalidOption`` when the rule cannot work.
    """
    return rule.timetable(anchor=created_at).next_after(now)


def format_interval(span: timedelta) -> str:
    """Return a span in the largest unit that measures it without a remainder."""
    for unit in ("day", "hour", "minute"):
        unit_length = timedelta(**{f"{unit}s": 1})
        if not span % unit_length:
            return f"{span // unit_length} {unit}s" if span > unit_length else unit
    seconds = span.total_seconds()
    return "second" if seconds == 1 else f"{seconds:g} seconds"


_cached_cron = lru_cache(maxsize=1024)(Cron)


def _validate_interval(seconds: float) -> timedelta:
    is_number = isinstance(seconds, int | float)  # SQLite stores any value in any column
    if is_number and MIN_INTERVAL.total_seconds() <= seconds <= MAX_INTERVAL.total_seconds():
        return timedelta(seconds=seconds)
    raise InvalidOption("every", seconds, "must be from one second to ten years")


def _to_instant(
    option: str, value: object, *, default_time: time, timezone: str
) -> datetime | None:
    if value is None:
        return None
    moment = _parse_iso_format(strip_invisible(value)) if isinstance(value, str) else value
    if not isinstance(moment, date):
        hint = 'must be a date or a datetime, such as "2027-01-08" or "2027-01-08 09:00"'
        raise InvalidOption(option, value, hint)
    if not _MIN_YEAR <= moment.year <= MAX_SCHEDULE_YEAR:
        hint = f"must be from year {_MIN_YEAR} to {MAX_SCHEDULE_YEAR}: for no limit, leave it out"
        raise InvalidOption(option, str(value), hint)
    if not isinstance(moment, datetime):
        moment = datetime.combine(moment, default_time)
    if moment.utcoffset() is None:
        return local_time_to_utc(moment, load_timezone(timezone))
    return moment.astimezone(UTC)


def _parse_iso_format(text: str) -> date | None:
    for parse in (date.fromisoformat, datetime.fromisoformat):
        with suppress(ValueError):
            return parse(text)
    return None
