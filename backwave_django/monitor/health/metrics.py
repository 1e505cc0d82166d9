"""Metrics for monitoring systems: the pumps, their backlog, and how attempts ended.

All numbers come from the database, so that any process can report them, even without a pump.
Their labels are names from code and settings: states, queues, groups and job types.
"""

from collections import Counter, defaultdict
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from datetime import datetime
from typing import Any, Final

from backwave_django.conf import get_config
from backwave_django.core.lifecycle.attempt_counts import (
    ALL_TIME,
    DURATION_BUCKET_BOUNDS,
    UNKNOWN_TYPE,
)
from backwave_django.core.lifecycle.outcomes import NOT_STARTED_KINDS
from backwave_django.jobs.declare.registry import registry
from backwave_django.jobs.records import Alert
from backwave_django.models import AttemptCount, Pump
from backwave_django.monitor.database import read_with_timeout
from backwave_django.monitor.health.alerts import compute_alerts, read_alert_inputs
from backwave_django.monitor.health.openmetrics import (
    Metric,
    MetricSample,
    iter_histogram_samples,
    render_openmetrics,
)
from backwave_django.monitor.health.stall_detector import StallDetector
from backwave_django.monitor.pumps import ENDED_PUMP_STATES, GroupHealth, PumpView, group_health
from backwave_django.monitor.queues import QueueView
from backwave_django.monitor.stats.counts import count_jobs_by_state, count_jobs_by_type

_HISTOGRAM_BUCKET_INDEXES: Final = range(len(DURATION_BUCKET_BOUNDS) + 1)
#: These are added up over the running pumps of each group.
_SUMMED_PUMP_GAUGES: Final[tuple[tuple[str, str, Callable[[Pump], float]], ...]] = (
    ("pumps", "Running pumps.", lambda _pump: 1),
    ("slots", "Slots of running pumps.", lambda pump: pump.pool_size),
    ("slots_in_use", "Slots that are running a job.", lambda pump: pump.executing),
    ("database_calls_per_second", "Database calls of pumps.", lambda pump: pump.call_rate),
    (
        "database_load",
        "Pumps that are in a database call, on average.",
        lambda pump: pump.call_share,
    ),
    ("notifications_per_second", "Wake-up notifications received.", lambda pump: pump.hint_rate),
)


def render_metrics() -> str:
    """Return all metrics as an OpenMetrics document.

    Raises ``StatementTimeout`` after 3 seconds.
    """
    return read_with_timeout(lambda clock: render_openmetrics(list(_collect_metrics(clock))))


def _collect_metrics(clock: datetime) -> Iterator[Metric]:
    inputs = read_alert_inputs(clock=clock)
    yield from _health_metrics(compute_alerts(clock=clock, inputs=inputs))
    yield from _job_count_metrics(inputs.queues, clock)
    yield _jobs_by_type_metric()
    yield from _pump_metrics(inputs.pumps)
    slots_by_group = count_needed_slots_by_group(
        inputs.queues, StallDetector(inputs.queues, inputs.pumps, clock=clock)
    )
    help_text = "Slots that the group could use now. Incomplete above 10000 jobs in a queue."
    yield _build_gauge("slots_wanted", help_text, "group", slots_by_group)
    yield from _attempt_metrics()


def _build_gauge(name: str, help_text: str, label: str, values: Mapping[Any, float]) -> Metric:
    samples = [MetricSample({label: key}, value) for key, value in values.items()]
    return Metric(f"backwave_{name}", "gauge", help_text, samples)


def _health_metrics(current_alerts: Sequence[Alert]) -> Iterator[Metric]:
    healthy = MetricSample({}, int(not any(alert.severe for alert in current_alerts)))
    yield Metric("backwave_healthy", "gauge", "1 while the health check passes.", [healthy])
    counts = Counter((alert.code, str(alert.severe).lower()) for alert in current_alerts)
    samples = [
        MetricSample({"code": code, "severe": is_severe}, count)
        for (code, is_severe), count in counts.items()
    ]
    yield Metric("backwave_alerts", "gauge", "Alerts. Severe ones fail the health check.", samples)


def count_needed_slots_by_group(
    queues: Sequence[QueueView], detector: StallDetector
) -> dict[str, int]:
    """Return for each worker group how many slots its queues could use now.

    This counts running jobs, and the due jobs that pauses, windows and limits would let start. A
    queue that several groups serve counts for each of them.
    """
    waiting = [
        queue for queue in queues if queue.groups and queue.counts.due and _is_queue_open(queue)
    ]
    startable_by_queue = dict(detector.count_startable_jobs(waiting))
    slots_by_queue = {
        queue.name: _count_usable_slots(queue, startable_by_queue.get(queue.name, 0))
        for queue in queues
    }
    return {
        group.name: sum(slots_by_queue.get(queue, 0) for queue in group.queues)
        for group in get_config().groups.values()
    }


def _count_usable_slots(queue: QueueView, startable_jobs: int) -> int:
    # A suspect that is waiting for its trial already occupies a slot.
    running = queue.counts.running.number + queue.counts.awaiting_trial
    limit = queue.limit.number
    if queue.limit.imminent_starts is not None:
        startable_jobs = min(startable_jobs, queue.limit.imminent_starts)
    if limit is None:
        return running + startable_jobs
    # Jobs that are already running keep their slots, even if they exceed the limit.
    return max(running, min(running + startable_jobs, limit))


def _is_queue_open(queue: QueueView) -> bool:
    return not queue.paused and queue.opens_at is None


def _job_count_metrics(queues: Sequence[QueueView], clock: datetime) -> Iterator[Metric]:
    states = {state: count.number for state, count in count_jobs_by_state().items()}
    yield _build_gauge("jobs", "Jobs in each state. Stops at 10000.", "state", states)
    queue_samples = [
        MetricSample({"queue": queue.name, "state": state}, count.number)
        for queue in queues
        for state, count in (
            ("due", queue.counts.due),
            ("later", queue.counts.later),
            ("running", queue.counts.running_jobs),
        )
    ]
    help_text = "Unfinished jobs in each queue. Stops at 10000."
    yield Metric("backwave_queue_jobs", "gauge", help_text, queue_samples)
    is_open_by_queue = {queue.name: int(_is_queue_open(queue)) for queue in queues}
    yield _build_gauge(
        "queue_open", "1 unless the queue is paused or closed.", "queue", is_open_by_queue
    )
    oldest = {queue.name: queue.counts.oldest_due for queue in queues}
    ages = {
        name: max((clock - due_at).total_seconds(), 0) if due_at else 0
        for name, due_at in oldest.items()
    }
    help_text = "How long the oldest due job of each queue has been due."
    yield _build_gauge("oldest_due_seconds", help_text, "queue", ages)


def _pump_metrics(pumps: Iterable[PumpView]) -> Iterator[Metric]:
    yield Metric(
        "backwave_group_health",
        "gauge",
        "1 for the group's current health: healthy, degraded, halted or stopped.",
        [
            MetricSample({"group": group, "health": health}, int(health is current_health))
            for group, current_health in group_health(pumps).items()
            for health in GroupHealth
        ],
    )
    running = [view.pump for view in pumps if view.liveness not in ENDED_PUMP_STATES]
    groups = sorted({*get_config().groups, *(pump.group for pump in running)})
    members = {group: [pump for pump in running if pump.group == group] for group in groups}
    for name, help_text, get_value in _SUMMED_PUMP_GAUGES:
        sums = {group: sum(map(get_value, group_pumps)) for group, group_pumps in members.items()}
        yield _build_gauge(name, help_text, "group", sums)
    sizes = {
        group: max([0, *(member.memory_bytes for member in group_pumps)])
        for group, group_pumps in members.items()
    }
    yield _build_gauge("memory_bytes", "Memory of the largest process.", "group", sizes)


def _jobs_by_type_metric() -> Metric:
    # A series that vanishes instead of falling to 0 leaves gaps in graphs and rules.
    names = sorted({UNKNOWN_TYPE, *(name for name, _version in registry.payload_versions())})
    states = ("scheduled", "leased", "dead_lettered")
    counts = Counter({(name, state): 0 for name in names for state in states})
    for state, wire_name, number in count_jobs_by_type():
        counts[wire_name if registry.declared(wire_name) else UNKNOWN_TYPE, state] += number
    samples = [
        MetricSample({"type": name, "state": state}, count)
        for (name, state), count in counts.items()
    ]
    help_text = (
        "Waiting, running and dead-lettered jobs by type. Incomplete above 10000 in a state."
    )
    return Metric("backwave_type_jobs", "gauge", help_text, samples)


class _DurationHistogram:
    """A histogram of how long the attempts of one job type and queue waited, or ran.

    A *step* is the index of a bucket, and ``steps`` has the number of attempts in each.
    """

    def __init__(self) -> None:
        self.steps: Counter[int] = Counter()
        self.seconds = 0.0

    def add(self, step: int, number: int, seconds: float) -> None:
        self.steps[step] += number
        self.seconds += seconds


def _attempt_metrics() -> Iterator[Metric]:
    # The rows with this period hold the running totals.
    rows = AttemptCount.objects.using(get_config().database).filter(period=ALL_TIME)
    outcome_counts: Counter[tuple[str, str, str]] = Counter()
    waits: defaultdict[tuple[str, str], _DurationHistogram] = defaultdict(_DurationHistogram)
    runs: defaultdict[tuple[str, str], _DurationHistogram] = defaultdict(_DurationHistogram)
    columns = ("kind", "wait_step", "run_step", "number", "wait_seconds", "run_seconds")
    counts = rows.values_list("wire_name", "queue", *columns, named=True)
    for row in counts.order_by("wire_name", "queue"):
        type_and_queue = (row.wire_name, row.queue)
        outcome_counts[*type_and_queue, row.kind] += row.number
        if row.kind not in NOT_STARTED_KINDS:
            waits[type_and_queue].add(row.wait_step, row.number, row.wait_seconds)
            runs[type_and_queue].add(row.run_step, row.number, row.run_seconds)
    yield Metric(
        "backwave_attempts",
        "counter",
        "Finished attempts, by outcome.",
        [
            MetricSample({"type": name, "queue": queue, "outcome": kind}, number, "_total")
            for (name, queue, kind), number in outcome_counts.items()
        ],
    )
    for name, help_text, histograms in (
        ("backwave_attempt_wait_seconds", "How long jobs were due before an attempt began.", waits),
        ("backwave_attempt_run_seconds", "How long attempts took.", runs),
    ):
        yield Metric(name, "histogram", help_text, list(_histogram_samples(histograms)))


def _histogram_samples(
    histograms: dict[tuple[str, str], _DurationHistogram],
) -> Iterator[MetricSample]:
    for (name, queue), durations in histograms.items():
        bucket_counts = [durations.steps[step] for step in _HISTOGRAM_BUCKET_INDEXES]
        labels = {"type": name, "queue": queue}
        yield from iter_histogram_samples(
            labels, steps=DURATION_BUCKET_BOUNDS, numbers=bucket_counts, total=durations.seconds
        )
