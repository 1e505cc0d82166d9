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
from backwave_django.core.texts import same_word, trim

MAX_EXPRESSION_CHARS = 200
_SECOND = timedelta(seconds=1)
_DAY = timedelta(days=1)
#: Where the search for a past scheduled time begins; it goes back by ever longer spans.
_NEAR = timedelta(minutes=2)
#: ``cronsim`` looks 50 years ahead, and the calendar ends with the year 9999.
LAST_YEAR = 9900
#: ``cronsim`` requires a start time even where it does not matter.
_ANY_TIME = datetime(2024, 1, 1)  # noqa: DTZ001 - a wall clock time has no zone

_SHAPE = "use five fields: minute, hour, day of month, month, day of week"
#: Entries of the zone database that are not zones: the machine's own setting, and leap seconds.
_NO_ZONES = re.compile(r"(right|posix)/|localtime$|posixrules$|Factory$")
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
_SHORT_NAME = 3


class _Field(Struct, frozen=True):
    """The syntax of one cron field. ``count`` is its number of values, and its longest step."""

    name: str
    hint: str
    count: int
    special: str = "(?!)"
    first: int = 0
    names: tuple[str, ...] = ()

    def respelled(self, text: str) -> str:
        """Return ``text`` with three-letter names, and with ranges like ``22-2`` split in two."""
        if text == "?" and self in {_MONTH_DAY, _WEEK_DAY}:
            return "*"
        short = re.sub("[A-Z]+", lambda word: short_name(word[0], self.names), text)
        if self is _WEEK_DAY:
            short = re.sub(r"\b7-(?!7)", "0-", short)
        return ",".join(map(self._unwrap, short.split(",")))

    def _unwrap(self, item: str) -> str:
        found = re.fullmatch(r"(\w+)-(\w+)(?:/([1-9][0-9]?))?", item)
        if found is None:
            return item
        values = range(self.first, self.first + self.count)
        known = {text: n for n in values for text in (str(n), f"{n:02}")}
        known |= {name[:_SHORT_NAME]: n for n, name in enumerate(self.names, self.first)}
        begin, end = known.get(found[1], 0), known.get(found[2], self.count)
        if found[3] and (found[1] == found[2] or begin == end):
            return found[1]  # cronsim 2.5 reads 3-3/2 as 3/2, which goes on to the end
        # Months differ in length, so a step past the end of a month is undefined.
        if begin <= end or (found[3] and self is _MONTH_DAY):
            return item
        if not found[3]:
            ranges = ((begin, values[-1]), (self.first, end))
            return ",".join(f"{low}-{high}" if low < high else str(low) for low, high in ranges)
        around = [*range(begin, values.stop), *range(self.first, end + 1)]
        return ",".join(map(str, around[:: int(found[3])]))

    def wrong(self, text: str) -> str | None:
        """Return a message about the syntax error in this field's ``text``, or ``None``."""
        for item in text.split(","):
            if re.fullmatch(self.special, item):
                continue
            found = re.fullmatch(r"(\*|[0-9A-Z]+(-[0-9A-Z]+)?)(/([0-9]{1,4}))?", item)
            if found is None or "L" in re.sub("JUL", "", item):
                return self.refuse(text)
            if found[4] and int(found[4]) > self.count:
                return f"{self.refuse(text)}; for steps of {found[4]}, use an interval"
        return None

    def refuse(self, text: str) -> str:
        """Return the message for an invalid text, with the values that are valid."""
        return f"the {self.name} field cannot be {text!r}: {self.hint}"


_MINUTE = _Field("minute", "use 0-59, lists, ranges or steps of them, or *", 60)
_HOUR = _Field("hour", "use 0-23, lists, ranges or steps of them, or *", 24)
_MONTH_DAY = _Field(
    "day-of-month",
    "use 1-31 within the months named, lists, ranges or steps of them, L, LW, or *",
    31,
    special="LW?",
    first=1,
)
_MONTH = _Field(
    "month", "use 1-12 or JAN-DEC, lists, ranges or steps of them, or *", 12, first=1, names=_MONTHS
)
_WEEK_DAY = _Field(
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
        _fields(self.expression)
        zone_of(self.timezone)

    @cached_property
    def _zone(self) -> tzinfo:
        return zone_of(self.timezone)

    @cached_property
    def _fixed(self) -> bool:
        minute, hour, *_ = self.expression.split()
        return not (minute.startswith("*") or hour.startswith("*"))

    def next_after(self, instant: datetime) -> datetime | None:
        """Return the first scheduled time after ``instant``; ``None`` if 50 years have none."""
        return next(self.times_after(instant), None)

    def times_after(self, instant: datetime) -> Iterator[datetime]:
        """Iterate over the scheduled times after ``instant``, strictly increasing, in UTC."""
        if instant.year > LAST_YEAR:
            return iter(())
        return self._fixed_ticks(instant) if self._fixed else self._running_ticks(instant)

    def loses_run(self, tick: datetime, following: datetime) -> bool:
        """Return whether a clock change skips a fixed-hour run between two scheduled times."""
        begin, end = (at.astimezone(self._zone).replace(tzinfo=UTC) for at in (tick, following))
        if end - begin <= following - tick or self.expression.split()[1] == "*":
            return False
        on_the_wall = takewhile(end.__ge__, Cron(self.expression).times_after(begin))
        return len(list(islice(on_the_wall, 2))) > 1

    def last_by(self, until: datetime, *, since: datetime) -> datetime | None:
        """Return the last scheduled time after ``since`` and up to ``until``, or ``None``."""
        span = _NEAR
        while True:
            start = max(since, until - span)
            found = None
            for tick in takewhile(until.__ge__, self.times_after(start)):
                found = tick
            if found is not None or start == since:
                return found
            span *= 4

    def count(self, *, since: datetime, before: datetime, maximum: int) -> int:
        """Count the scheduled times after ``since`` and before ``before``, up to ``maximum``."""
        ticks = takewhile(before.__gt__, self.times_after(since))
        return sum(1 for _ in islice(ticks, maximum))

    def describe(self) -> str:
        """Return the rule in English words, without its zone."""
        rule = CronSim(self.expression, _ANY_TIME)
        minute, hour, days, month, weekdays = self.expression.split()
        # Unless one of the two day fields starts with *, a day needs to match only one of them.
        is_either = not (days.startswith("*") or weekdays.startswith("*"))
        if is_either and (rule.days >= set(range(1, 32)) or _is_every_weekday(rule)):
            rule = CronSim(f"{minute} {hour} * {month} *", _ANY_TIME)
        return rule.explain()

    def _fixed_ticks(self, instant: datetime) -> Iterator[datetime]:
        last = instant
        for wall in CronSim(self.expression, _wall(instant, self._zone)):
            tick = first_shown(wall, self._zone)
            # Several skipped times map to the same instant. And if ``instant`` is in the repetition
            # of an hour, that hour's times have already passed.
            if tick > last:
                last = tick
                yield tick

    def _running_ticks(self, instant: datetime) -> Iterator[datetime]:
        since: datetime | None = instant
        wall = _wall(instant, self._zone)
        while since is not None:
            since = yield from self._ticks_until_change(since, wall)
            if since is not None:
                wall = _wall(since, self._zone) - _SECOND

    def _ticks_until_change(
        self, since: datetime, wall: datetime
    ) -> Generator[datetime, None, datetime | None]:
        """Yield the scheduled times after local time ``wall``, and return the next clock change."""
        offset = _offset(since, self._zone)
        for shown in CronSim(self.expression, wall):
            tick = shown.replace(tzinfo=UTC) - offset
            change = _change(since, tick, self._zone)
            if change is not None:
                return change
            since = tick
            yield tick
        return None


def read_cron(text: str) -> str:
    """Convert a cron expression, as a user typed it, to the plain form that ``Cron`` takes.

    People also write ``@daily``, ``monday``, ``22-2`` and ``1, 15``. Only the plain form is stored,
    because pumps of every release can read it. Raises ``InvalidOption``.
    """
    typed = trim(text)
    words = re.sub(" ?, ?", ",", " ".join(_MACROS.get(typed.lower(), typed).upper().split()))
    fields = words.split()
    if len(fields) == len(_FIELDS):
        fields = [kind.respelled(each) for kind, each in zip(_FIELDS, fields, strict=True)]
    plain = text if fields == text.upper().split() else " ".join(fields)
    try:
        _fields(plain)
    except InvalidOption as error:
        raise InvalidOption("cron", text, error.hint) from None
    return plain


def short_name(word: str, names: tuple[str, ...]) -> str:
    """Return three letters of ``word`` if it abbreviates one of ``names``, otherwise ``word``."""
    return word[:_SHORT_NAME] if any(name.startswith(word) for name in names) else word


def _is_every_weekday(rule: CronSim) -> bool:
    return rule.weekdays >= set(range(1, 7)) and not rule.weekdays.isdisjoint({0, 7})


def read_zone(text: str) -> str:
    """Return the IANA name of a zone typed in any letter case. Raises ``InvalidOption``."""
    name = same_word(text, ["UTC"]) or trim(text)
    try:
        zone_of(name)
    except InvalidOption:
        name = same_word(name.replace(" ", "_"), _zone_names()) or text
        zone_of(name)
    return name


_zone_names = cache(available_timezones)


def zone_of(name: str) -> tzinfo:
    """Return the IANA time zone. Raises ``InvalidOption`` when there is none of that name."""
    if name == "UTC":
        return UTC  # needs no zone data, which a slim machine may not have
    try:
        if not _NO_ZONES.match(name):
            return ZoneInfo(name)
    except (ZoneInfoNotFoundError, ValueError, OSError):
        pass  # not there, not a name, or a directory
    raise InvalidOption(
        "timezone",
        name,
        'not found: use an IANA name like "Europe/Zurich" '
        "(if your system has no zone data, install the tzdata package)",
    )


def _fields(expression: str) -> list[str]:
    """Return the five fields in capitals. Raises ``InvalidOption``, naming the invalid field."""
    texts = expression.upper().split()
    if len(texts) != len(_FIELDS):
        raise InvalidOption("cron", expression, f"{_SHAPE}; this has {len(texts)}")
    if len(expression) > MAX_EXPRESSION_CHARS:
        hint = f"must have at most {MAX_EXPRESSION_CHARS} characters when it is written out"
        raise InvalidOption("cron", expression, hint)
    for kind, text in zip(_FIELDS, texts, strict=True):
        problem = kind.wrong(text)
        if problem is not None:
            raise InvalidOption("cron", expression, problem)
    try:
        walk = CronSim(expression, _ANY_TIME)
    except CronSimError as error:
        raise InvalidOption("cron", expression, _name_refused_field(str(error), texts)) from None
    if next(walk, None) is None:
        raise InvalidOption("cron", expression, "matches no day of the next 50 years")
    return texts


def _name_refused_field(problem: str, texts: list[str]) -> str:
    """Reword ``cronsim``'s error ``problem`` to name the invalid field, if there is one."""
    for kind, text in zip(_FIELDS, texts, strict=True):
        if problem == f"Bad {kind.name}":
            return kind.refuse(text)
    return problem


def _offset(instant: datetime, zone: tzinfo) -> timedelta:
    return instant.astimezone(zone).replace(tzinfo=UTC) - instant


def _wall(instant: datetime, zone: tzinfo) -> datetime:
    return instant.astimezone(zone).replace(tzinfo=None)


def first_shown(wall: datetime, zone: tzinfo) -> datetime:
    """Return the UTC time at which ``zone`` first reaches local time ``wall``, or skips it."""
    first = wall.replace(tzinfo=zone, fold=0).astimezone(UTC)
    if _wall(first, zone) == wall:
        return first
    # In a gap: read by the clocks after it, the time lies before the change, and vice versa.
    before = wall.replace(tzinfo=zone, fold=1).astimezone(UTC)
    return _change(before, first, zone) or first


def _change(since: datetime, until: datetime, zone: tzinfo) -> datetime | None:
    """Return the first clock change after ``since`` and up to ``until``, or ``None``."""
    offset = _offset(since, zone)
    while since < until:
        # No zone has changed its clocks to and fro within a day.
        step = min(since + _DAY, until)
        if _offset(step, zone) != offset:
            return _bisect(since, step, zone)
        since = step
    return None


def _bisect(since: datetime, until: datetime, zone: tzinfo) -> datetime:
    """Return the exact second of the only clock change between ``since`` and ``until``."""
    offset = _offset(since, zone)
    since = since.replace(microsecond=0)
    while until - since > _SECOND:
        middle = since + timedelta(seconds=(until - since) // _SECOND // 2)
        if _offset(middle, zone) == offset:
            since = middle
        else:
            until = middle
    return until
