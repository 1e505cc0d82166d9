"""The geometry and labels of bar charts. Templates draw them as SVG.

Coordinates are strings, because templates would localize numbers.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Iterator, Sequence
from datetime import datetime, timedelta
from typing import Final

from django.utils.formats import date_format
from django.utils.translation import gettext as _
from django.utils.translation import ngettext
from msgspec import Struct
from msgspec.structs import replace

from backwave_django import monitor
from backwave_django.core.lifecycle.states import JobState
from backwave_django.core.lifecycle.workflows import FAILURES
from backwave_django.monitor import LastHour, Minute, Run, Runs, ScheduleView
from backwave_django.monitor.health.overview import Mark

#: A bar and the gap after it.
STEP: Final = 10
GAP: Final = 2
HEIGHT: Final = 100
#: The minimum height of a bar, so that every number above zero is visible.
LEAST: Final = 3
#: The height of a number on a scale.
LEVEL_GAP: Final = 12
#: The maximum number of names in a title.
MAX_NAMED: Final = 10


class Bar(Struct, frozen=True):
    """One bar. ``kind`` is a CSS class, and ``title`` describes the bar."""

    x: str
    y: str
    width: str
    height: str
    kind: str
    title: str


class Chart(Struct, frozen=True):
    """A bar chart. ``label`` is its text alternative, and ``ticks`` label the horizontal axis."""

    width: str
    height: str
    label: str
    bars: tuple[Bar, ...]
    ticks: tuple[str, ...] = ()
    notes: tuple[str, ...] = ()
    #: The scale: how far down each of its lines is, and the number there.
    levels: tuple[tuple[str, str], ...] = ()


def bar(place: tuple[float, float], size: tuple[float, float], kind: str, title: str) -> Bar:
    """Return a bar whose upper left corner is at a place."""
    x, y, width, height = (f"{number:g}" for number in (*place, *size))
    return Bar(x, y, width, height, kind, title)


def clock_time(at: datetime) -> str:
    """Return a time of day in the user's zone."""
    return date_format(monitor.local(at), "TIME_FORMAT")


def activity_chart(activity: LastHour, marks: Sequence[Mark]) -> Chart | None:
    """Return the chart of the last hour: successes above the line, failures below it.

    Returns ``None`` if no job has ended in that hour.
    """
    minutes = activity.minutes
    above = max(minute.succeeded for minute in minutes)
    below = max(minute.failed for minute in minutes)
    if not above + below:
        return None
    scale = (HEIGHT - 2 * LEAST) / (above + below)
    line = HEIGHT - LEAST - below * scale if below else HEIGHT
    words = {"succeeded": activity.succeeded, "failed": activity.failed, "most": f"{above:,}"}
    label = _("%(succeeded)s jobs succeeded and %(failed)s failed in the last hour.") % words
    bars = [
        *_marks(marks, activity.since),
        *(
            each
            for place, minute in enumerate(minutes)
            for each in _ended(place, minute, line, scale)
        ),
    ]
    return Chart(
        width=f"{len(minutes) * STEP}",
        height=f"{HEIGHT}",
        label=label,
        bars=tuple(bars),
        ticks=tuple(clock_time(minute.at) for minute in minutes[:: len(minutes) // 4]),
        notes=tuple(f"{clock_time(mark.at)} {mark.text}" for mark in marks),
        levels=_levels((line - above * scale, above), (line + below * scale, below), (line, 0)),
    )


def _levels(*wanted: tuple[float, int]) -> tuple[tuple[str, str], ...]:
    """Return the lines of a scale, except for those that an earlier one would overlap."""
    kept: list[tuple[float, int]] = []
    for y, number in wanted:
        if all(abs(y - other) >= LEVEL_GAP for other, _number in kept):
            kept.append((y, number))
    return tuple((f"{y:g}%", f"{number:,}") for y, number in kept)


def _ended(place: int, minute: Minute, line: float, scale: float) -> Iterator[Bar]:
    x, width = place * STEP, STEP - GAP
    if not minute.known:
        title = _("Not counted: too many jobs have ended since then.")
        yield bar((x, 0), (STEP, HEIGHT), "unknown", title)
        return
    words = {
        "time": clock_time(minute.at),
        "succeeded": f"{minute.succeeded:,}",
        "failed": f"{minute.failed:,}",
    }
    title = _("%(time)s: %(succeeded)s succeeded, %(failed)s failed") % words
    if minute.succeeded:
        height = max(minute.succeeded * scale, LEAST)
        yield bar((x, line - height), (width, height), "good", title)
    if minute.failed:
        yield bar((x, line), (width, max(minute.failed * scale, LEAST)), "bad", title)


def _marks(marks: Iterable[Mark], since: datetime) -> Iterator[Bar]:
    for mark in marks:
        x = (mark.at - since).total_seconds() / 60 * STEP
        yield bar((x, 0), (1, HEIGHT), "mark", f"{clock_time(mark.at)} {mark.text}")


#: Failures are taller than successes, so that colour is not the only cue.
_RUN: Final = {"good": 10, "bad": 18, "open": 6}


def runs_chart(runs: Sequence[Run]) -> Chart | None:
    """Return the last runs of a schedule, the newest at the right end; ``None`` without any."""
    if not runs:
        return None
    bars = []
    for place, run in enumerate(reversed(runs)):
        kind = _kind(run.state)
        title = f"{monitor.local(run.scheduled_for):%Y-%m-%d %H:%M}: {run.label}"
        bars.append(bar((place * 8, 18 - _RUN[kind]), (6, _RUN[kind]), kind, title))
    states = Counter(run.label for run in runs)
    label = ", ".join(f"{number} {state}" for state, number in states.most_common())
    return Chart(f"{len(runs) * 8}", "18", label, tuple(bars))


def _kind(state: JobState) -> str:
    if state is JobState.SUCCEEDED:
        return "good"
    return "bad" if state in FAILURES else "open"


#: The height of the attempts chart, which fits a table row, and the minimum height of its failures.
_LINE: Final = 24
_MIN_FAILED_HEIGHT: Final = 1.5


def attempts_chart(periods: Sequence[Runs], *, zoom: int = 1) -> Chart | None:
    """Return how many attempts ended in each period, failures at the bottom; ``None`` without any.

    The newest period comes first in ``periods``, and last in the picture. ``zoom`` is how many
    times higher than a line the page draws it.
    """
    maximum = max(runs.number for runs in periods)
    if not maximum:
        return None
    bars = []
    for place, runs in enumerate(reversed(periods)):
        whole = max(_LINE * runs.number / maximum, LEAST / zoom) if runs.number else 0
        share = runs.failed / runs.number if runs.number else 0
        failed = min(max(whole * share, _MIN_FAILED_HEIGHT / zoom), whole) if share else 0
        title = f"{clock_time(runs.at)}: {_format_runs(runs.number, runs.failed)}"
        if whole > failed:
            bars.append(bar((place * 6, _LINE - whole), (5, whole - failed), "good", title))
        if failed:
            bars.append(bar((place * 6, _LINE - failed), (5, failed), "bad", title))
    label = _format_runs(*map(sum, zip(*((e.number, e.failed) for e in periods), strict=True)))
    return Chart(f"{len(periods) * 6}", f"{_LINE}", label, tuple(bars))


def hours_chart(hours: Sequence[Runs]) -> Chart | None:
    """Return ``attempts_chart`` of a day, with the time of every sixth hour below it."""
    chart = attempts_chart(hours, zoom=5) if hours else None
    return chart and replace(
        chart,
        ticks=tuple(clock_time(runs.at) for runs in hours[::-6]),
        levels=_levels((0, max(runs.number for runs in hours)), (HEIGHT, 0)),
    )


def _format_runs(number: int, failed: int) -> str:
    if not failed:
        return ngettext("%(number)s run", "%(number)s runs", number) % {"number": f"{number:,}"}
    text = ngettext(
        "%(number)s run, %(failed)s failed", "%(number)s runs, %(failed)s failed", number
    )
    return text % {"number": f"{number:,}", "failed": f"{failed:,}"}


#: The strip of a day has a bar for each quarter of an hour.
QUARTER: Final = timedelta(minutes=15)
QUARTERS: Final = 96
HOURS: Final = 24
STRIP: Final = 40


def day_chart(schedules: Iterable[ScheduleView], *, clock: datetime) -> Chart | None:
    """Return how many runs begin in each quarter of the next 24 hours; ``None`` without any.

    Schedules that run every hour are left out and only counted: they would hide the others.
    """
    begin = clock.replace(minute=clock.minute // 15 * 15, second=0, microsecond=0)
    end = begin + QUARTERS * QUARTER
    names: dict[int, list[str]] = {}
    frequent = 0
    for view in schedules:
        runs = monitor.next_runs(view, clock=clock, count=HOURS, until=end)
        if len(runs) == HOURS:
            frequent += 1
            continue
        for run in runs:
            names.setdefault(min(int((run - begin) / QUARTER), QUARTERS - 1), []).append(
                view.schedule.name
            )
    if not names:
        return None
    maximum = max(names, key=lambda place: len(names[place]))
    bars = []
    for place, found in sorted(names.items()):
        height = max(STRIP * len(found) / len(names[maximum]), LEAST)
        title = f"{clock_time(begin + place * QUARTER)}: {_join_names(found)}"
        bars.append(bar((place * STEP, STRIP - height), (STEP - GAP, height), "plan", title))
    words = {"count": len(names[maximum]), "time": clock_time(begin + maximum * QUARTER)}
    text = ngettext(
        "At most %(count)d run begins within 15 minutes.",
        "The busiest time is %(time)s: %(count)d runs begin within 15 minutes.",
        len(names[maximum]),
    )
    notes = [text % words]
    if frequent:
        text = ngettext(
            "%(count)d schedule that runs every hour or more often is not shown.",
            "%(count)d schedules that run every hour or more often are not shown.",
            frequent,
        )
        notes.append(text % {"count": frequent})
    return Chart(
        width=f"{QUARTERS * STEP}",
        height=f"{STRIP}",
        label=notes[0],
        bars=tuple(bars),
        ticks=tuple(clock_time(begin + hours * 4 * QUARTER) for hours in range(0, HOURS, 6)),
        notes=tuple(notes),
    )


def _join_names(names: Sequence[str]) -> str:
    """Return the first names, and how many others there are."""
    shown = ", ".join(names[:MAX_NAMED])
    return f"{shown} +{len(names) - MAX_NAMED}" if len(names) > MAX_NAMED else shown
