"""The state of the whole system as data, for ``backwave_status`` and ``backwave.status()``."""

from __future__ import annotations

from datetime import datetime, timedelta
from typing import Any

from backwave_django.monitor.health.alerts import alerts, read_alert_inputs
from backwave_django.monitor.pumps import PumpView, group_health
from backwave_django.monitor.queues import QueueView
from backwave_django.monitor.stats.attempts import attempts_since
from backwave_django.monitor.stats.counts import job_counts


def status(*, clock: datetime) -> dict[str, Any]:
    """Return alerts, queues, pumps and job counts, as values that JSON can hold."""
    seen = read_alert_inputs(clock=clock)
    problems, pumps = alerts(clock=clock, seen=seen), seen.pumps
    return {
        "healthy": not any(alert.severe for alert in problems),
        "alerts": [alert._asdict() for alert in problems],
        "queues": [_queue_json(view) for view in seen.queues],
        "groups": group_health(pumps),
        "pumps": [_pump(view) for view in pumps],
        "attempts_last_hour": attempts_since(clock - timedelta(hours=1)),
        "jobs": {state: count._asdict() for state, count in job_counts().items()},
    }


def _queue_json(view: QueueView) -> dict[str, object]:
    counts = view.counts
    return {
        "name": view.name,
        "paused": view.paused,
        "limit": view.cap.number,
        "rate": view.cap.rate and str(view.cap.rate),
        "next_token": view.next_token and view.next_token.isoformat(),
        "window": view.window,
        "opens_at": view.opens_at and view.opens_at.isoformat(),
        "set_by": dict(view.sources),
        "running": counts.running._asdict(),
        "due": counts.due._asdict(),
        "later": counts.later._asdict(),
        "oldest_due": counts.oldest_due and counts.oldest_due.isoformat(),
        "pumps": len(view.pumps),
    }


def _pump(view: PumpView) -> dict[str, object]:
    pump = view.pump
    return {
        "id": str(pump.pk),
        "group": pump.group,
        "hostname": pump.hostname,
        "pid": pump.pid,
        "version": pump.version,
        "queues": pump.queues,
        "pulse": view.pulse,
        "silent_seconds": view.silent.total_seconds(),
        "executing": pump.executing,
        "slots": pump.pool_size,
        "settings": pump.settings or {},
    }
