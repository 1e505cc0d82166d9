"""The detection of stalled queues, and of the cause of each stall.

A queue is stalled if its jobs have waited too long. Jobs that a pause, a window, a limit or a hold
blocks do not count. The exception is a kept limit: if its keepers are stuck, that is a stall. Each
queue is reported at most once. Most data is read only after some job has waited or run for a long
time.

``running_jobs`` finds the hung jobs. ``due_jobs`` tallies the waiting ones by queue and limit key.
Start with ``find_stalled_queues``.
"""

from collections import Counter
from collections.abc import Iterator, Mapping, Sequence
from datetime import datetime, timedelta
from enum import Enum, auto
from functools import cached_property
from typing import NamedTuple

from django.db.models import Max

from backwave_django.conf import get_config
from backwave_django.core.bounds import ALL_QUEUES
from backwave_django.core.lifecycle.attempt_counts import COUNT_PERIOD
from backwave_django.core.limits.keys import is_pattern, job_limit_keys
from backwave_django.core.limits.rates import Rate
from backwave_django.core.limits.windows import Window, parse_stored_window
from backwave_django.models import AttemptCount, OperatorAction
from backwave_django.monitor.health.due_jobs import DueJobReader, DueJobTally, TallyWithLimits
from backwave_django.monitor.health.running_jobs import RunningJob, RunningJobReader
from backwave_django.monitor.health.stall_thresholds import (
    DEFAULT_STALL_THRESHOLD,
    get_lookback_start,
    get_queue_max_wait,
)
from backwave_django.monitor.health.stuck_keys import StuckKeyFinder
from backwave_django.monitor.limits import LimitView
from backwave_django.monitor.pumps import PumpView
from backwave_django.monitor.queues import QueueView


class StallCause(Enum):
    """Why the due jobs of a queue have waited too long."""

    #: Hung jobs hold all slots, or the whole capacity of a limit.
    HUNG = auto()
    #: The keepers of a kept limit will not free a slot by themselves; see ``stuck_keys``.
    STUCK = auto()
    #: The pumps have been busy with other queues.
    STARVED = auto()
    #: The pumps have free slots and call the database, but have taken no job.
    UNCLAIMED = auto()
    #: The queue makes progress, but slowly.
    BACKLOG = auto()


class QueueStall(NamedTuple):
    """A queue whose due jobs have waited too long.

    ``occupants`` are the running jobs that block them.
    """

    queue: QueueView
    cause: StallCause
    waited: timedelta
    occupants: Sequence[RunningJob]
    #: The limit key whose keepers are stuck.
    key: str = ""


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
        candidates = [view for view in self._queues if self._may_be_stalled(view)]
        for view, first_tallies in self._due.read_first_tallies(candidates):
            due_by = self._clock - _get_max_wait(view)
            job_tallies = list(self._due.iter_all_tallies(view, first_tallies, due_by=due_by))
            # The specific causes come first, because the last check takes any full limit for an
            # explanation, even if hung or stuck jobs fill it.
            stall = (
                self._find_stall_from_hung_jobs(view, job_tallies)
                or self._find_stall_from_stuck_key(view, job_tallies)
                or self._find_stall_from_other_causes(view, job_tallies)
            )
            if stall:
                yield stall

    def _may_be_stalled(self, view: QueueView) -> bool:
        """Rule most queues out by their counts alone, so that their jobs need not be read."""
        oldest = view.counts.oldest_due
        if oldest is None or not view.pumps or view.is_blocked_from_starting:
            return False
        max_wait = _get_max_wait(view)
        worth_checking_after = min(max_wait, DEFAULT_STALL_THRESHOLD)
        # The jobs that were not counted may be older.
        return self._clock - oldest > worth_checking_after or view.counts.due.more

    def _find_stall_from_hung_jobs(
        self, view: QueueView, job_tallies: Sequence[TallyWithLimits]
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
        hung_in_queue = [job for job in self.hung_jobs if job.queue == view.name]
        max_wait = _get_max_wait(view)
        for tally, limits, blockers in job_tallies:
            # A hold or a rate, for example, would block these jobs even if the hung ones ended.
            is_blocked_anyway = any(not blocker.is_busy for blocker in blockers)
            waited = self._wait_duration(tally)
            if is_blocked_anyway or waited <= max_wait:
                continue
            # Hung jobs may fill the pumps' slots, the queue's limit, or the limit of a key.
            if hung_on_pumps and has_no_slot:
                return QueueStall(view, StallCause.HUNG, waited, hung_on_pumps)
            if hung_in_queue and _is_concurrency_limit_reached(view.limit, len(hung_in_queue)):
                return QueueStall(view, StallCause.HUNG, waited, hung_in_queue)
            for limit in limits:
                hung_with_key = [
                    job for job in self.hung_jobs if limit.key in job_limit_keys(job.limit_key)
                ]
                if hung_with_key and _is_concurrency_limit_reached(limit, len(hung_with_key)):
                    return QueueStall(view, StallCause.HUNG, waited, hung_with_key)
        return None

    def _find_stall_from_stuck_key(
        self, view: QueueView, job_tallies: Sequence[TallyWithLimits]
    ) -> QueueStall | None:
        """Return the queue's stall if its jobs wait for the slots of stuck keepers, or ``None``."""
        max_wait = _get_max_wait(view)
        waits = {
            limit.key: self._wait_duration(each.tally)
            for each in job_tallies
            if self._wait_duration(each.tally) > max_wait
            for limit in each.kept_limits
            if limit.are_all_slots_kept and limit.number
        }
        if not waits:
            return None
        hung = {job.job_id for job in self.hung_jobs}
        key = StuckKeyFinder(hung, max_wait=max_wait, clock=self._clock).find_first(list(waits))
        return None if key is None else QueueStall(view, StallCause.STUCK, waits[key], (), key)

    def _find_stall_from_other_causes(
        self, view: QueueView, job_tallies: Sequence[TallyWithLimits]
    ) -> QueueStall | None:
        """Return the queue's stall if its due jobs have waited too long, or ``None``.

        A wait that a limit explains is not a stall, and nor is one just after a pause. Otherwise
        the first of these that applies is the cause:

        - ``BACKLOG``: the queue has run jobs lately, or the wait is too short to call it idle.
        - ``STARVED``: its pumps have no free slot, or are busy with a queue that comes first.
        - ``UNCLAIMED``: its pumps do call the database. If none does, nothing is reported here.
        """
        slots_by_pump = {pump_view.pump.pk: pump_view.pump.pool_size for pump_view in view.pumps}
        occupants = [job for job in self.running_jobs if job.pump_id in slots_by_pump]
        is_full = len(occupants) >= sum(slots_by_pump.values())
        max_wait = _get_max_wait(view)
        idle_after = max(max_wait, DEFAULT_STALL_THRESHOLD)
        is_idle = not self._has_run_jobs_recently(view, within=idle_after)
        unexplained_waits = (
            self._wait_duration(tally)
            for tally, limits, blockers in job_tallies
            if not (blockers or view.blockers)
            and not self._limits_explain_wait(
                view, limits, max_wait=max_wait, is_full=is_full, is_idle=is_idle
            )
        )
        waited = max(unexplained_waits, default=timedelta(0))
        if waited <= max_wait or self._was_queue_recently_blocked(view, within=max_wait):
            return None
        if waited <= idle_after or not is_idle:
            return QueueStall(view, StallCause.BACKLOG, waited, occupants)
        if is_full or self._is_higher_priority_queue_busy(view):
            return QueueStall(view, StallCause.STARVED, waited, occupants)
        has_polled = any(pump_view.pump.call_rate for pump_view in view.pumps)
        return QueueStall(view, StallCause.UNCLAIMED, waited, occupants) if has_polled else None

    def _limits_explain_wait(
        self,
        view: QueueView,
        key_limits: Sequence[LimitView],
        *,
        max_wait: timedelta,
        is_full: bool,
        is_idle: bool,
    ) -> bool:
        """Return whether limits that block nothing now may have kept a tally's jobs waiting."""
        if any(
            self._was_key_recently_held_or_changed(limit, within=max_wait) for limit in key_limits
        ):
            return True
        # Queues can share a key, so its limit is unused only if no active queue has the key either.
        is_unused = is_idle and not any(
            limit.key in self._limit_keys_of_active_queues for limit in key_limits
        )
        return not _limits_allow_start(
            view.limit, *key_limits, is_full=is_full, is_unused=is_unused
        )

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

    def _wait_duration(self, tally: DueJobTally) -> timedelta:
        # A job may have been enqueued with a time in the past.
        return self._clock - max(tally.due_at, tally.created_at)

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
        """Return whether the queue ran a job recently, or its pumps are too new to tell.

        A job that is running now counts, and so does an attempt that ended ``within`` that time.
        """
        since = self._clock - within
        # A pump that is about to exit leaves its free slots idle until its last job ends. So a long
        # job there is no progress, and counts only if it has started recently.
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
        active_queues = self._due.read_first_tallies(
            [
                view
                for view in served_queues
                if self._has_run_jobs_recently(view, within=DEFAULT_STALL_THRESHOLD)
            ]
        )
        return frozenset(
            limit.key
            for view, first_tallies in active_queues
            for each in self._due.iter_all_tallies(view, first_tallies, due_by=self._clock)
            for limit in each.limits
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


def _get_max_wait(view: QueueView) -> timedelta:
    """Return how long the due jobs of a queue may wait before that counts as too long."""
    return get_queue_max_wait(view.name) or DEFAULT_STALL_THRESHOLD


def _is_concurrency_limit_reached(limit: LimitView | None, running: int) -> bool:
    return limit is not None and limit.number is not None and running >= limit.number


def _has_very_low_rate(limit: LimitView) -> bool:
    return isinstance(limit.rate, Rate) and limit.rate.interval >= DEFAULT_STALL_THRESHOLD


def _limits_allow_start(*limits: LimitView | None, is_full: bool, is_unused: bool) -> bool:
    """Return whether ``limits``, which block nothing now, would have let due jobs start.

    Even a busy limit has a free slot for a moment between two jobs, so that proves nothing. Any
    limit therefore counts as blocking, unless all of the pumps' slots are taken (``is_full``), or
    the limit has been unused (``is_unused``) for longer than its rate explains.
    """
    return all(
        is_full or (is_unused and not _has_very_low_rate(limit))
        for limit in limits
        if limit is not None and limit.is_limited
    )
