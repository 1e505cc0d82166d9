"""The queues with their jobs, pumps, pauses and limits."""

from collections.abc import Collection, Iterable, Mapping, Sequence
from datetime import datetime
from itertools import islice
from typing import NamedTuple

from backwave_django.conf import get_config
from backwave_django.core.bounds import ALL_QUEUES
from backwave_django.core.limits.keys import OPERATOR_SOURCE, queue_key
from backwave_django.jobs.declare.registry import declared_limits, registry
from backwave_django.models import Queue
from backwave_django.monitor.blockers import Blocker, BlockerFinder, BlockerKind
from backwave_django.monitor.database import database_clock
from backwave_django.monitor.limits import (
    SETTINGS,
    LimitView,
    find_queues_with_limits,
    read_limit_views,
)
from backwave_django.monitor.pumps import PumpView, read_pump_views
from backwave_django.monitor.stats.counts import (
    EMPTY_QUEUE_COUNTS,
    QueueCounts,
    count_jobs_by_queue,
)
from backwave_django.monitor.type_pauses import paused_types
from backwave_django.store import default_store
from backwave_django.store.sql.statements import Statement
from backwave_django.store.sql.steps import SkipScan

#: The maximum number of queues that are read from each table, because names that are built from
#: data can be countless. The queues of groups, job types and pumps are never left out.
MAX_QUEUES = 200

# Jumps from one queue name to the next along the claim index, whatever lies between them.
_QUEUE_NAMES_SQL_TEMPLATE = """
SELECT name FROM (WITH RECURSIVE lane(name) AS (
    SELECT min(queue) FROM {{job}} WHERE state = 'scheduled' AND limit_key IS {null}
    UNION ALL
    SELECT (SELECT min(queue) FROM {{job}}
            WHERE state = 'scheduled' AND limit_key IS {null} AND queue > lane.name)
    FROM lane WHERE lane.name IS NOT NULL
)
SELECT name FROM lane WHERE name IS NOT NULL LIMIT {maximum}) found
"""


class _QueueNameRow(NamedTuple):
    queue: str


_QUEUE_NAME_SKIP_SCAN = SkipScan(
    "SELECT j.queue FROM {job} j{index:backwave_job_claim_shares} WHERE j.state = 'scheduled'",
    _QueueNameRow,
    by=("queue",),
    then=("share",),
    page=MAX_QUEUES,
)
# Jobs with and without a limit key have separate indexes, so the template is used for each.
_SELECT_QUEUES_WITH_JOBS = Statement(
    "UNION".join(
        _QUEUE_NAMES_SQL_TEMPLATE.format(null=null, maximum=MAX_QUEUES)
        for null in ("NULL", "NOT NULL")
    ),
    stepwise=lambda executor, none: list(islice(_QUEUE_NAME_SKIP_SCAN(executor, none), MAX_QUEUES)),
)


class QueueView(NamedTuple):
    """One queue with its job counts, pumps and limit. ``queue_row`` is its ``Queue`` row, if any.

    ``blockers`` has what keeps all of its jobs from starting.
    """

    name: str
    counts: QueueCounts
    pumps: tuple[PumpView, ...]
    groups: tuple[str, ...]
    queue_row: Queue | None
    limit: LimitView
    declared_window: str | None
    clock: datetime
    blockers: tuple[Blocker, ...]

    @property
    def _pauses(self) -> dict[str, Queue]:
        return {each.subject: each.queue_pause for each in self.blockers if each.queue_pause}

    @property
    def global_pause(self) -> Queue | None:
        """The row of ``backwave_pause --all``, while that pause lasts."""
        return self._pauses.get(ALL_QUEUES)

    @property
    def has_own_pause(self) -> bool:
        """Whether the queue is paused by its name now."""
        return self.name in self._pauses

    @property
    def paused(self) -> bool:
        """Whether the queue is paused now, by its name or together with all others."""
        return bool(self._pauses)

    @property
    def setting_sources(self) -> Mapping[str, str]:
        """The source of the queue's ``limit``, ``rate`` and ``window``.

        Each source is either an operator or the settings.
        """
        effective = self.limit.effective
        set_by = {
            name: OPERATOR_SOURCE if origin.by_operator else SETTINGS
            for name, origin in (("limit", effective.number_from), ("rate", effective.rate_from))
            if origin is not None
        }
        if self.window is not None:
            set_by["window"] = (
                OPERATOR_SOURCE if self.queue_row and self.queue_row.window else SETTINGS
            )
        return set_by

    @property
    def window(self) -> str | None:
        """The hours in which the queue is open, as a string; ``None`` if it is always open."""
        return (self.queue_row.window if self.queue_row else None) or self.declared_window

    @property
    def opens_at(self) -> datetime | None:
        """When the queue opens, if it is closed now."""
        windows = (each for each in self.blockers if each.kind is BlockerKind.WINDOW)
        return next((each.ends_at for each in windows), None)

    @property
    def next_start_at(self) -> datetime | None:
        """When the queue's rate lets the next job start, if it is used up now."""
        return self.limit.next_start

    @property
    def is_blocked_from_starting(self) -> bool:
        """Whether no job could start now, even if the running ones had ended."""
        return any(not blocker.is_busy for blocker in self.blockers)

    @property
    def is_full(self) -> bool:
        """Whether the queue has pumps, and all of their slots were taken at the last heartbeat."""
        free = any(view.pump.executing < view.pump.pool_size for view in self.pumps)
        return bool(self.pumps) and not free

    @property
    def has_due_jobs_but_no_pump(self) -> bool:
        """Whether jobs could start now, but no pump serves the queue."""
        return bool(self.counts.due) and not self.pumps and not self.is_blocked_from_starting


def read_queue_views(
    *,
    clock: datetime,
    names: Sequence[str] | None = None,
    pumps: Sequence[PumpView] | None = None,
    paused: Collection[str] | None = None,
) -> Sequence[QueueView]:
    """Return the queues in ``names``, or by default those of ``queue_names``.

    A caller that has read the ``pumps`` or the ``paused`` job types can pass them to save a query.
    """
    all_pumps = read_pump_views(clock=clock) if pumps is None else pumps
    pumps = [view for view in all_pumps if view.is_claiming]
    config = get_config()
    rows = Queue.objects.using(config.database)
    if names is None:
        rows_by_name = {row.name: row for row in rows.order_by("pk")[: MAX_QUEUES + 1]}
        names = sorted(_collect_queue_names(rows_by_name, pumps))
        # The first query was cut off, so it may lack the rows of some of these names.
        if len(rows_by_name) > MAX_QUEUES:
            rows_by_name = rows.in_bulk([*names, ALL_QUEUES])
    else:
        rows_by_name = rows.in_bulk([*names, ALL_QUEUES])
    paused = paused_types(clock=clock) if paused is None else paused
    served = {name for view in pumps for name in view.pump.queues}
    counts = count_jobs_by_queue(names, paused_types=paused, served=served, now=clock)
    limits = read_limit_views([queue_key(name) for name in names], clock=clock)
    windows = declared_limits().windows
    finder = BlockerFinder(clock=clock, queue_rows=rows_by_name, limits=limits)
    return [
        QueueView(
            name=name,
            counts=counts.get(name, EMPTY_QUEUE_COUNTS),
            pumps=tuple(pump for pump in pumps if pump.serves(name)),
            groups=tuple(group.name for group in config.groups.values() if name in group.queues),
            queue_row=rows_by_name.get(name),
            limit=limits[queue_key(name)],
            declared_window=windows.get(name),
            clock=clock,
            blockers=tuple(finder.find(queue=name, keys=[queue_key(name)])),
        )
        for name in names
    ]


def queue_names(pumps: Sequence[PumpView] | None = None) -> set[str]:
    """Return every queue that a scheduled job, group, job type, pump, pause or limit names."""
    if pumps is None:
        pumps = read_pump_views(clock=database_clock(), gone=False)
    stored_names = Queue.objects.using(get_config().database).values_list("pk", flat=True)
    return _collect_queue_names(stored_names[: MAX_QUEUES + 1], pumps)


def _collect_queue_names(stored_names: Iterable[str], pumps: Sequence[PumpView]) -> set[str]:
    """Return ``stored_names`` together with the names of all other known queues.

    ``stored_names`` are the queues that have a ``Queue`` row.
    """
    return {
        *stored_names,
        *known_queues(pumps),
        *find_queues_with_limits(),
        *_read_queues_with_scheduled_jobs(),
    } - {ALL_QUEUES}


def sort_queues_by_urgency(views: Iterable[QueueView]) -> list[QueueView]:
    """Sort queues by how urgently they need attention.

    Queues that no pump serves come first, then those whose jobs have been due the longest.
    """

    def severity(view: QueueView) -> tuple[bool, float, int, int]:
        oldest = view.counts.oldest_due
        waited = 0.0 if oldest is None else (view.clock - oldest).total_seconds()
        return (
            view.has_due_jobs_but_no_pump,
            waited,
            view.counts.due.number,
            view.counts.running.number,
        )

    return sorted(views, key=severity, reverse=True)


def read_queue_view(name: str, *, clock: datetime) -> QueueView:
    """Return the view of one queue. An unknown queue has no jobs and no pumps."""
    return read_queue_views(clock=clock, names=[name])[0]


def known_queues(pumps: Iterable[PumpView]) -> set[str]:
    """Return the queues that the settings, the job types and ``pumps`` name."""
    pump_queues = {queue for pump in pumps for queue in pump.pump.queues}
    return pump_queues | get_config().queues | {job_type.queue for job_type in registry.all()}


def queues_in_use() -> set[str]:
    """Return the queues of groups, job types, running pumps and scheduled jobs."""
    return (
        known_queues(read_pump_views(clock=database_clock(), gone=False))
        | _read_queues_with_scheduled_jobs()
    )


def known_wire_names(pumps: Iterable[PumpView]) -> set[str]:
    """Return the job names that this process and ``pumps`` can run, aliases too."""
    pump_job_names = {name for pump in pumps for name in dict(pump.pump.wire_names)}
    return pump_job_names | {name for name, _version in registry.payload_versions()}


def _read_queues_with_scheduled_jobs() -> set[str]:
    return {name for (name,) in default_store().executor.fetch(_SELECT_QUEUES_WITH_JOBS, {})}
