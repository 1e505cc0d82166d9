"""The geometry and labels of bar charts. Templates draw them as SVG.

Coordinates are strings, because templates would localize numbers.

An ``AttemptHistory`` lists its periods newest first, so the charts draw them in reverse. As in all
SVG, ``y`` grows downwards.
"""

from collections import Counter
from collections.abc import Callable, Iterable, Mapping, Sequence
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
from backwave_django.core.lifecycle.workflows import FAILED_STATES
from backwave_django.monitor import AttemptHistory, AttemptStats, ScheduledRun, ScheduleView
from backwave_django.monitor.formats import format_number
from backwave_django.monitor.health.overview import ChartMarker

#: A bar and the gap after it.
BAR_PITCH: Final = 10
BAR_GAP: Final = 2
CHART_HEIGHT: Final = 100
#: The minimum height of a bar, so that every number above zero is visible.
MIN_BAR_HEIGHT: Final = 3
#: The largest ratio between the two sides of the zero line, so that their labels do not overlap.
MAX_AXIS_RATIO: Final = 6
#: The maximum number of names in a title.
MAX_NAMES_IN_TITLE: Final = 10


class Bar(Struct, frozen=True):
    """One bar. ``kind`` is a CSS class, and ``title`` describes the bar."""

    x: str
    y: str
    width: str
    height: str
    kind: str
    title: str


class Chart(Struct, frozen=True):
    """A bar chart.

    ``label`` is its text alternative, and ``ticks`` label the horizontal axis.
    """

    width: str
    height: str
    label: str
    bars: tuple[Bar, ...]
    ticks: tuple[str, ...] = ()
    notes: tuple[str, ...] = ()
    #: The lines of the vertical scale, each with its distance from the top and its label.
    levels: tuple[tuple[str, str], ...] = ()


def make_bar(
    position: tuple[float, float], size: tuple[float, float], kind: str, title: str
) -> Bar:
    """Return a bar whose upper left corner is at ``position``."""
    x, y, width, height = (f"{number:g}" for number in (*position, *size))
    return Bar(x, y, width, height, kind, title)


def format_time_of_day(moment: datetime) -> str:
    """Return a time of day in the user's zone."""
    return date_format(monitor.to_local_time(moment), "TIME_FORMAT")


def format_period_time(history: AttemptHistory, moment: datetime) -> str:
    """Return a time of day, with the day if ``history`` covers more than 24 hours."""
    if history.span.steps * history.span.step <= timedelta(days=1):
        return format_time_of_day(moment)
    return f"{date_format(monitor.to_local_time(moment), 'D j')}, {format_time_of_day(moment)}"


def activity_chart(history: AttemptHistory, markers: Sequence[ChartMarker]) -> Chart:
    """Return the chart of attempts: successes above the zero line, failures below it."""
    max_succeeded = max(runs.succeeded for runs in history.periods)
    max_failed = max(runs.failed for runs in history.periods)
    # These are the counts that fit above and below the zero line. An empty side gets no room, and a
    # side that is much smaller than the other is enlarged.
    min_side = max(max_succeeded, max_failed) // MAX_AXIS_RATIO + 1
    above = max(max_succeeded, min_side) if max_succeeded else 0
    below = max(max_failed, min_side) if max_failed else 0
    # Each side has a margin, because a tiny bar is stretched to the minimum height.
    scale = (CHART_HEIGHT - 2 * MIN_BAR_HEIGHT) / (above + below or 1)
    zero_line = CHART_HEIGHT - MIN_BAR_HEIGHT - below * scale if below else CHART_HEIGHT
    bars = []
    for index, runs in enumerate(reversed(history.periods)):
        title = (
            f"{format_period_time(history, runs.at)}: {_format_success_and_failure_counts(runs)}"
        )
        for kind, number in (("good", runs.succeeded), ("bad", runs.failed)):
            if number:
                height = max(number * scale, MIN_BAR_HEIGHT)
                y = zero_line - height if kind == "good" else zero_line
                bars.append(make_bar((index * BAR_PITCH, y), (BAR_PITCH - 1, height), kind, title))
    notes = tuple(f"{format_period_time(history, marker.at)} {marker.text}" for marker in markers)
    # A marker is a thin line of full height, at the time of something that happened. Its width is a
    # fixed fraction of the chart's.
    marker_width = history.span.steps / 50
    for marker, note in zip(markers, notes, strict=True):
        x = (marker.at - history.total.at) / history.span.step * BAR_PITCH
        bars.append(make_bar((x, 0), (marker_width, CHART_HEIGHT), "mark", note))
    # The scale has a line at zero, and one at the peak of each side. A side that was enlarged gets
    # none, because readers would take its label for a count.
    levels: dict[float, str] = {}
    if max_succeeded == above:
        levels[zero_line - max_succeeded * scale] = format_number(max_succeeded)
    if max_failed == below:
        levels[zero_line + max_failed * scale] = format_number(max_failed)
    levels[zero_line] = "0"
    return replace(
        _build_time_series_chart(
            history, _format_success_and_failure_counts(history.total), bars, levels
        ),
        notes=notes,
    )


def duration_percentiles_chart(
    history: AttemptHistory, length: Callable[[AttemptStats, float], timedelta | None]
) -> Chart:
    """Return a chart of the median and 95th percentile of a duration in each period.

    ``length`` selects the duration: wait time or run time.
    """

    def describe(runs: AttemptStats) -> str:
        p50, p95 = (cells.format_short_duration(length(runs, part)) for part in (0.5, 0.95))
        return f"p50 {p50}, p95 {p95}"

    # A period without attempts counts as a microsecond, so that nothing is divided by zero.
    longest = max(length(runs, 0.95) or timedelta.resolution for runs in history.periods)
    bars = []
    for index, runs in enumerate(reversed(history.periods)):
        title = f"{format_period_time(history, runs.at)}: {describe(runs)}"
        # The bar of the median is drawn over that of the 95th percentile. A kind is a CSS class.
        for kind, quantile in (("tail", 0.95), ("plan", 0.5)):
            if period_length := length(runs, quantile):
                height = max(CHART_HEIGHT * period_length / longest, 1)
                bars.append(
                    make_bar(
                        (index * BAR_PITCH, CHART_HEIGHT - height),
                        (BAR_PITCH - 1, height),
                        kind,
                        title,
                    )
                )
    levels = {0.0: cells.format_short_duration(longest), CHART_HEIGHT: "0"}
    return _build_time_series_chart(history, describe(history.total), bars, levels)


def _build_time_series_chart(
    history: AttemptHistory, label: str, bars: list[Bar], levels: dict[float, str]
) -> Chart:
    # Four evenly spaced periods get a label. The negative step begins with the oldest.
    labelled_periods = history.periods[:: -history.span.steps // 4]
    return Chart(
        width=f"{history.span.steps * BAR_PITCH}",
        height=f"{CHART_HEIGHT}",
        label=label,
        bars=tuple(bars),
        ticks=tuple(format_period_time(history, period.at) for period in labelled_periods),
        levels=tuple((f"{y:g}%", text) for y, text in levels.items()),
    )


def _format_success_and_failure_counts(runs: AttemptStats) -> str:
    params = {"succeeded": format_number(runs.succeeded), "failed": format_number(runs.failed)}
    return _("%(succeeded)s succeeded, %(failed)s failed") % params


#: Failures are taller than successes, so that colour is not the only cue.
_RUN_BAR_HEIGHTS: Final = {"good": 10, "bad": 18, "open": 6}
_RUN_CHART_HEIGHT: Final = max(_RUN_BAR_HEIGHTS.values())
_RUN_BAR_WIDTH: Final = 6
_RUN_BAR_PITCH: Final = _RUN_BAR_WIDTH + BAR_GAP


def recent_runs_chart(runs: Sequence[ScheduledRun]) -> Chart | None:
    """Return the chart of a schedule's last runs, oldest first.

    Returns ``None`` if there are no runs.
    """
    if not runs:
        return None
    bars = []
    for index, run in enumerate(reversed(runs)):
        kind = _css_class_for_state(run.state)
        title = f"{monitor.to_local_time(run.scheduled_for):%Y-%m-%d %H:%M}: {run.label}"
        height = _RUN_BAR_HEIGHTS[kind]
        position = (index * _RUN_BAR_PITCH, _RUN_CHART_HEIGHT - height)
        bars.append(make_bar(position, (_RUN_BAR_WIDTH, height), kind, title))
    states = Counter(run.label for run in runs)
    label = ", ".join(f"{number} {state}" for state, number in states.most_common())
    return Chart(f"{len(runs) * _RUN_BAR_PITCH}", f"{_RUN_CHART_HEIGHT}", label, tuple(bars))


def _css_class_for_state(state: JobState) -> str:
    if state is JobState.SUCCEEDED:
        return "good"
    return "bad" if state in FAILED_STATES else "open"


#: The height of the attempts chart, which fits a table row, and the minimum height of its failures.
_SPARKLINE_HEIGHT: Final = 24
_MIN_FAILED_HEIGHT: Final = 1.5
_SPARKLINE_BAR_WIDTH: Final = 5
_SPARKLINE_BAR_PITCH: Final = 6


def attempts_sparkline(history: AttemptHistory) -> Chart | None:
    """Return a sparkline of the attempts and failures in each period.

    Returns ``None`` if there were no attempts.
    """
    periods = history.periods
    maximum = max(runs.number for runs in periods)
    if not maximum:
        return None
    bars = []
    for index, runs in enumerate(reversed(periods)):
        total_height = (
            max(_SPARKLINE_HEIGHT * runs.number / maximum, MIN_BAR_HEIGHT) if runs.number else 0
        )
        failure_ratio = runs.failed / runs.number if runs.number else 0
        failed_height = 0.0
        if failure_ratio:
            failed_height = min(max(total_height * failure_ratio, _MIN_FAILED_HEIGHT), total_height)
        title = (
            f"{format_period_time(history, runs.at)}: {_format_run_count(runs.number, runs.failed)}"
        )
        # The failures are the lower part of the period's bar, and the other attempts the upper.
        x = index * _SPARKLINE_BAR_PITCH
        if total_height > failed_height:
            size = (_SPARKLINE_BAR_WIDTH, total_height - failed_height)
            bars.append(make_bar((x, _SPARKLINE_HEIGHT - total_height), size, "good", title))
        if failed_height:
            size = (_SPARKLINE_BAR_WIDTH, failed_height)
            bars.append(make_bar((x, _SPARKLINE_HEIGHT - failed_height), size, "bad", title))
    label = _format_run_count(history.total.number, history.total.failed)
    return Chart(
        f"{len(periods) * _SPARKLINE_BAR_PITCH}", f"{_SPARKLINE_HEIGHT}", label, tuple(bars)
    )


def _format_run_count(number: int, failed: int) -> str:
    if not failed:
        return ngettext("%(number)s run", "%(number)s runs", number) % {
            "number": format_number(number)
        }
    text = ngettext(
        "%(number)s run, %(failed)s failed", "%(number)s runs, %(failed)s failed", number
    )
    return text % {"number": format_number(number), "failed": format_number(failed)}


#: The chart of upcoming runs covers a day, with a bar for each quarter of an hour.
QUARTER_HOUR: Final = timedelta(minutes=15)
QUARTER_HOURS_PER_DAY: Final = 96
HOURS_PER_DAY: Final = 24
DAY_CHART_HEIGHT: Final = 40


def _build_upcoming_run_bars(names: Mapping[int, list[str]], *, begin: datetime) -> tuple[Bar, ...]:
    """Return a bar for each quarter of an hour after ``begin`` in which ``names`` has schedules."""
    most_runs = max(map(len, names.values()))
    bars = []
    for index, schedule_names in sorted(names.items()):
        height = max(DAY_CHART_HEIGHT * len(schedule_names) / most_runs, MIN_BAR_HEIGHT)
        title = f"{format_time_of_day(begin + index * QUARTER_HOUR)}: {_join_names(schedule_names)}"
        bars.append(
            make_bar(
                (index * BAR_PITCH, DAY_CHART_HEIGHT - height),
                (BAR_PITCH - BAR_GAP, height),
                "plan",
                title,
            )
        )
    return tuple(bars)


def upcoming_runs_chart(schedules: Iterable[ScheduleView], *, clock: datetime) -> Chart | None:
    """Return the chart of scheduled runs in the next 24 hours; ``None`` without any.

    Schedules that run at least every hour are only counted, because their bars would hide all
    others.
    """
    begin = clock.replace(minute=clock.minute // 15 * 15, second=0, microsecond=0)
    end = begin + QUARTER_HOURS_PER_DAY * QUARTER_HOUR
    names: dict[int, list[str]] = {}
    frequent_count = 0
    for view in schedules:
        runs = monitor.next_runs(view, clock=clock, count=HOURS_PER_DAY, until=end)
        # With 24 runs in a day, the schedule counts as hourly or more frequent.
        if len(runs) == HOURS_PER_DAY:
            frequent_count += 1
            continue
        for run in runs:
            quarter_hour = min(int((run - begin) / QUARTER_HOUR), QUARTER_HOURS_PER_DAY - 1)
            names.setdefault(quarter_hour, []).append(view.schedule.name)
    if not names:
        return None
    busiest_index = max(names, key=lambda index: len(names[index]))
    params = {
        "count": len(names[busiest_index]),
        "time": format_time_of_day(begin + busiest_index * QUARTER_HOUR),
    }
    text = ngettext(
        "At most %(count)d run starts within 15 minutes.",
        "The busiest time is %(time)s: %(count)d runs start within 15 minutes.",
        len(names[busiest_index]),
    )
    notes = [text % params]
    if frequent_count:
        text = ngettext(
            "%(count)d schedule that runs every hour or more often is not shown.",
            "%(count)d schedules that run every hour or more often are not shown.",
            frequent_count,
        )
        notes.append(text % {"count": frequent_count})
    return Chart(
        width=f"{QUARTER_HOURS_PER_DAY * BAR_PITCH}",
        height=f"{DAY_CHART_HEIGHT}",
        label=notes[0],
        bars=_build_upcoming_run_bars(names, begin=begin),
        ticks=tuple(
            format_time_of_day(begin + timedelta(hours=hours))
            for hours in range(0, HOURS_PER_DAY, 6)
        ),
        notes=tuple(notes),
    )


def _join_names(names: Sequence[str]) -> str:
    joined = ", ".join(names[:MAX_NAMES_IN_TITLE])
    if len(names) > MAX_NAMES_IN_TITLE:
        return f"{joined} +{len(names) - MAX_NAMES_IN_TITLE}"
    return joined
