"""Cron rules: five fields of local time in one zone, which give scheduled times in UTC.

The rules are those of Debian's cron. ``cronsim`` lists the local times that match an expression.
This module decides what they mean when clocks change:

- A rule whose minute or hour begins with ``*`` follows the clock as it really runs: a repeated time
  matches twice, and a skipped time never.
- Any other rule names fixed times of day. A repeated time counts only the first time. A skipped
  time counts at the first instant after the gap.

Scheduled times are strictly increasing in UTC, whatever the zone does. If ``cronsim`` applied the
zone, it would miss changes of half an hour and could step backwards. ``croniter`` runs a daily job
twice in autumn.
"""

import re
from collections.abc import Generator, Iterator
from datetime import UTC, datetime, timedelta, tzinfo
from functools import cache, cached_property
from itertools import islice, takewhile
from zoneinfo import ZoneInfo, ZoneInfoNotFoundError, available_timezones

from cronsim import CronSim, CronSimError
from msgspec import Struct

from backwave_django.core.errors import InvalidOption
from backwave_django.core.strings import match_ignoring_case, strip_invisible

MAX_EXPRESSION_CHARS = 200
_SECOND = timedelta(seconds=1)
_DAY = timedelta(days=1)
#: Where the search for a past scheduled time begins; it goes back by ever longer spans.
_INITIAL_LOOKBACK = timedelta(minutes=2)
#: ``cronsim`` looks 50 years ahead, and the calendar ends with the year 9999.
MAX_SCHEDULE_YEAR = 9900
#: ``cronsim`` requires a start time even where it does not matter.
_DUMMY_START_TIME = datetime(2024, 1, 1)  # noqa: DTZ001 - a wall clock time has no zone

_FIVE_FIELDS_HINT = "use five fields: minute, hour, day of month, month, day of week"
#: Entries of the zone database that are not zones: the machine's own setting, and leap seconds.
_NON_ZONE_PATTERN = re.compile(r"(right|posix)/|localtime$|posixrules$|Factory$")
_MACROS = {
    "@yearly": "0 0 1 1 *",
    "@annually": "0 0 1 1 *",
    "@monthly": "0 0 1 * *",
    "@weekly": "0 0 * * 0",
    "@daily": "0 0 * * *",
    "@midnight": "0 0 * * *",
    "@hourly": "0 * * * *",
}
WEEKDAYS = ("SUNDAY", "MONDAY", "TUESDAY", "WEDNESDAY", "THURSDAY", "FRIDAY", "SATURDAY")
_MONTHS = (
    *("JANUARY", "FEBRUARY", "MARCH", "APRIL", "MAY", "JUNE", "JULY"),
    *("AUGUST", "SEPTEMBER", "OCTOBER", "NOVEMBER", "DECEMBER"),
)
_ABBREVIATION_LENGTH = 3


class _CronField(Struct, frozen=True):
    """The syntax of one cron field.

    ``count`` is the number of values that the field can take, and also its longest step.
    """

    name: str
    hint: str
    count: int
    #: A pattern for the field's special items, such as ``L``. The default matches nothing.
    special: str = "(?!)"
    first: int = 0
    names: tuple[str, ...] = ()

    def normalize(self, text: str) -> str:
        """Normalize the field's ``text``.

        Names are shortened to three letters, and ranges like ``22-2`` are split in two.
        """
        if text == "?" and self in {_MONTH_DAY, _WEEK_DAY}:
            return "*"
        abbreviated = re.sub("[A-Z]+", lambda word: abbreviate_name(word[0], self.names), text)
        if self is _WEEK_DAY:
            # Both 0 and 7 mean Sunday. A range that begins on Sunday is written with 0.
            abbreviated = re.sub(r"\b7-(?!7)", "0-", abbreviated)
        return ",".join(map(self._split_wrapping_range, abbreviated.split(",")))

    def _split_wrapping_range(self, item: str) -> str:
        """Rewrite a range that wraps around: the hours ``22-2`` become ``22-23,0-2``."""
        # The groups are the range's first value, its last value, and its step, as in ``22-2/2``.
        match = re.fullmatch(r"(\w+)-(\w+)(?:/([1-9][0-9]?))?", item)
        if match is None:
            return item
        values = range(self.first, self.first + self.count)
        value_by_name = {text: n for n in values for text in (str(n), f"{n:02}")}
        value_by_name |= {
            name[:_ABBREVIATION_LENGTH]: n for n, name in enumerate(self.names, self.first)
        }
        # The defaults keep a range with an unknown value from looking as if it wrapped.
        begin = value_by_name.get(match[1], 0)
        end = value_by_name.get(match[2], self.count)
        if match[3] and (match[1] == match[2] or begin == end):
            # ``3-3/2`` becomes ``3``. Schedules are stored like that, and must not look changed.
            return match[1]
        # Months differ in length, so a step past the end of a month is undefined.
        if begin <= end or (match[3] and self is _MONTH_DAY):
            return item
        if not match[3]:
            ranges = ((begin, values[-1]), (self.first, end))
            return ",".join(f"{low}-{high}" if low < high else str(low) for low, high in ranges)
        wrapped_values = [*range(begin, values.stop), *range(self.first, end + 1)]
        return ",".join(map(str, wrapped_values[:: int(match[3])]))

    def find_syntax_error(self, text: str) -> str | None:
        """Return a message about the syntax error in this field's ``text``, or ``None``."""
        for item in text.split(","):
            if re.fullmatch(self.special, item):
                continue
            # An item is ``*``, a value or a range, with an optional step (group 4). Outside the
            # special items, the letter L may only appear in ``JUL``.
            match = re.fullmatch(r"(\*|[0-9A-Z]+(-[0-9A-Z]+)?)(/([0-9]{1,4}))?", item)
            if match is None or "L" in re.sub("JUL", "", item):
                return self.invalid_value_message(text)
            if match[4] and int(match[4]) > self.count:
                return (
                    f"{self.invalid_value_message(text)}; for steps of {match[4]}, use an interval"
                )
        return None

    def invalid_value_message(self, text: str) -> str:
        """Return the message for an invalid string, with the values that are valid."""
        return f"the {self.name} field cannot be {text!r}: {self.hint}"


_MINUTE = _CronField("minute", "use 0-59, lists, ranges or steps of them, or *", 60)
_HOUR = _CronField("hour", "use 0-23, lists, ranges or steps of them, or *", 24)
_MONTH_DAY = _CronField(
    "day-of-month",
    "use 1-31 within the months named, lists, ranges or steps of them, L, LW, or *",
    31,
    special="LW?",
    first=1,
)
_MONTH = _CronField(
    "month", "use 1-12 or JAN-DEC, lists, ranges or steps of them, or *", 12, first=1, names=_MONTHS
)
_WEEK_DAY = _CronField(
    "day-of-week",
    "use 0-7 (0 and 7 are Sunday) or SUN-SAT, lists, ranges or steps of them, MON#2, 5L, or *",
    7,
    special="[0-7]L|([0-7]|[A-Z]{3})#[1-5]",
    names=WEEKDAYS,
)
_FIELDS = (_MINUTE, _HOUR, _MONTH_DAY, _MONTH, _WEEK_DAY)


class Cron(Struct, frozen=True, dict=True):
    """A cron expression in a time zone. Raises ``InvalidOption`` if either is invalid."""

    expression: str
    timezone: str = "UTC"

    def __post_init__(self) -> None:
        _validate_cron_fields(self.expression)
        load_timezone(self.timezone)

    @cached_property
    def _zone(self) -> tzinfo:
        return load_timezone(self.timezone)

    @cached_property
    def has_fixed_times(self) -> bool:
        """Whether it names times of day, each of which runs once even if the clocks change."""
        minute, hour, *_ = self.expression.split()
        return not (minute.startswith("*") or hour.startswith("*"))

    def next_after(self, instant: datetime) -> datetime | None:
        """Return the first scheduled time after ``instant``.

        Return ``None`` if there is none in the next 50 years.
        """
        return next(self.times_after(instant), None)

    def times_after(self, instant: datetime) -> Iterator[datetime]:
        """Iterate over the scheduled times after ``instant``, strictly increasing, in UTC."""
        if instant.year > MAX_SCHEDULE_YEAR:
            return iter(())
        if self.has_fixed_times:
            return self._iter_fixed_times(instant)
        return self._iter_wildcard_times(instant)

    def clock_change_skips_run(self, run_at: datetime, next_run_at: datetime) -> bool:
        """Return whether a clock change skips a fixed-hour run between two scheduled times."""
        # Label the local times as UTC, so that their difference is that of the wall clock.
        begin, end = (
            instant.astimezone(self._zone).replace(tzinfo=UTC) for instant in (run_at, next_run_at)
        )
        if end - begin <= next_run_at - run_at or self.expression.split()[1] == "*":
            return False
        # These are the runs up to ``end`` on a clock that never changes. One is ``next_run_at``.
        wall_clock_runs = takewhile(end.__ge__, Cron(self.expression).times_after(begin))
        return len(list(islice(wall_clock_runs, 2))) > 1

    def latest_run_time(self, until: datetime, *, since: datetime) -> datetime | None:
        """Return the last scheduled time after ``since`` and up to ``until``, or ``None``."""
        lookback = _INITIAL_LOOKBACK
        while True:
            start = max(since, until - lookback)
            latest = None
            for run_at in takewhile(until.__ge__, self.times_after(start)):
                latest = run_at
            if latest is not None or start == since:
                return latest
            lookback *= 4

    def count(self, *, since: datetime, before: datetime, maximum: int) -> int:
        """Count the scheduled times after ``since`` and before ``before``, up to ``maximum``."""
        run_times = takewhile(before.__gt__, self.times_after(since))
        return sum(1 for _ in islice(run_times, maximum))

    def describe(self) -> str:
        """Return the rule in English words, without its zone."""
        rule = CronSim(self.expression, _DUMMY_START_TIME)
        minute, hour, days, month, weekdays = self.expression.split()
        # Unless one of the two day fields starts with *, a day needs to match only one of them.
        matches_either_day_field = not (days.startswith("*") or weekdays.startswith("*"))
        if matches_either_day_field and (rule.days >= set(range(1, 32)) or _is_every_weekday(rule)):
            rule = CronSim(f"{minute} {hour} * {month} *", _DUMMY_START_TIME)
        return rule.explain()

    def _iter_fixed_times(self, instant: datetime) -> Iterator[datetime]:
        last = instant
        for wall_time in CronSim(self.expression, _to_naive_local_time(instant, self._zone)):
            run_at = local_time_to_utc(wall_time, self._zone)
            # Several skipped times map to the same instant. And if ``instant`` is in the repetition
            # of an hour, that hour's times have already passed.
            if run_at > last:
                last = run_at
                yield run_at

    def _iter_wildcard_times(self, instant: datetime) -> Iterator[datetime]:
        since: datetime | None = instant
        wall_time = _to_naive_local_time(instant, self._zone)
        while since is not None:
            since = yield from self._iter_times_until_clock_change(since, wall_time)
            if since is not None:  # Go back a second, to include a run at the change itself.
                wall_time = _to_naive_local_time(since, self._zone) - _SECOND

    def _iter_times_until_clock_change(
        self, since: datetime, wall_time: datetime
    ) -> Generator[datetime, None, datetime | None]:
        """Yield the scheduled times after the local time ``wall_time``, until the clocks change.

        The generator returns the time of that change.
        """
        offset = _utc_offset_at(since, self._zone)
        for local_time in CronSim(self.expression, wall_time):
            run_at = local_time.replace(tzinfo=UTC) - offset
            clock_change = _find_clock_change(since, run_at, self._zone)
            if clock_change is not None:
                return clock_change
            since = run_at
            yield run_at
        return None


def normalize_cron_expression(text: str) -> str:
    """Convert a cron expression, as a user typed it, to the plain form that ``Cron`` takes.

    People also write ``@daily``, ``monday``, ``22-2`` and ``1, 15``. Only the plain form is stored,
    because pumps of every release can read it. Raises ``InvalidOption``.
    """
    trimmed = strip_invisible(text)
    # Expand a macro, use capitals and single spaces, and remove the spaces around commas.
    words = re.sub(" ?, ?", ",", " ".join(_MACROS.get(trimmed.lower(), trimmed).upper().split()))
    fields = words.split()
    if len(fields) == len(_FIELDS):
        fields = [
            field.normalize(field_text) for field, field_text in zip(_FIELDS, fields, strict=True)
        ]
    # Keep the user's spelling if it differs only in letter case and spacing.
    normalized = text if fields == text.upper().split() else " ".join(fields)
    try:
        _validate_cron_fields(normalized)
    except InvalidOption as error:
        raise InvalidOption("cron", text, error.hint) from None
    return normalized


def abbreviate_name(word: str, names: tuple[str, ...]) -> str:
    """Shorten ``word`` to three letters if it abbreviates one of ``names``."""
    return word[:_ABBREVIATION_LENGTH] if any(name.startswith(word) for name in names) else word


def _is_every_weekday(rule: CronSim) -> bool:
    return rule.weekdays >= set(range(1, 7)) and not rule.weekdays.isdisjoint({0, 7})


def normalize_timezone_name(text: str) -> str:
    """Return the IANA name of a zone typed in any letter case. Raises ``InvalidOption``."""
    name = match_ignoring_case(text, ["UTC"]) or strip_invisible(text)
    # Zones are files, so Windows and macOS also find spellings that Linux would refuse.
    folder, slash, file = name.rpartition("/")
    # If the name loads with its case swapped, the file system ignores case.
    if not _can_load_timezone(name) or _can_load_timezone(folder + slash + file.swapcase()):
        name = match_ignoring_case(name.replace(" ", "_"), _available_zone_names()) or text
        load_timezone(name)
    return name


def _can_load_timezone(name: str) -> bool:
    try:
        load_timezone(name)
    except InvalidOption:
        return False
    return True


_available_zone_names = cache(available_timezones)


def load_timezone(name: str) -> tzinfo:
    """Return the IANA time zone. Raises ``InvalidOption`` when there is none of that name."""
    if name == "UTC":
        return UTC  # needs no zone data, which a slim machine may not have
    try:
        if not _NON_ZONE_PATTERN.match(name):
            return ZoneInfo(name)
    except ZoneInfoNotFoundError, ValueError, OSError:
        pass  # not there, not a name, or a directory
    raise InvalidOption(
        "timezone",
        name,
        'not found: use an IANA name like "Europe/Zurich" '
        "(if your system has no zone data, install the tzdata package)",
    )


def _validate_cron_fields(expression: str) -> list[str]:
    """Validate a cron expression, and return its five fields in upper case.

    Raises ``InvalidOption``, which names the invalid field.
    """
    field_values = expression.upper().split()
    if len(field_values) != len(_FIELDS):
        raise InvalidOption(
            "cron", expression, f"{_FIVE_FIELDS_HINT}; this has {len(field_values)}"
        )
    if len(expression) > MAX_EXPRESSION_CHARS:
        hint = f"must have at most {MAX_EXPRESSION_CHARS} characters when it is written out"
        raise InvalidOption("cron", expression, hint)
    for field, text in zip(_FIELDS, field_values, strict=True):
        problem = field.find_syntax_error(text)
        if problem is not None:
            raise InvalidOption("cron", expression, problem)
    try:
        matching_times = CronSim(expression, _DUMMY_START_TIME)
    except CronSimError as error:
        raise InvalidOption(
            "cron", expression, _describe_cronsim_error(str(error), field_values)
        ) from None
    if next(matching_times, None) is None:
        raise InvalidOption("cron", expression, "matches no day in the next 50 years")
    return field_values


def _describe_cronsim_error(problem: str, field_values: list[str]) -> str:
    """Reword ``cronsim``'s error ``problem`` to name the invalid field, if there is one."""
    for field, text in zip(_FIELDS, field_values, strict=True):
        if problem == f"Bad {field.name}":
            return field.invalid_value_message(text)
    return problem


def _utc_offset_at(instant: datetime, zone: tzinfo) -> timedelta:
    return instant.astimezone(zone).replace(tzinfo=UTC) - instant


def _to_naive_local_time(instant: datetime, zone: tzinfo) -> datetime:
    return instant.astimezone(zone).replace(tzinfo=None)


def local_time_to_utc(wall_time: datetime, zone: tzinfo) -> datetime:
    """Return the UTC time at which ``zone`` first reaches local time ``wall_time``, or skips it."""
    first = wall_time.replace(tzinfo=zone, fold=0).astimezone(UTC)
    if _to_naive_local_time(first, zone) == wall_time:
        return first
    # The clocks skip this time. Converting it with the old offset gave an instant after the change,
    # and the new offset (``fold=1``) gives one before it. So the change lies between the two.
    before = wall_time.replace(tzinfo=zone, fold=1).astimezone(UTC)
    return _find_clock_change(before, first, zone) or first


def _find_clock_change(since: datetime, until: datetime, zone: tzinfo) -> datetime | None:
    """Return the first clock change after ``since`` and up to ``until``, or ``None``."""
    offset = _utc_offset_at(since, zone)
    while since < until:
        # No zone has changed its clocks to and fro within a day.
        step = min(since + _DAY, until)
        if _utc_offset_at(step, zone) != offset:
            return _bisect_clock_change(since, step, zone)
        since = step
    return None


def _bisect_clock_change(since: datetime, until: datetime, zone: tzinfo) -> datetime:
    """Return the exact second of the only clock change between ``since`` and ``until``."""
    offset = _utc_offset_at(since, zone)
    since = since.replace(microsecond=0)
    while until - since > _SECOND:
        middle = since + timedelta(seconds=(until - since) // _SECOND // 2)
        if _utc_offset_at(middle, zone) == offset:
            since = middle
        else:
            until = middle
    return until
