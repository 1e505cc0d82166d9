"""The geometry and labels of bar charts. Templates draw them as SVG.

Coordinates are strings, because templates would localize numbers.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterable, Sequence
from datetime import datetime, timedelta
from typing import Final

from django.utils.formats import date_format
from django.utils.translation import gettext as _
from django.utils.translation import ngettext
from msgspec import Struct
from msgspec.structs import replace

from backwave_django import monitor
from backwave_django.admin.display import cells
from backwave_django.core.lifecycle.states import JobState
from backwave_django.core.lifecycle.workflows import FAILURES
from backwave_django.monitor import History, Run, Runs, ScheduleView
from backwave_django.monitor.formats import format_number
from backwave_django.monitor.health.overview import Mark

#: A bar and the gap after it.
STEP: Final = 10
GAP: Final = 2
HEIGHT: Final = 100
#: The minimum height of a bar, so that every number above zero is visible.
LEAST: Final = 3
#: The largest ratio between the two sides of the zero line, so that their labels do not overlap.
MAX_RATIO: Final = 6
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
    #: The lines of the vertical scale, each with its distance from the top and its label.
    levels: tuple[tuple[str, str], ...] = ()


def bar(place: tuple[float, float], size: tuple[float, float], kind: str, title: str) -> Bar:
    """Return a bar whose upper left corner is at ``place``."""
    x, y, width, height = (f"{number:g}" for number in (*place, *size))
    return Bar(x, y, width, height, kind, title)


def clock_time(at: datetime) -> str:
    """Return a time of day in the user's zone."""
    return date_format(monitor.local(at), "TIME_FORMAT")


def time_in(history: History, at: datetime) -> str:
    """Return a time of day, with the day if ``history`` covers more than 24 hours."""
    if history.span.steps * history.span.step <= timedelta(days=1):
        return clock_time(at)
    return f"{date_format(monitor.local(at), 'D j')}, {clock_time(at)}"


def activity_chart(history: History, marks: Sequence[Mark]) -> Chart:
    """Return the chart of attempts: successes above the zero line, failures below it."""
    good = max(runs.succeeded for runs in history.periods)
    bad = max(runs.failed for runs in history.periods)
    above, below = (most and max(most, max(good, bad) // MAX_RATIO + 1) for most in (good, bad))
    scale = (HEIGHT - 2 * LEAST) / (above + below or 1)
    line = HEIGHT - LEAST - below * scale if below else HEIGHT
    bars = []
    for place, runs in enumerate(reversed(history.periods)):
        title = f"{time_in(history, runs.at)}: {_format_ends(runs)}"
        for kind, number in (("good", runs.succeeded), ("bad", runs.failed)):
            if number:
                height = max(number * scale, LEAST)
                y = line - height if kind == "good" else line
                bars.append(bar((place * STEP, y), (STEP - 1, height), kind, title))
    notes = tuple(f"{time_in(history, mark.at)} {mark.text}" for mark in marks)
    for mark, note in zip(marks, notes, strict=True):
        x = (mark.at - history.total.at) / history.span.step * STEP
        bars.append(bar((x, 0), (history.span.steps / 50, HEIGHT), "mark", note))
    # A side that was enlarged has no label, because readers would take the label for a count.
    sides = ((good, above, -scale), (bad, below, scale))
    levels = {line + n * unit: format_number(n) for n, room, unit in sides if n == room} | {
        line: "0"
    }
    return replace(_over_time(history, _format_ends(history.total), bars, levels), notes=notes)


def lengths_chart(history: History, length: Callable[[Runs, float], timedelta | None]) -> Chart:
    """Return a chart of the median and p95 for each period of ``length``: wait or run time."""

    def describe(runs: Runs) -> str:
        return f"p50 {cells.duration(length(runs, 0.5))}, p95 {cells.duration(length(runs, 0.95))}"

    longest = max(length(runs, 0.95) or timedelta.resolution for runs in history.periods)
    bars = []
    for place, runs in enumerate(reversed(history.periods)):
        title = f"{time_in(history, runs.at)}: {describe(runs)}"
        for kind, share in (("tail", 0.95), ("plan", 0.5)):
            if found := length(runs, share):
                height = max(HEIGHT * found / longest, 1)
                bars.append(bar((place * STEP, HEIGHT - height), (STEP - 1, height), kind, title))
    levels = {0.0: cells.duration(longest), HEIGHT: "0"}
    return _over_time(history, describe(history.total), bars, levels)


def _over_time(history: History, label: str, bars: list[Bar], levels: dict[float, str]) -> Chart:
    return Chart(
        width=f"{history.span.steps * STEP}",
        height=f"{HEIGHT}",
        label=label,
        bars=tuple(bars),
        ticks=tuple(time_in(history, e.at) for e in history.periods[:: -history.span.steps // 4]),
        levels=tuple((f"{y:g}%", text) for y, text in levels.items()),
    )


def _format_ends(runs: Runs) -> str:
    words = {"succeeded": format_number(runs.succeeded), "failed": format_number(runs.failed)}
    return _("%(succeeded)s succeeded, %(failed)s failed") % words


#: Failures are taller than successes, so that colour is not the only cue.
_RUN: Final = {"good": 10, "bad": 18, "open": 6}


def runs_chart(runs: Sequence[Run]) -> Chart | None:
    """Return the chart of a schedule's last runs, oldest first; ``None`` without runs."""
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


def attempts_chart(history: History) -> Chart | None:
    """Return a small chart of the attempts and failures in each period; ``None`` without any."""
    periods = history.periods
    maximum = max(runs.number for runs in periods)
    if not maximum:
        return None
    bars = []
    for place, runs in enumerate(reversed(periods)):
        whole = max(_LINE * runs.number / maximum, LEAST) if runs.number else 0
        share = runs.failed / runs.number if runs.number else 0
        failed = min(max(whole * share, _MIN_FAILED_HEIGHT), whole) if share else 0
        title = f"{time_in(history, runs.at)}: {_format_runs(runs.number, runs.failed)}"
        if whole > failed:
            bars.append(bar((place * 6, _LINE - whole), (5, whole - failed), "good", title))
        if failed:
            bars.append(bar((place * 6, _LINE - failed), (5, failed), "bad", title))
    label = _format_runs(history.total.number, history.total.failed)
    return Chart(f"{len(periods) * 6}", f"{_LINE}", label, tuple(bars))


def _format_runs(number: int, failed: int) -> str:
    if not failed:
        return ngettext("%(number)s run", "%(number)s runs", number) % {
            "number": format_number(number)
        }
    text = ngettext(
        "%(number)s run, %(failed)s failed", "%(number)s runs, %(failed)s failed", number
    )
    return text % {"number": format_number(number), "failed": format_number(failed)}


#: The strip of a day has a bar for each quarter of an hour.
QUARTER: Final = timedelta(minutes=15)
QUARTERS: Final = 96
HOURS: Final = 24
STRIP: Final = 40


def day_chart(schedules: Iterable[ScheduleView], *, clock: datetime) -> Chart | None:
    """Return the chart of scheduled runs in the next 24 hours; ``None`` without any.

    Schedules that run at least every hour are only counted, because their bars would hide all
    others.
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
    shown = ", ".join(names[:MAX_NAMED])
    return f"{shown} +{len(names) - MAX_NAMED}" if len(names) > MAX_NAMED else shown
