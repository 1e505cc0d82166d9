"""Metrics for monitoring systems: the pumps, their backlog, and how attempts ended.

All numbers come from the database, so that any process can report them, even without a pump.
Their labels are names from code and settings: states, queues, groups and job types.
"""

from collections import Counter, defaultdict
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from datetime import datetime
from typing import Any, Final

from backwave_django.conf import get_config
from backwave_django.core.lifecycle.attempt_counts import ALL_TIME, STEPS, UNKNOWN_TYPE
from backwave_django.core.lifecycle.outcomes import NOT_STARTED
from backwave_django.jobs.declare.registry import registry
from backwave_django.jobs.ports import Alert
from backwave_django.models import AttemptCount, Pump
from backwave_django.monitor.database import read_in_time
from backwave_django.monitor.health.alerts import alerts, read_alert_inputs
from backwave_django.monitor.health.openmetrics import Metric, MetricSample, histogram, written
from backwave_django.monitor.health.standstill import Movement
from backwave_django.monitor.pumps import ENDED, GroupHealth, PumpView, group_health
from backwave_django.monitor.queues import QueueView
from backwave_django.monitor.stats.counts import job_counts, type_counts

_STEPS: Final = range(len(STEPS) + 1)
#: These are added up over the running pumps of each group.
_OF_PUMPS: Final[tuple[tuple[str, str, Callable[[Pump], float]], ...]] = (
    ("pumps", "Running pumps.", lambda _pump: 1),
    ("slots", "Slots of running pumps.", lambda pump: pump.pool_size),
    ("slots_in_use", "Slots that run a job.", lambda pump: pump.executing),
    ("database_calls_per_second", "Database calls of pumps.", lambda pump: pump.call_rate),
    (
        "database_load",
        "Pumps that are in a database call, on average.",
        lambda pump: pump.call_share,
    ),
    ("notifications_per_second", "Wake-up notifications received.", lambda pump: pump.hint_rate),
)


def metrics_text() -> str:
    """Return all metrics as an OpenMetrics document. Raises ``StatementTimeout`` after 3 s."""
    return read_in_time(lambda clock: written(list(_metrics(clock))))


def _metrics(clock: datetime) -> Iterator[Metric]:
    seen = read_alert_inputs(clock=clock)
    yield from _health(alerts(clock=clock, seen=seen))
    yield from _jobs(seen.queues, clock)
    yield _types()
    yield from _pump_metrics(seen.pumps)
    wanted = slots_wanted(seen.queues, Movement(seen.queues, seen.pumps, clock=clock))
    meaning = "Slots that the group could use now. Incomplete above 10000 jobs in a queue."
    yield _gauge("slots_wanted", meaning, "group", wanted)
    yield from _attempts()


def _gauge(name: str, meaning: str, label: str, values: Mapping[Any, float]) -> Metric:
    samples = [MetricSample({label: key}, value) for key, value in values.items()]
    return Metric(f"backwave_{name}", "gauge", meaning, samples)


def _health(found: Sequence[Alert]) -> Iterator[Metric]:
    healthy = MetricSample({}, int(not any(alert.severe for alert in found)))
    yield Metric("backwave_healthy", "gauge", "1 while the health check passes.", [healthy])
    counts = Counter((alert.code, str(alert.severe).lower()) for alert in found)
    samples = [
        MetricSample({"code": code, "severe": is_so}, n) for (code, is_so), n in counts.items()
    ]
    yield Metric("backwave_alerts", "gauge", "Alerts. Severe ones fail the health check.", samples)


def slots_wanted(queues: Sequence[QueueView], movement: Movement) -> dict[str, int]:
    """Return for each worker group how many slots its queues could use now.

    This counts running jobs, and the due jobs that pauses, windows and limits would let start. A
    queue that several groups serve counts for each of them.
    """
    waiting = [queue for queue in queues if queue.groups and queue.counts.due and _is_open(queue)]
    due = dict(movement.startable(waiting))
    wanted = {queue.name: _wanted(queue, due.get(queue.name, 0)) for queue in queues}
    return {
        group.name: sum(wanted.get(queue, 0) for queue in group.queues)
        for group in get_config().groups.values()
    }


def _wanted(queue: QueueView, due: int) -> int:
    running, limit = queue.counts.running.number, queue.cap.number
    return running + due if limit is None else max(running, min(running + due, limit))


def _is_open(queue: QueueView) -> bool:
    return not queue.paused and queue.opens_at is None


def _jobs(queues: Sequence[QueueView], clock: datetime) -> Iterator[Metric]:
    states = {state: count.number for state, count in job_counts().items()}
    yield _gauge("jobs", "Jobs in each state. Stops at 10000.", "state", states)
    lanes = [
        MetricSample({"queue": queue.name, "state": state}, getattr(queue.counts, state).number)
        for queue in queues
        for state in ("due", "later", "running")
    ]
    meaning = "Jobs of each queue that have not ended. Stops at 10000."
    yield Metric("backwave_queue_jobs", "gauge", meaning, lanes)
    opened = {queue.name: int(_is_open(queue)) for queue in queues}
    yield _gauge("queue_open", "1 unless the queue is paused or closed.", "queue", opened)
    oldest = {queue.name: queue.counts.oldest_due for queue in queues}
    ages = {name: max((clock - at).total_seconds(), 0) if at else 0 for name, at in oldest.items()}
    meaning = "How long the oldest due job of each queue has been due."
    yield _gauge("oldest_due_seconds", meaning, "queue", ages)


def _pump_metrics(pumps: Iterable[PumpView]) -> Iterator[Metric]:
    yield Metric(
        "backwave_group_health",
        "gauge",
        "1 for the health that the group has: healthy, degraded, halted or stopped.",
        [
            MetricSample({"group": group, "health": health}, int(health is found))
            for group, found in group_health(pumps).items()
            for health in GroupHealth
        ],
    )
    running = [view.pump for view in pumps if view.pulse not in ENDED]
    groups = sorted({*get_config().groups, *(pump.group for pump in running)})
    members = {group: [pump for pump in running if pump.group == group] for group in groups}
    for name, meaning, value in _OF_PUMPS:
        sums = {group: sum(map(value, own)) for group, own in members.items()}
        yield _gauge(name, meaning, "group", sums)
    sizes = {group: max([0, *(p.memory_bytes for p in own)]) for group, own in members.items()}
    yield _gauge("memory_bytes", "Memory of the largest process.", "group", sizes)


def _types() -> Metric:
    counts: Counter[tuple[str, str]] = Counter()
    for state, wire_name, number in type_counts():
        counts[wire_name if registry.declared(wire_name) else UNKNOWN_TYPE, state] += number
    samples = [
        MetricSample({"type": name, "state": state}, n) for (name, state), n in counts.items()
    ]
    meaning = "Waiting, running and dead-lettered jobs by type. Incomplete above 10000 in a state."
    return Metric("backwave_type_jobs", "gauge", meaning, samples)


class _Durations:
    """A histogram of how long the attempts of one job type and queue waited, or ran."""

    def __init__(self) -> None:
        self.steps: Counter[int] = Counter()
        self.seconds = 0.0

    def add(self, step: int, number: int, seconds: float) -> None:
        self.steps[step] += number
        self.seconds += seconds


def _attempts() -> Iterator[Metric]:
    rows = AttemptCount.objects.using(get_config().database).filter(period=ALL_TIME)
    ends: Counter[tuple[str, str, str]] = Counter()
    waits: defaultdict[tuple[str, str], _Durations] = defaultdict(_Durations)
    runs: defaultdict[tuple[str, str], _Durations] = defaultdict(_Durations)
    columns = ("kind", "wait_step", "run_step", "number", "wait_seconds", "run_seconds")
    counts = rows.values_list("wire_name", "queue", *columns, named=True)
    for row in counts.order_by("wire_name", "queue"):
        place = (row.wire_name, row.queue)
        ends[*place, row.kind] += row.number
        if row.kind not in NOT_STARTED:
            waits[place].add(row.wait_step, row.number, row.wait_seconds)
            runs[place].add(row.run_step, row.number, row.run_seconds)
    yield Metric(
        "backwave_attempts",
        "counter",
        "Attempts that ended, by outcome.",
        [
            MetricSample({"type": name, "queue": queue, "outcome": kind}, number, "_total")
            for (name, queue, kind), number in ends.items()
        ],
    )
    for name, meaning, spans in (
        ("backwave_attempt_wait_seconds", "How long jobs were due before an attempt began.", waits),
        ("backwave_attempt_run_seconds", "How long attempts took.", runs),
    ):
        yield Metric(name, "histogram", meaning, list(_histograms(spans)))


def _histograms(spans: dict[tuple[str, str], _Durations]) -> Iterator[MetricSample]:
    for (name, queue), span in spans.items():
        numbers = [span.steps[step] for step in _STEPS]
        labels = {"type": name, "queue": queue}
        yield from histogram(labels, steps=STEPS, numbers=numbers, total=span.seconds)
