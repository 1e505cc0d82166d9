"""The detection of hung jobs and stalled queues, and of the cause of each stall.

A queue is stalled if its jobs have waited too long. Jobs that a pause, a window, a limit or a hold
blocks do not count. Each queue is reported at most once. Most data is read only after some job has
waited or run for a long time.

A running job is *hung* if it has shown no progress for too long. Due jobs are read in *groups*,
each of which has the jobs of one queue and limit key. These are not worker groups.
"""

from collections import Counter
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from datetime import datetime, timedelta
from enum import Enum, auto
from functools import cache, cached_property
from typing import Final, NamedTuple
from uuid import UUID

from django.db.models import F, Max, OuterRef, Q, Subquery

from backwave_django.conf import get_config
from backwave_django.conf.queues import ANY_QUEUE
from backwave_django.core.bounds import ALL_QUEUES, MAX_BATCH
from backwave_django.core.durations import clamp_seconds_to_duration
from backwave_django.core.lifecycle.attempt_counts import ALL_TIME, COUNT_PERIOD
from backwave_django.core.lifecycle.outcomes import OutcomeKind
from backwave_django.core.lifecycle.trials import TrialStage
from backwave_django.core.limits.keys import is_pattern, job_limit_keys
from backwave_django.core.limits.rates import Rate
from backwave_django.core.limits.windows import Window, parse_stored_window
from backwave_django.jobs.declare.registry import registry
from backwave_django.models import AttemptCount, Checkpoint, Job, Lease, OperatorAction
from backwave_django.models.queue import JobTypePause
from backwave_django.monitor.blockers import Blocker, BlockerFinder, BlockerKind
from backwave_django.monitor.limits import LimitView, read_limit_views
from backwave_django.monitor.pumps import ENDED_PUMP_STATES, PumpView
from backwave_django.monitor.queues import MAX_QUEUES, QueueView
from backwave_django.monitor.stats.counts import COUNT_LIMIT, WAITING_SINCE
from backwave_django.monitor.type_pauses import paused_types
from backwave_django.store import default_store
from backwave_django.store.sql.blocking import is_pause_active
from backwave_django.store.sql.statements import Statement

#: How long jobs may stall, unless a timeout, earlier run times or ``MAX_WAIT`` allow more.
#: A hung job looks like a slow one, and a false alarm teaches people to ignore the health check.
DEFAULT_STALL_THRESHOLD: Final = timedelta(hours=1)
#: A job may take this many times as long as the longest successes of its type.
_HUNG_RUN_TIME_FACTOR: Final = 2
#: How many limit keys of each queue the first statement reads, the longest waiting first.
_MAX_LIMIT_KEYS_PER_QUEUE: Final = 200
#: The maximum number of running jobs that are read.
_MAX_RUNNING_JOBS_READ: Final = 20_000


class RunningJob(NamedTuple):
    """A running job, with the times of its last signs of progress.

    ``active_at`` is when it last reported progress or logged a line. ``saved_at`` is when it last
    saved a checkpoint.
    """

    job_id: UUID
    pump_id: UUID
    queue: str
    limit_key: str | None
    acquired_at: datetime
    active_at: datetime | None
    has_reported: bool
    wire_name: str
    schedule: str | None
    timeout_seconds: float | None
    saved_at: datetime | None
    trial: str | None

    @property
    def has_begun(self) -> bool:
        """Whether the job does more than occupy its slot, as a suspect does until its trial."""
        return self.trial != TrialStage.WAITING

    @property
    def last_progress_at(self) -> datetime:
        """When the job last showed progress, or when it began if it has shown none."""
        return max(filter(None, (self.acquired_at, self.active_at, self.saved_at)))


class StallCause(Enum):
    """Why the due jobs of a queue have waited too long."""

    #: Hung jobs hold all slots, or the whole capacity of a limit.
    HUNG = auto()
    #: The pumps have been busy with other queues.
    STARVED = auto()
    #: The pumps have free slots and call the database, but have taken no job.
    UNCLAIMED = auto()
    #: The queue makes progress, but slowly.
    BACKLOG = auto()


class QueueStall(NamedTuple):
    """A queue whose due jobs have waited too long.

    ``holders`` are the running jobs that block them.
    """

    queue: QueueView
    cause: StallCause
    waited: timedelta
    holders: Sequence[RunningJob]


class _DueJobGroup(NamedTuple):
    """A summary of the due jobs of one queue that have the same limit key, or no key."""

    queue: str
    limit_key: str | None
    wire_name: str
    due_at: datetime
    created_at: datetime
    jobs: int


class _DueJobs(NamedTuple):
    """A group of due jobs, with the limits of its keys, and its blockers other than its queue's."""

    group: _DueJobGroup
    limits: Sequence[LimitView]
    blockers: Sequence[Blocker]

    @property
    def has_zero_limit(self) -> bool:
        """Whether one of the jobs' keys has a concurrency limit of 0."""
        return any(limit.number == 0 for limit in self.limits)

    @property
    def is_stopped(self) -> bool:
        """Whether a limit of 0 or a hold keeps these jobs from starting at all."""
        return self.has_zero_limit or any(
            blocker.kind is BlockerKind.HOLD for blocker in self.blockers
        )


def _due_job_groups_sql(number: int, *, is_keyed: bool, condition: str = "") -> str:
    """Return SQL that groups up to ``COUNT_LIMIT`` due jobs of queue ``number`` by limit key."""
    # Each order is that of an index, which keeps the planner from scanning the table.
    index, null, order = (
        ("backwave_job_claim_keyed", "NOT NULL", "limit_key, ")
        if is_keyed
        else ("backwave_job_claim", "NULL", "")
    )
    return (
        "SELECT queue, limit_key, min(wire_name) AS wire_name,"  # noqa: S608 - constants
        f" min(CASE WHEN run = 0 THEN due_at ELSE {WAITING_SINCE} END) AS due_at,"
        " min(created_at) AS created_at, count(*) AS jobs FROM"
        " (SELECT id, run, queue, limit_key, wire_name, due_at, created_at"
        f" FROM {{job}}{{index:{index}}}"
        f" WHERE state = 'scheduled' AND limit_key IS {null} AND queue = %(queue{number})s"
        f" AND due_at <= %(now)s AND (wire_name {{any:paused{number}}}) IS NOT TRUE {condition}"
        f" ORDER BY {order}priority, due_at LIMIT {COUNT_LIMIT}) AS due GROUP BY queue, limit_key"
    )


@cache
def _build_due_job_groups_query(queue_count: int) -> Statement[_DueJobGroup]:
    """Build the statement that reads the longest waiting groups of ``queue_count`` queues."""
    parts = (
        f"SELECT * FROM ({_due_job_groups_sql(number, is_keyed=is_keyed)}"  # noqa: S608 - constants
        f" ORDER BY min(due_at) LIMIT {_MAX_LIMIT_KEYS_PER_QUEUE}) AS lanes"
        for number in range(queue_count)
        for is_keyed in (False, True)
    )
    return Statement(" UNION ALL ".join(parts), _DueJobGroup)


_SELECT_GROUPS_AFTER_KEY: Final = Statement(
    _due_job_groups_sql(0, is_keyed=True, condition="AND limit_key > %(after)s")
    + " ORDER BY limit_key",
    _DueJobGroup,
)


def get_queue_max_wait(queue: str) -> timedelta | None:
    """Return the ``MAX_WAIT`` setting of a queue, or ``None`` if it has none."""
    limits = get_config().max_wait
    return limits.get(queue, limits.get(ANY_QUEUE))


def job_names_by_frequency(jobs: Iterable[RunningJob]) -> list[str]:
    """Return the job names of ``jobs``, the most frequent first."""
    return [name for name, _count in Counter(job.wire_name for job in jobs).most_common()]


def get_lookback_start(clock: datetime) -> datetime:
    """Return the earliest time at which a pause, a change or an attempt can bear on a stall."""
    longest_wait = max([DEFAULT_STALL_THRESHOLD, *get_config().max_wait.values()])
    return clock - longest_wait - COUNT_PERIOD


class RunningJobReader:
    """A reader of the jobs that run on ``pumps`` at the time ``clock``. It reads them only once."""

    def __init__(self, pumps: Mapping[UUID, PumpView], *, clock: datetime) -> None:
        self._pumps = pumps
        self._clock = clock
        self._alias = get_config().database

    @cached_property
    def running_jobs(self) -> Sequence[RunningJob]:
        """The running jobs with an unexpired lease, on pumps that have not ended."""
        live_pump_ids = [
            pump_id
            for pump_id, view in self._pumps.items()
            if view.liveness not in ENDED_PUMP_STATES
        ]
        saves = Checkpoint.objects.filter(job_id=OuterRef("job_id")).order_by("-saved_at")
        leases = Lease.objects.using(self._alias).filter(
            pump_id__in=live_pump_ids, expires_at__gt=self._clock
        )
        rows = leases.annotate(
            has_reported=Q(progress_done__isnull=False) | Q(log__isnull=False),
            wire_name=F("job__wire_name"),
            schedule=F("job__schedule"),
            timeout_seconds=F("job__own_timeout_seconds"),
            saved_at=Subquery(saves.values("saved_at")[:1]),
        )
        return [
            *map(RunningJob._make, rows.values_list(*RunningJob._fields)[:_MAX_RUNNING_JOBS_READ])
        ]

    @cached_property
    def hung_jobs(self) -> frozenset[RunningJob]:
        """The running jobs that have shown no progress for too long.

        Jobs that a timeout will still end are left out.
        """
        silent_jobs = [
            job for job in self.running_jobs if job.has_begun and self._has_no_recent_progress(job)
        ]
        rows = AttemptCount.objects.using(self._alias).filter(
            period=ALL_TIME,
            wire_name__in={job.wire_name for job in silent_jobs},
            kind=OutcomeKind.SUCCEEDED.value,
            number__gt=0,
        )
        # Each row sums up attempts of similar length, so the highest average is near the longest.
        longest_seconds_by_type = dict(
            rows.values_list("wire_name").annotate(s=Max(F("run_seconds") / F("number")))
        )
        return frozenset(
            job
            for job in silent_jobs
            if (self._clock - job.last_progress_at).total_seconds()
            > _HUNG_RUN_TIME_FACTOR * longest_seconds_by_type.get(job.wire_name, 0)
        )

    def _has_no_recent_progress(self, job: RunningJob) -> bool:
        silent_for = self._clock - job.last_progress_at
        # Pumps of earlier releases store progress and logs without their time.
        has_undated_progress = job.has_reported and job.active_at is None
        if silent_for <= DEFAULT_STALL_THRESHOLD or has_undated_progress:
            return False
        timeout = self._get_job_timeout(job)
        return timeout is None or self._clock - job.acquired_at > timeout + COUNT_PERIOD

    def _get_job_timeout(self, job: RunningJob) -> timedelta | None:
        """Return the timeout of a running job, or ``None`` if it has none."""
        if job.timeout_seconds is not None:
            return clamp_seconds_to_duration(job.timeout_seconds)
        with suppress(Exception):  # Finding one of Django's tasks imports the project's code.
            job_type = registry.find(job.wire_name)
            payloads = Job.objects.using(self._alias).filter(pk=job.job_id).values_list("payload")
            if job_type and (limit := job_type._get_job_timeout(lambda: payloads.get()[0])):  # noqa: SLF001
                return limit
        group = get_config().groups.get(self._pumps[job.pump_id].pump.group)
        return None if group is None else group.timeout


class DueJobReader:
    """A reader of the jobs that are due at the time ``clock``, and of what blocks them."""

    def __init__(self, running: RunningJobReader, *, clock: datetime) -> None:
        self._running = running
        self._clock = clock

    def count_startable_jobs(self, views: Sequence[QueueView]) -> Iterator[tuple[str, int]]:
        """Yield each queue's name, and how many of its due jobs fit under their keys' limits."""
        for view, first_groups in self.read_first_groups(views, include_resumed=True):
            job_groups = first_groups
            if any(each.is_stopped for each in first_groups):
                groups = self.iter_all_groups(
                    view, first_groups, due_by=self._clock, include_resumed=True
                )
                job_groups = list(_take_up_to_count_limit(groups))
            # Due jobs that are in none of the groups that were read count as startable.
            unread_count = max(
                view.counts.due.number - sum(each.group.jobs for each in job_groups), 0
            )
            yield view.name, unread_count + _count_jobs_within_limits(job_groups)

    def read_first_groups(
        self, views: Sequence[QueueView], *, include_resumed: bool = False
    ) -> Iterator[tuple[QueueView, Sequence[_DueJobs]]]:
        """Yield each queue with its first due jobs, grouped by limit key.

        The jobs of paused types are left out, and by default those of recently resumed ones.
        """
        # SQLite limits the number of parts in a statement.
        for start in range(0, len(views), MAX_QUEUES):
            batch = views[start : start + MAX_QUEUES]
            yield from self._read_first_groups_of_batch(batch, include_resumed=include_resumed)

    def _read_first_groups_of_batch(
        self, views: Sequence[QueueView], *, include_resumed: bool
    ) -> Iterator[tuple[QueueView, Sequence[_DueJobs]]]:
        parameters = self._build_parameters(views, include_resumed=include_resumed)
        groups = default_store().executor.fetch(_build_due_job_groups_query(len(views)), parameters)
        all_due_jobs = self._add_limits_and_blockers(groups)
        for view in views:
            yield view, [each for each in all_due_jobs if each.group.queue == view.name]

    def iter_all_groups(
        self,
        view: QueueView,
        first_groups: Sequence[_DueJobs],
        *,
        due_by: datetime,
        include_resumed: bool = False,
    ) -> Iterator[_DueJobs]:
        """Yield a queue's groups, without missing any key that has a job due by ``due_by``.

        If ``first_groups`` may lack some, this reads up to ``COUNT_LIMIT`` such jobs of each key.
        So the health check takes longer the more keys have overdue jobs.
        """
        if not view.counts.due.more and len(first_groups) < _MAX_LIMIT_KEYS_PER_QUEUE:
            yield from first_groups
            return
        yield from (each for each in first_groups if each.group.limit_key is None)
        parameters = self._build_parameters([view], include_resumed=include_resumed)
        parameters |= {"now": due_by, "after": ""}
        has_more = True
        while has_more and (
            page := default_store().executor.fetch(_SELECT_GROUPS_AFTER_KEY, parameters)
        ):
            has_more = sum(group.jobs for group in page) >= COUNT_LIMIT
            if has_more and len(page) > 1:
                page.pop()  # The page may have ended before this key's oldest job.
            parameters["after"] = page[-1].limit_key
            page.sort(key=lambda group: group.due_at)
            for start in range(0, len(page), MAX_BATCH):
                yield from self._add_limits_and_blockers(page[start : start + MAX_BATCH])

    def _build_parameters(
        self, views: Sequence[QueueView], *, include_resumed: bool
    ) -> dict[str, object]:
        parameters: dict[str, object] = {"now": self._clock}
        for number, view in enumerate(views):
            parameters[f"queue{number}"] = view.name
            max_wait = get_queue_max_wait(view.name) or DEFAULT_STALL_THRESHOLD
            since = self._clock if include_resumed else self._clock - max_wait
            parameters[f"paused{number}"] = self._find_types_paused_after(since)
        return parameters

    def _add_limits_and_blockers(self, job_groups: Sequence[_DueJobGroup]) -> list[_DueJobs]:
        job_type_by_key = {
            key: group.wire_name for group in job_groups for key in job_limit_keys(group.limit_key)
        }
        limits: Mapping[str, LimitView] = {}
        if job_type_by_key:
            # The leases of dead pumps fill a limit too, but are no excuse for a stall.
            running = Counter(
                key for job in self._running.running_jobs for key in job_limit_keys(job.limit_key)
            )
            stored = read_limit_views(
                list(job_type_by_key), clock=self._clock, job_types=job_type_by_key
            )
            limits = {key: view._replace(running=running[key]) for key, view in stored.items()}
        # The query has left out the jobs of paused types.
        finder = BlockerFinder(clock=self._clock, limits=limits, paused={})
        due_jobs = []
        for group in job_groups:
            keys = job_limit_keys(group.limit_key)
            blockers = list(finder.find(wire_name=group.wire_name, keys=keys))
            due_jobs.append(_DueJobs(group, [limits[key] for key in keys], blockers))
        return due_jobs

    def _find_types_paused_after(self, since: datetime) -> list[str]:
        pauses = self._job_type_pauses.items()
        return [name for name, pause in pauses if is_pause_active(pause.paused_until, now=since)]

    @cached_property
    def _job_type_pauses(self) -> Mapping[str, JobTypePause]:
        return paused_types(clock=get_lookback_start(self._clock))


class StallDetector:
    """A detector of hung jobs and stalled queues at the time ``clock``.

    It caches what it reads from the database, so that each fact is read at most once.
    """

    def __init__(
        self, queues: Sequence[QueueView], pumps: Sequence[PumpView], *, clock: datetime
    ) -> None:
        self._queues = queues
        self._pumps = {view.pump.pk: view for view in pumps}
        self._clock = clock
        self._alias = get_config().database
        self._running = RunningJobReader(self._pumps, clock=clock)
        self._due = DueJobReader(self._running, clock=clock)

    @property
    def running_jobs(self) -> Sequence[RunningJob]:
        """The running jobs with an unexpired lease, on pumps that have not ended."""
        return self._running.running_jobs

    @property
    def hung_jobs(self) -> frozenset[RunningJob]:
        """The running jobs that have shown no progress for too long."""
        return self._running.hung_jobs

    def count_startable_jobs(self, views: Sequence[QueueView]) -> Iterator[tuple[str, int]]:
        """Yield each queue's name, and how many of its due jobs fit under their keys' limits."""
        return self._due.count_startable_jobs(views)

    def find_stalled_queues(self) -> Iterator[QueueStall]:
        """Yield a ``QueueStall`` for each queue that has pumps, but whose jobs wait too long."""
        for view, first_groups in self._due.read_first_groups(
            [*filter(self._may_be_stalled, self._queues)]
        ):
            due_by = self._clock - (get_queue_max_wait(view.name) or DEFAULT_STALL_THRESHOLD)
            job_groups = list(self._due.iter_all_groups(view, first_groups, due_by=due_by))
            stall = self._find_stall_from_hung_jobs(view, job_groups)
            if stall := stall or self._find_stall_from_other_causes(view, job_groups):
                yield stall

    def _may_be_stalled(self, view: QueueView) -> bool:
        oldest = view.counts.oldest_due
        if oldest is None or not view.pumps or view.is_blocked_from_starting:
            return False
        threshold = min(
            get_queue_max_wait(view.name) or DEFAULT_STALL_THRESHOLD, DEFAULT_STALL_THRESHOLD
        )
        # The jobs that were not counted may be older.
        return self._clock - oldest > threshold or view.counts.due.more

    def _find_stall_from_hung_jobs(
        self, view: QueueView, job_groups: Sequence[_DueJobs]
    ) -> QueueStall | None:
        """Return the queue's stall if hung jobs cause it, or ``None``.

        They cause it if they use up the slots or the limits that the queue's due jobs need.
        """
        slots_by_pump = {
            pump_view.pump.pk: self._count_usable_slots(pump_view) for pump_view in view.pumps
        }
        hung_on_pumps = [job for job in self.hung_jobs if job.pump_id in slots_by_pump]
        hung_counts = Counter(job.pump_id for job in hung_on_pumps)
        has_no_slot = all(hung_counts[pump] >= size for pump, size in slots_by_pump.items())
        for group, limits, blockers in job_groups:
            # Such a blocker, like a hold or a rate, would remain even if the hung jobs ended.
            is_held = any(not blocker.is_busy for blocker in blockers)
            if is_held or self._wait_duration(group) <= (
                get_queue_max_wait(view.name) or DEFAULT_STALL_THRESHOLD
            ):
                continue
            hung_in_queue = [job for job in self.hung_jobs if job.queue == view.name]
            hung_per_limit = [
                [
                    hung_job
                    for hung_job in self.hung_jobs
                    if key_limit.key in job_limit_keys(hung_job.limit_key)
                ]
                for key_limit in limits
            ]
            # Hung jobs may fill the pumps' slots, the queue's limit, or the limit of a key.
            for holders, is_full in (
                (hung_on_pumps, has_no_slot),
                (hung_in_queue, _is_concurrency_limit_reached(view.limit, len(hung_in_queue))),
                *(
                    (jobs, _is_concurrency_limit_reached(key_limit, len(jobs)))
                    for key_limit, jobs in zip(limits, hung_per_limit, strict=True)
                ),
            ):
                if holders and is_full:
                    return QueueStall(view, StallCause.HUNG, self._wait_duration(group), holders)
        return None

    def _find_stall_from_other_causes(
        self, view: QueueView, job_groups: Sequence[_DueJobs]
    ) -> QueueStall | None:
        """Return the queue's stall if its due jobs have waited too long, or ``None``.

        A wait that a limit explains is not a stall.
        """
        slots_by_pump = {pump_view.pump.pk: pump_view.pump.pool_size for pump_view in view.pumps}
        holders = [job for job in self.running_jobs if job.pump_id in slots_by_pump]
        is_full = len(holders) >= sum(slots_by_pump.values())
        max_wait = get_queue_max_wait(view.name)
        threshold = max(max_wait or DEFAULT_STALL_THRESHOLD, DEFAULT_STALL_THRESHOLD)
        is_idle = not self._has_run_jobs_recently(view, within=threshold)
        # A group counts if nothing blocks it now, no hold or changed limit has blocked it recently,
        # and its limits do not explain the wait.
        unblocked_groups = (
            group
            for group, limits, blockers in job_groups
            if not (blockers or view.blockers)
            and not any(
                self._was_key_recently_held_or_changed(
                    key_limit, within=max_wait or DEFAULT_STALL_THRESHOLD
                )
                for key_limit in limits
            )
            and _limits_allow_start(
                view.limit,
                *limits,
                is_full=is_full,
                is_unused=is_idle
                and not any(
                    key_limit.key in self._limit_keys_of_active_queues for key_limit in limits
                ),
            )
        )
        waited = max(map(self._wait_duration, unblocked_groups), default=timedelta(0))
        if waited <= (max_wait or DEFAULT_STALL_THRESHOLD) or self._was_queue_recently_blocked(
            view, within=max_wait or DEFAULT_STALL_THRESHOLD
        ):
            return None
        # The wait is only a backlog if it is still short, or if the queue does run jobs.
        if waited <= threshold or not is_idle:
            return QueueStall(view, StallCause.BACKLOG, waited, holders)
        if is_full or self._is_higher_priority_queue_busy(view):
            return QueueStall(view, StallCause.STARVED, waited, holders)
        has_polled = any(pump_view.pump.call_rate for pump_view in view.pumps)
        return QueueStall(view, StallCause.UNCLAIMED, waited, holders) if has_polled else None

    def find_jobs_on_exiting_pumps(self, queue: str) -> Sequence[RunningJob]:
        """Return the jobs running on those pumps of ``queue`` that exit once their jobs end."""
        pump_ids = {
            pump_id
            for pump_id, view in self._pumps.items()
            if view.exits_after_running_jobs and queue in view.pump.queues
        }
        return [job for job in self.running_jobs if job.pump_id in pump_ids] if pump_ids else []

    def _count_usable_slots(self, view: PumpView) -> int:
        """Return a pump's number of slots, or only the busy ones if it takes no new jobs."""
        if view.exits_after_running_jobs:
            return sum(job.pump_id == view.pump.pk for job in self.running_jobs)
        return view.pump.pool_size

    def _is_higher_priority_queue_busy(self, view: QueueView) -> bool:
        """Return whether the queue's pumps are busy with a queue that they serve before it."""
        queue_orders = [pump.pump.queues for pump in view.pumps]
        earlier_queues = {
            name for order in queue_orders for name in order[: order.index(view.name)]
        }
        return any(
            other.name in earlier_queues
            and other.counts.due
            and self._has_run_jobs_recently(other, within=COUNT_PERIOD)
            for other in self._queues
        )

    def _wait_duration(self, group: _DueJobGroup) -> timedelta:
        # A job may have been enqueued with a time in the past.
        return self._clock - max(group.due_at, group.created_at)

    def _was_queue_recently_blocked(self, view: QueueView, *, within: timedelta) -> bool:
        """Return whether a pause, window or limit may have held a queue back until recently."""
        since = self._clock - within
        ended_at = view.queue_row and view.queue_row.paused_until
        if ended_at and ended_at > since:
            return True
        window = parse_stored_window(view.window) if view.window else None
        # The window has opened or closed since then.
        if isinstance(window, Window) and (window.next_change(since) or self._clock) < self._clock:
            return True
        return any(
            self._last_operator_change_times.get(("queue", name), since) > since
            for name in (view.name, ALL_QUEUES)
        )

    def _was_key_recently_held_or_changed(self, limit: LimitView, *, within: timedelta) -> bool:
        """Return whether a key was on hold recently, or an operator has changed its limit."""
        key = limit.key
        since = self._clock - within
        return (limit.last_hold is not None and limit.last_hold.until > since) or any(
            key.startswith(target[:-1]) if is_pattern(target) else key == target
            for (kind, target), changed_at in self._last_operator_change_times.items()
            if kind == "limit_key" and changed_at > since
        )

    def _has_run_jobs_recently(self, view: QueueView, *, within: timedelta) -> bool:
        """Return whether the queue ran a job recently, or its pumps are too new to tell."""
        since = self._clock - within
        # One long job does not count as progress if it keeps the other slots of its pump idle.
        pumps_with_idle_slots = {
            pump_id
            for pump_id, pump_view in self._pumps.items()
            if self._count_usable_slots(pump_view) < pump_view.pump.pool_size
        }
        queue_jobs = (
            job
            for job in self.running_jobs
            if job.queue == view.name and job.has_begun and job not in self.hung_jobs
        )
        if any(
            job.pump_id not in pumps_with_idle_slots or job.acquired_at > since
            for job in queue_jobs
        ):
            return True
        queue_pumps = (
            candidate.pump
            for candidate in self._pumps.values()
            if view.name in candidate.pump.queues
        )
        # No pump was serving the queue back then, so it is too early to tell.
        if not any(pump.started_at <= since < pump.seen_at + COUNT_PERIOD for pump in queue_pumps):
            return True
        last_period = self._last_active_period_by_queue.get(view.name)
        return last_period is not None and last_period + COUNT_PERIOD > since

    @cached_property
    def _limit_keys_of_active_queues(self) -> frozenset[str]:
        """The limit keys of the due jobs in queues that have run a job recently."""
        served_queues = (view for view in self._queues if view.counts.due and view.pumps)
        active_queues = self._due.read_first_groups(
            [
                view
                for view in served_queues
                if self._has_run_jobs_recently(view, within=DEFAULT_STALL_THRESHOLD)
            ]
        )
        return frozenset(
            limit.key
            for view, first_groups in active_queues
            for due_jobs in self._due.iter_all_groups(view, first_groups, due_by=self._clock)
            for limit in due_jobs.limits
        )

    @cached_property
    def _last_active_period_by_queue(self) -> Mapping[str, datetime]:
        """By queue, the start of the last statistics period in which an attempt ended."""
        since = get_lookback_start(self._clock)
        rows = AttemptCount.objects.using(self._alias).filter(period__gte=since)
        return dict(rows.values_list("queue").annotate(last=Max("period")))

    @cached_property
    def _last_operator_change_times(self) -> Mapping[tuple[str, str], datetime]:
        """When operators last changed each queue and each limit key, by kind and name."""
        rows = OperatorAction.objects.using(self._alias).filter(
            at__gte=get_lookback_start(self._clock), target_kind__in=("queue", "limit_key")
        )
        changes = rows.values_list("target_kind", "target").annotate(last=Max("at")).order_by()
        return {(kind, target): changed_at for kind, target, changed_at in changes}


def _is_concurrency_limit_reached(limit: LimitView | None, running: int) -> bool:
    return limit is not None and limit.number is not None and running >= limit.number


def _take_up_to_count_limit(job_groups: Iterable[_DueJobs]) -> Iterator[_DueJobs]:
    """Yield groups until they have ``COUNT_LIMIT`` jobs, besides those under a limit of 0."""
    jobs_left = COUNT_LIMIT
    for due_jobs in job_groups:
        yield due_jobs
        jobs_left -= 0 if due_jobs.has_zero_limit else due_jobs.group.jobs
        if jobs_left <= 0:
            return


def _count_jobs_within_limits(job_groups: Iterable[_DueJobs]) -> int:
    """Return how many of the due jobs could start together under the holds and limits."""
    taken: Counter[str] = Counter()
    total = 0
    for group, limits, blockers in job_groups:
        if any(each.kind is BlockerKind.HOLD for each in blockers):
            continue
        free_slots = [
            limit.number - limit.running - taken[limit.key]
            for limit in limits
            if limit.number is not None
        ]
        starts = [
            limit.imminent_starts - taken[limit.key]
            for limit in limits
            if limit.imminent_starts is not None
        ]
        count = max(0, min([group.jobs, *free_slots, *starts]))
        taken.update({limit.key: count for limit in limits})
        total += count
    return total


def _has_very_low_rate(limit: LimitView) -> bool:
    return isinstance(limit.rate, Rate) and limit.rate.interval >= DEFAULT_STALL_THRESHOLD


def _limits_allow_start(*limits: LimitView | None, is_full: bool, is_unused: bool) -> bool:
    """Return whether ``limits``, which block nothing now, would have let due jobs start.

    A limit that is in use briefly has capacity between two jobs. So any limit counts as blocking,
    unless all of the pumps' slots are taken (``is_full``), or the limit has been unused for longer
    than its rate explains (``is_unused``).
    """
    return all(
        is_full or (is_unused and not _has_very_low_rate(limit))
        for limit in limits
        if limit is not None and limit.is_limited
    )
