"""The charts and figures of attempts over time, which several pages share."""

from collections.abc import Sequence
from typing import Any

from django.http import HttpRequest
from msgspec import Struct

from backwave_django import monitor
from backwave_django.admin.display import cells, charts
from backwave_django.conf import get_config
from backwave_django.monitor.formats import format_number
from backwave_django.monitor.health.overview import ChartMarker


class FormattedAttemptStats(Struct, frozen=True):
    """The statistics of a period as strings.

    Each pair is the median and the 95th percentile.
    """

    number: str
    failed: str
    bad: bool
    waited: tuple[str, str]
    ran: tuple[str, str]


def format_attempt_stats(runs: monitor.AttemptStats) -> FormattedAttemptStats:
    """Return the statistics of the attempts in one period, formatted for display."""
    return FormattedAttemptStats(
        number=format_number(runs.number),
        failed=cells.format_percentage(runs.failed, runs.number),
        bad=runs.failed > 0,
        waited=(
            cells.format_short_duration(runs.wait_time_percentile(0.5)),
            cells.format_short_duration(runs.wait_time_percentile(0.95)),
        ),
        ran=(
            cells.format_short_duration(runs.run_time_percentile(0.5)),
            cells.format_short_duration(runs.run_time_percentile(0.95)),
        ),
    )


def get_requested_span(request: HttpRequest, *, default: str = "24h") -> monitor.TimeSpan:
    """Return the time span of the charts, from the query parameter ``span`` or the default."""
    return monitor.SPANS.get(request.GET.get("span", ""), monitor.SPANS[default])


def time_span_links_context(span: monitor.TimeSpan) -> dict[str, Any]:
    """Return the template context for the time span links.

    It includes the retention period if that is shorter than the span.
    """
    retention = get_config().retention.attempt_counts
    is_truncated = retention is not None and retention < span.steps * span.step
    spans = monitor.SPANS.values()
    return {
        "span": span,
        "spans": spans,
        "kept": cells.format_short_duration(retention) if is_truncated else "",
    }


def history_charts_context(
    history: monitor.AttemptHistory, markers: Sequence[ChartMarker] = ()
) -> dict[str, Any]:
    """Return the context of the ``history.html`` template, in the figures folder."""
    periods = [runs for runs in history.periods if runs.number]
    return {
        **time_span_links_context(history.span),
        "step": cells.format_short_duration(history.span.step),
        "chart": charts.activity_chart(history, markers),
        "waits": charts.duration_percentiles_chart(
            history, monitor.AttemptStats.wait_time_percentile
        ),
        "durations": charts.duration_percentiles_chart(
            history, monitor.AttemptStats.run_time_percentile
        ),
        "total": format_attempt_stats(history.total),
        "periods": [
            (charts.format_period_time(history, runs.at), format_attempt_stats(runs))
            for runs in periods
        ],
    }
