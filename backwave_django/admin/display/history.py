"""The charts and figures of attempts over time, which several pages share."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

from django.http import HttpRequest
from msgspec import Struct

from backwave_django import monitor
from backwave_django.admin.display import cells, charts
from backwave_django.conf import get_config
from backwave_django.monitor.formats import format_number
from backwave_django.monitor.health.overview import Mark


class Figures(Struct, frozen=True):
    """The statistics of a period as strings.

    Each pair is the median and the 95th percentile.
    """

    number: str
    failed: str
    bad: bool
    waited: tuple[str, str]
    ran: tuple[str, str]


def figures(runs: monitor.Runs) -> Figures:
    """Return the statistics of the attempts in one period, formatted for display."""
    return Figures(
        number=format_number(runs.number),
        failed=cells.share(runs.failed, runs.number),
        bad=runs.failed > 0,
        waited=(cells.duration(runs.waited(0.5)), cells.duration(runs.waited(0.95))),
        ran=(cells.duration(runs.ran(0.5)), cells.duration(runs.ran(0.95))),
    )


def chosen_span(request: HttpRequest, *, default: str = "24h") -> monitor.Span:
    """Return the time span of the charts, from the query parameter ``span`` or the default."""
    return monitor.SPANS.get(request.GET.get("span", ""), monitor.SPANS[default])


def span_context(span: monitor.Span) -> dict[str, Any]:
    """Return the template context for the time span links.

    It includes the retention period if that is shorter than the span.
    """
    retention = get_config().retention.attempt_counts
    is_truncated = retention is not None and retention < span.steps * span.step
    spans = monitor.SPANS.values()
    return {"span": span, "spans": spans, "kept": cells.duration(retention) if is_truncated else ""}


def context(history: monitor.History, marks: Sequence[Mark] = ()) -> dict[str, Any]:
    """Return the context of the ``history.html`` template, in the figures folder."""
    periods = [runs for runs in history.periods if runs.number]
    return {
        **span_context(history.span),
        "step": cells.duration(history.span.step),
        "chart": charts.activity_chart(history, marks),
        "waits": charts.lengths_chart(history, monitor.Runs.waited),
        "durations": charts.lengths_chart(history, monitor.Runs.ran),
        "total": figures(history.total),
        "periods": [(charts.time_in(history, runs.at), figures(runs)) for runs in periods],
    }
