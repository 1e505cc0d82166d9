"""The detection of hung jobs, and of queues whose jobs have waited too long, with the cause.

Jobs that a pause, a window, a limit or a hold keeps back do not count. A queue gets one finding at
most. Most facts are read only once some job has waited or run for long.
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
from backwave_django.core.bounds import ALL_QUEUES
from backwave_django.core.durations import stored_duration
from backwave_django.core.lifecycle.attempt_counts import ALL_TIME, PERIOD
from backwave_django.core.lifecycle.outcomes import OutcomeKind
from backwave_django.core.limits.keys import UNLIMITED, is_pattern, own_keys
from backwave_django.core.limits.rates import Rate
from backwave_django.core.limits.windows import Window, stored_window
from backwave_django.jobs.declare.registry import registry
from backwave_django.models import AttemptCount, Checkpoint, Job, Lease, OperatorAction
from backwave_django.models.queue import JobTypePause
from backwave_django.monitor.limits import LimitView, limit_views
from backwave_django.monitor.pumps import ENDED, PumpView
from backwave_django.monitor.queues import QueueView
from backwave_django.monitor.stats.counts import CAP
from backwave_django.monitor.type_pauses import paused_types
from backwave_django.store import default_store
from backwave_django.store.sql.statements import Statement

#: How long work may stand still, unless a timeout, earlier run times or ``MAX_WAIT`` allow more.
#: A hung job looks like a slow one, and a false alarm teaches people to ignore the health check.
PATIENCE: Final = timedelta(hours=1)
#: A job may take this many times as long as the longest successes of its type.
_MARGIN: Final = 2
#: The maximum number of limit keys that are read in each queue, the longest waiting first.
_MAX_KEYS: Final = 200
#: The maximum number of running jobs that are read.
_MAX_RUNNING: Final = 20_000


class Running(NamedTuple):
    """A running job, with its last progress report or log (``active_at``) and its last save."""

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

    @property
    def silent_since(self) -> datetime:
        """When the job last showed progress, or when it began if it has shown none."""
        return max(filter(None, (self.acquired_at, self.active_at, self.saved_at)))


class Cause(Enum):
    """Why the due jobs of a queue have waited too long."""

    #: Hung jobs hold all slots, or all places of a limit.
    HUNG = auto()
    #: The pumps have been busy with other queues.
    STARVED = auto()
    #: The pumps have free slots and call the database, but have taken no job.
    UNCLAIMED = auto()
    #: The queue moves, but slowly.
    BACKLOG = auto()


class Standstill(NamedTuple):
    """A queue whose due jobs have waited too long. ``holders`` are the running jobs in the way."""

    queue: QueueView
    cause: Cause
    waited: timedelta
    holders: Sequence[Running]


class _Lane(NamedTuple):
    """A summary of the due jobs of one queue that have the same limit key, or no key."""

    queue: str
    limit_key: str | None
    wire_name: str
    due_at: datetime
    created_at: datetime
    jobs: int


@cache
def _lanes_of(queues: int) -> Statement[_Lane]:
    """Return the SQL that sums up due jobs by queue and limit key, for this number of queues."""
    # Each order is that of an index, which keeps the planner from scanning the table.
    parts = (
        "SELECT * FROM (SELECT queue, limit_key, min(wire_name) AS wire_name,"  # noqa: S608 - constants
        " min(due_at) AS due_at, min(created_at) AS created_at, count(*) AS jobs FROM"
        f" (SELECT queue, limit_key, wire_name, due_at, created_at FROM {{job}}{{index:{index}}}"
        f" WHERE state = 'scheduled' AND limit_key IS {null} AND queue = %(queue{number})s"
        f" AND due_at <= %(now)s ORDER BY {order}priority, due_at LIMIT {CAP}) AS due"
        f" WHERE (wire_name {{any:paused{number}}}) IS NOT TRUE"
        f" GROUP BY queue, limit_key ORDER BY min(due_at) LIMIT {_MAX_KEYS}) AS lanes"
        for number in range(queues)
        for index, null, order in (
            ("backwave_job_claim", "NULL", ""),
            ("backwave_job_claim_keyed", "NOT NULL", "limit_key, "),
        )
    )
    return Statement(" UNION ALL ".join(parts), _Lane)


def max_wait_of(queue: str) -> timedelta | None:
    """Return the ``MAX_WAIT`` setting of a queue, or ``None`` if it has none."""
    limits = get_config().max_wait
    return limits.get(queue, limits.get(ANY_QUEUE))


def by_type(jobs: Iterable[Running]) -> list[str]:
    """Return the wire names of ``jobs``, the most frequent first."""
    return [name for name, _count in Counter(job.wire_name for job in jobs).most_common()]


class Movement:
    """Finds hung jobs and stalled queues at the time ``clock``. It reads each fact at most once."""

    def __init__(
        self, queues: Sequence[QueueView], pumps: Sequence[PumpView], *, clock: datetime
    ) -> None:
        self._queues = queues
        self._pumps = {view.pump.pk: view for view in pumps}
        self._clock = clock
        self._alias = get_config().database

    @cached_property
    def hung(self) -> frozenset[Running]:
        """The running jobs that have shown no progress for too long, and that no timeout ends."""
        silent = [job for job in self.running if self._is_silent(job)]
        rows = AttemptCount.objects.using(self._alias).filter(
            period=ALL_TIME,
            wire_name__in={job.wire_name for job in silent},
            kind=OutcomeKind.SUCCEEDED.value,
            number__gt=0,
        )
        longest = dict(
            rows.values_list("wire_name").annotate(s=Max(F("run_seconds") / F("number")))
        )
        return frozenset(
            job
            for job in silent
            if (self._clock - job.silent_since).total_seconds()
            > _MARGIN * longest.get(job.wire_name, 0)
        )

    def standstills(self) -> Iterator[Standstill]:
        """Yield a ``Standstill`` for each queue that has pumps, but whose jobs wait too long."""
        for view, lanes in self._lanes([*filter(self._is_suspect, self._queues)]):
            if standstill := self._behind_hung(view, lanes) or self._behind_others(view, lanes):
                yield standstill

    def startable(self, views: Sequence[QueueView]) -> Iterator[tuple[str, int]]:
        """Yield each queue's name, and how many of its due jobs fit under their keys' limits."""
        for view, lanes in self._lanes(views):
            unseen = max(view.counts.due.number - sum(lane.jobs for lane, _limit in lanes), 0)
            yield view.name, unseen + _fitting(lanes)

    def _lanes(
        self, views: Sequence[QueueView]
    ) -> Iterator[tuple[QueueView, Sequence[tuple[_Lane, Sequence[LimitView]]]]]:
        """Yield each queue with its due jobs, grouped by limit key, and each group's limits."""
        if not views:
            return
        parameters: dict[str, object] = {"now": self._clock}
        for number, view in enumerate(views):
            parameters[f"queue{number}"] = view.name
            parameters[f"paused{number}"] = self._recently_paused(view)
        found = default_store().executor.fetch(_lanes_of(len(views)), parameters)
        types = {key: lane.wire_name for lane in found for key in own_keys(lane.limit_key)}
        limits: Mapping[str, LimitView] = {}
        if types:
            running = Counter(key for job in self.running for key in own_keys(job.limit_key))
            limits = limit_views(list(types), clock=self._clock, job_types=types, running=running)
        for view in views:
            own = (lane for lane in found if lane.queue == view.name)
            yield view, [(lane, [limits[key] for key in own_keys(lane.limit_key)]) for lane in own]

    def _is_suspect(self, view: QueueView) -> bool:
        oldest = view.counts.oldest_due
        if oldest is None or not view.pumps or view.is_held:
            return False
        patience = min(max_wait_of(view.name) or PATIENCE, PATIENCE)
        return self._clock - oldest > patience

    def _behind_hung(
        self, view: QueueView, lanes: Sequence[tuple[_Lane, Sequence[LimitView]]]
    ) -> Standstill | None:
        """Return the stall if hung jobs fill the slots or limits that the queue needs, or None."""
        pumps = {each.pump.pk: self._usable_slots(each) for each in view.pumps}
        in_slots = [job for job in self.hung if job.pump_id in pumps]
        taken = Counter(job.pump_id for job in in_slots)
        has_no_slot = all(taken[pump] >= size for pump, size in pumps.items())
        for lane, limits in lanes:
            is_held = any(each.cap.number == 0 or each.next_start or each.hold for each in limits)
            if is_held or self._waited(lane) <= (max_wait_of(view.name) or PATIENCE):
                continue
            in_queue = [job for job in self.hung if job.queue == view.name]
            in_keys = [
                [j for j in self.hung if each.key in own_keys(j.limit_key)] for each in limits
            ]
            for holders, is_full in (
                (in_slots, has_no_slot),
                (in_queue, _is_reached(view.limit, len(in_queue))),
                *(
                    (jobs, _is_reached(each, len(jobs)))
                    for each, jobs in zip(limits, in_keys, strict=True)
                ),
            ):
                if holders and is_full:
                    return Standstill(view, Cause.HUNG, self._waited(lane), holders)
        return None

    def _behind_others(
        self, view: QueueView, lanes: Sequence[tuple[_Lane, Sequence[LimitView]]]
    ) -> Standstill | None:
        """Return the stall if due jobs have waited too long and no limit explains it, or None."""
        pumps = {each.pump.pk: each.pump.pool_size for each in view.pumps}
        holders = [job for job in self.running if job.pump_id in pumps]
        is_full = len(holders) >= sum(pumps.values())
        allowed = max_wait_of(view.name)
        patience = max(allowed or PATIENCE, PATIENCE)
        is_still = not self._has_moved(view, within=patience)
        free = (
            lane
            for lane, limits in lanes
            if not any(self._was_key_changed(each, within=allowed or PATIENCE) for each in limits)
            and _may_start(
                view.limit,
                *limits,
                is_full=is_full,
                is_unused=is_still and not any(each.key in self._busy_keys for each in limits),
            )
        )
        waited = max(map(self._waited, free), default=timedelta(0))
        if waited <= (allowed or PATIENCE) or self._was_held(view, within=allowed or PATIENCE):
            return None
        if waited <= patience or not is_still:
            return Standstill(view, Cause.BACKLOG, waited, holders)
        if is_full or self._has_rivals(view):
            return Standstill(view, Cause.STARVED, waited, holders)
        has_asked = any(each.pump.call_rate for each in view.pumps)
        return Standstill(view, Cause.UNCLAIMED, waited, holders) if has_asked else None

    def finishing(self, queue: str) -> Sequence[Running]:
        """Return the jobs running on those pumps of ``queue`` that exit once their jobs end."""
        pumps = {key for key, v in self._pumps.items() if v.is_finishing and queue in v.pump.queues}
        return [job for job in self.running if job.pump_id in pumps] if pumps else []

    def _usable_slots(self, view: PumpView) -> int:
        """Return a pump's number of slots, or only the busy ones if it takes no new jobs."""
        if view.is_finishing:
            return sum(job.pump_id == view.pump.pk for job in self.running)
        return view.pump.pool_size

    def _has_rivals(self, view: QueueView) -> bool:
        """Return whether the queue's pumps are busy with a queue that they serve before it."""
        orders = [each.pump.queues for each in view.pumps]
        before = {name for order in orders for name in order[: order.index(view.name)]}
        return any(
            other.name in before and other.counts.due and self._has_moved(other, within=PERIOD)
            for other in self._queues
        )

    def _waited(self, lane: _Lane) -> timedelta:
        # A job may have been enqueued with a time in the past.
        return self._clock - max(lane.due_at, lane.created_at)

    def _was_held(self, view: QueueView, *, within: timedelta) -> bool:
        """Return whether a pause, window or limit may have held a queue back until recently."""
        since = self._clock - within
        ended_at = view.switches and view.switches.paused_until
        if ended_at and ended_at > since:
            return True
        window = stored_window(view.window) if view.window else None
        if isinstance(window, Window) and (window.next_change(since) or self._clock) < self._clock:
            return True
        return any(
            self._changes.get(("queue", name), since) > since for name in (view.name, ALL_QUEUES)
        )

    def _was_key_changed(self, limit: LimitView, *, within: timedelta) -> bool:
        """Return whether a key was on hold recently, or an operator has changed its limit."""
        key, since = limit.key, self._clock - within
        return (limit.last_hold is not None and limit.last_hold.until > since) or any(
            key.startswith(target[:-1]) if is_pattern(target) else key == target
            for (kind, target), at in self._changes.items()
            if kind == "limit_key" and at > since
        )

    def _has_moved(self, view: QueueView, *, within: timedelta) -> bool:
        """Return whether the queue ran a job recently, or its pumps are too new to tell."""
        since = self._clock - within
        # One long job is no movement if it keeps the other slots of its pump idle.
        idle = {key for key, v in self._pumps.items() if self._usable_slots(v) < v.pump.pool_size}
        own = (job for job in self.running if job.queue == view.name and job not in self.hung)
        if any(job.pump_id not in idle or job.acquired_at > since for job in own):
            return True
        had = (each.pump for each in self._pumps.values() if view.name in each.pump.queues)
        if not any(pump.started_at <= since < pump.seen_at + PERIOD for pump in had):
            return True
        last = self._last_periods.get(view.name)
        return last is not None and last + PERIOD > since

    def _is_silent(self, job: Running) -> bool:
        silent = self._clock - job.silent_since
        if silent <= PATIENCE or (job.has_reported and job.active_at is None):
            return False  # Pumps of earlier releases store progress and logs without their time.
        timeout = self._time_limit(job)
        return timeout is None or self._clock - job.acquired_at > timeout + PERIOD

    def _time_limit(self, job: Running) -> timedelta | None:
        """Return the timeout of a running job, or ``None`` if it has none."""
        if job.timeout_seconds is not None:
            return stored_duration(job.timeout_seconds)
        with suppress(Exception):  # Finding one of Django's tasks imports the project's code.
            job_type = registry.find(job.wire_name)
            payloads = Job.objects.using(self._alias).filter(pk=job.job_id).values_list("payload")
            if job_type and (limit := job_type._time_limit(lambda: payloads.get()[0])):  # noqa: SLF001
                return limit
        group = get_config().groups.get(self._pumps[job.pump_id].pump.group)
        return None if group is None else group.timeout

    @cached_property
    def _busy_keys(self) -> frozenset[str]:
        """The limit keys of the due jobs in queues that have run a job recently."""
        due = (view for view in self._queues if view.counts.due and view.pumps)
        moving = self._lanes([view for view in due if self._has_moved(view, within=PATIENCE)])
        return frozenset(each.key for _, lanes in moving for _, limits in lanes for each in limits)

    @cached_property
    def running(self) -> Sequence[Running]:
        """The running jobs with an unexpired lease, on pumps that have not ended."""
        alive = [key for key, view in self._pumps.items() if view.pulse not in ENDED]
        saves = Checkpoint.objects.filter(job_id=OuterRef("job_id")).order_by("-saved_at")
        leases = Lease.objects.using(self._alias).filter(
            pump_id__in=alive, expires_at__gt=self._clock
        )
        rows = leases.annotate(
            has_reported=Q(progress_done__isnull=False) | Q(log__isnull=False),
            wire_name=F("job__wire_name"),
            schedule=F("job__schedule"),
            timeout_seconds=F("job__own_timeout_seconds"),
            saved_at=Subquery(saves.values("saved_at")[:1]),
        )
        return [*map(Running._make, rows.values_list(*Running._fields)[:_MAX_RUNNING])]

    @cached_property
    def _since(self) -> datetime:
        return self._clock - max([PATIENCE, *get_config().max_wait.values()]) - PERIOD

    def _recently_paused(self, view: QueueView) -> list[str]:
        """Return the job types whose jobs in a queue may have waited for long due to a pause."""
        since = self._clock - (max_wait_of(view.name) or PATIENCE)
        pauses = self._type_pauses.items()
        return [name for name, pause in pauses if (pause.paused_until or self._clock) > since]

    @cached_property
    def _type_pauses(self) -> Mapping[str, JobTypePause]:
        return paused_types(clock=self._since)

    @cached_property
    def _last_periods(self) -> Mapping[str, datetime]:
        """By queue, the start of the last statistics period in which an attempt ended."""
        rows = AttemptCount.objects.using(self._alias).filter(period__gte=self._since)
        return dict(rows.values_list("queue").annotate(last=Max("period")))

    @cached_property
    def _changes(self) -> Mapping[tuple[str, str], datetime]:
        """When operators last changed each queue and each limit key, by kind and name."""
        rows = OperatorAction.objects.using(self._alias).filter(
            at__gte=self._since, target_kind__in=("queue", "limit_key")
        )
        found = rows.values_list("target_kind", "target").annotate(last=Max("at")).order_by()
        return {(kind, target): at for kind, target, at in found}


def _is_reached(limit: LimitView | None, running: int) -> bool:
    return limit is not None and limit.cap.number is not None and running >= limit.cap.number


def _fitting(lanes: Iterable[tuple[_Lane, Sequence[LimitView]]]) -> int:
    """Return how many of the due jobs could start together under the holds and limits."""
    taken: Counter[str] = Counter()
    total = 0
    for lane, limits in lanes:
        caps = ((each, 0 if each.hold else each.cap.number) for each in limits)
        free = [cap - each.running - taken[each.key] for each, cap in caps if cap is not None]
        count = max(0, min([lane.jobs, *free]))
        taken.update({each.key: count for each in limits})
        total += count
    return total


def _is_slow(limit: LimitView) -> bool:
    return isinstance(limit.cap.rate, Rate) and limit.cap.rate.interval >= PATIENCE


def _may_start(*limits: LimitView | None, is_full: bool, is_unused: bool) -> bool:
    """Return whether due jobs could start as far as ``limits`` are concerned.

    A limit in use has room for a moment between two jobs. So any limit counts as blocking unless
    the pumps' slots are all taken (``is_full``), or it has been unused for longer than its rate
    explains (``is_unused``).
    """
    return all(
        (is_full or (is_unused and not _is_slow(limit)))
        and limit.next_start is None
        and not _is_reached(limit, limit.running)
        for limit in limits
        if limit is not None and limit.cap != UNLIMITED
    )
