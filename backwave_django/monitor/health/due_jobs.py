"""The due jobs of each queue, and how many of them their limits would let start.

``StallDetector`` uses this to find stalled queues, and to count the slots that a queue could use.

All slots of a kept limit can be taken although no job is running; see ``core.limits.kept``.
"""

from collections import Counter
from collections.abc import Iterable, Iterator, Mapping, Sequence
from datetime import datetime
from functools import cache, cached_property
from math import ceil
from typing import Final, NamedTuple

from backwave_django.core.bounds import MAX_BATCH
from backwave_django.core.limits.kept import keys_needed_to_start, list_requested_slots
from backwave_django.core.limits.keys import job_limit_keys, slot_key
from backwave_django.jobs.declare.registry import registry
from backwave_django.models.queue import JobTypePause
from backwave_django.monitor.blockers import Blocker, BlockerFinder, BlockerKind
from backwave_django.monitor.health.running_jobs import RunningJobReader
from backwave_django.monitor.health.stall_thresholds import (
    DEFAULT_STALL_THRESHOLD,
    get_lookback_start,
    get_queue_max_wait,
)
from backwave_django.monitor.limits import LimitView, read_limit_views
from backwave_django.monitor.queues import MAX_QUEUES, QueueView
from backwave_django.monitor.stats.counts import COUNT_LIMIT, WAITING_SINCE
from backwave_django.monitor.type_pauses import paused_types
from backwave_django.store import default_store
from backwave_django.store.sql.blocking import is_pause_active
from backwave_django.store.sql.statements import Statement

#: How many limit keys of each queue the first statement reads, the longest waiting first.
_MAX_LIMIT_KEYS_PER_QUEUE: Final = 200


class DueJobTally(NamedTuple):
    """A summary of the due jobs of one queue that have the same limit key, or no key.

    ``due_at`` is when the longest wait began, and ``wire_name`` is the type of any one job.
    """

    queue: str
    limit_key: str | None
    wire_name: str
    due_at: datetime
    created_at: datetime
    jobs: int
    #: These describe the jobs with the ``batch`` option: how many there are, how many items they
    #: have, how many distinct batch keys (each needs a call of its own), and the type of one job.
    batch_jobs: int
    batch_items: int
    batch_keys: int
    batch_type: str | None

    def estimate_calls(self) -> int:
        """Return how many slots these jobs need, given that those with a batch share calls."""
        job_type = registry.declared(self.batch_type) if self.batch_type else None
        if job_type is None or job_type.batch is None:
            return self.jobs
        calls = max(self.batch_keys, ceil(self.batch_items / job_type.batch.size))
        return self.jobs - self.batch_jobs + calls


class TallyWithLimits(NamedTuple):
    """A tally of due jobs, with the limits of its keys, and its blockers other than its queue's."""

    tally: DueJobTally
    limits: Sequence[LimitView]
    blockers: Sequence[Blocker]

    @property
    def has_zero_limit(self) -> bool:
        """Whether one of the jobs' keys has a concurrency limit of 0."""
        return any(limit.number == 0 for limit in self.limits)

    @property
    def kept_limits(self) -> list[LimitView]:
        """The kept limits of which these jobs need a slot, because they don't keep one yet."""
        requested = list_requested_slots(self.tally.limit_key)
        return [limit for limit in self.limits if limit.kept is not None and limit.key in requested]

    @property
    def waits_indefinitely(self) -> bool:
        """Whether a limit of 0, or a kept limit without a free slot, blocks these jobs."""
        return self.has_zero_limit or any(limit.are_all_slots_kept for limit in self.kept_limits)

    @property
    def is_stopped(self) -> bool:
        """Whether these jobs wait indefinitely, or a hold keeps them from starting at all."""
        return self.waits_indefinitely or any(
            blocker.kind is BlockerKind.HOLD for blocker in self.blockers
        )


def _due_job_tallies_sql(number: int, *, is_keyed: bool, condition: str = "") -> str:
    """Return SQL that tallies up to ``COUNT_LIMIT`` due jobs of one queue by limit key.

    One statement reads several queues, so ``number`` is appended to the names of its parameters.
    """
    # Each order is that of an index, which keeps the planner from scanning the table.
    if is_keyed:
        index = "backwave_job_claim_keyed"
        key_condition = "limit_key IS NOT NULL"
        order = "limit_key, priority, due_at"
    else:
        index = "backwave_job_claim"
        key_condition = "limit_key IS NULL"
        order = "priority, due_at"
    due_jobs = (
        "SELECT id, run, queue, limit_key, wire_name, due_at, created_at, batch_key, batch_items"  # noqa: S608 - constants
        f" FROM {{job}}{{index:{index}}}"
        f" WHERE state = 'scheduled' AND {key_condition} AND queue = %(queue{number})s"
        f" AND due_at <= %(now)s AND (wire_name {{any:paused{number}}}) IS NOT TRUE {condition}"
        f" ORDER BY {order} LIMIT {COUNT_LIMIT}"
    )
    return (
        "SELECT queue, limit_key, min(wire_name) AS wire_name,"  # noqa: S608 - constants
        f" min(CASE WHEN run = 0 THEN due_at ELSE {WAITING_SINCE} END) AS due_at,"
        " min(created_at) AS created_at, count(*) AS jobs, count(batch_key) AS batch_jobs,"
        " COALESCE(sum(batch_items), 0) AS batch_items, count(DISTINCT batch_key) AS batch_keys,"
        " min(CASE WHEN batch_key IS NOT NULL THEN wire_name END) AS batch_type"
        f" FROM ({due_jobs}) AS due GROUP BY queue, limit_key"
    )


@cache
def _build_due_job_tallies_query(queue_count: int) -> Statement[DueJobTally]:
    """Build the statement that reads the longest waiting tallies of ``queue_count`` queues."""
    parts = (
        f"SELECT * FROM ({_due_job_tallies_sql(number, is_keyed=is_keyed)}"  # noqa: S608 - constants
        f" ORDER BY min(due_at) LIMIT {_MAX_LIMIT_KEYS_PER_QUEUE}) AS lanes"
        for number in range(queue_count)
        for is_keyed in (False, True)
    )
    return Statement(" UNION ALL ".join(parts), DueJobTally)


_SELECT_TALLIES_AFTER_KEY: Final = Statement(
    _due_job_tallies_sql(0, is_keyed=True, condition="AND limit_key > %(after)s")
    + " ORDER BY limit_key",
    DueJobTally,
)


class DueJobReader:
    """A reader of the jobs that are due at the time ``clock``, and of what blocks them."""

    def __init__(self, running: RunningJobReader, *, clock: datetime) -> None:
        self._running = running
        self._clock = clock

    def count_startable_jobs(self, views: Sequence[QueueView]) -> Iterator[tuple[str, int]]:
        """Yield each queue's name, and how many of its due jobs fit under their keys' limits."""
        for view, first_tallies in self.read_first_tallies(views, include_resumed=True):
            job_tallies = first_tallies
            # Jobs that cannot start at all may have filled the first read, and hide others.
            if any(each.is_stopped for each in first_tallies):
                tallies = self.iter_all_tallies(
                    view, first_tallies, due_by=self._clock, include_resumed=True
                )
                job_tallies = list(_take_up_to_count_limit(tallies))
            # Due jobs that are in none of the tallies that were read count as startable.
            unread_count = max(
                view.counts.due.number - sum(each.tally.jobs for each in job_tallies), 0
            )
            yield view.name, unread_count + _count_jobs_within_limits(job_tallies)

    def read_first_tallies(
        self, views: Sequence[QueueView], *, include_resumed: bool = False
    ) -> Iterator[tuple[QueueView, Sequence[TallyWithLimits]]]:
        """Yield each queue with its first due jobs, tallied by limit key.

        The jobs of paused types are left out. A type that was resumed within the queue's maximum
        wait still has the backlog of its pause, which is no stall. So its jobs are left out too,
        unless ``include_resumed`` is set.
        """
        # SQLite limits the number of parts in a statement.
        for start in range(0, len(views), MAX_QUEUES):
            some_views = views[start : start + MAX_QUEUES]
            yield from self._fetch_first_tallies(some_views, include_resumed=include_resumed)

    def _fetch_first_tallies(
        self, views: Sequence[QueueView], *, include_resumed: bool
    ) -> Iterator[tuple[QueueView, Sequence[TallyWithLimits]]]:
        parameters = self._build_parameters(views, include_resumed=include_resumed)
        tallies = default_store().executor.fetch(
            _build_due_job_tallies_query(len(views)), parameters
        )
        tallies_with_limits = self._add_limits_and_blockers(tallies)
        for view in views:
            yield view, [each for each in tallies_with_limits if each.tally.queue == view.name]

    def iter_all_tallies(
        self,
        view: QueueView,
        first_tallies: Sequence[TallyWithLimits],
        *,
        due_by: datetime,
        include_resumed: bool = False,
    ) -> Iterator[TallyWithLimits]:
        """Yield a queue's tallies, without missing any key that has a job due by ``due_by``.

        If ``first_tallies`` may lack some, this reads up to ``COUNT_LIMIT`` such jobs of each key.
        So the health check takes longer the more keys have overdue jobs.
        """
        # The first read was cut short if the queue has too many due jobs, or too many keys.
        is_complete = not view.counts.due.more and len(first_tallies) < _MAX_LIMIT_KEYS_PER_QUEUE
        if is_complete:
            yield from first_tallies
            return
        # Keep the one tally without a key, and read the others again, a page of keys at a time.
        yield from (each for each in first_tallies if each.tally.limit_key is None)
        parameters = self._build_parameters([view], include_resumed=include_resumed)
        parameters |= {"now": due_by, "after": ""}
        has_more = True
        while has_more and (
            page := default_store().executor.fetch(_SELECT_TALLIES_AFTER_KEY, parameters)
        ):
            has_more = sum(tally.jobs for tally in page) >= COUNT_LIMIT
            if has_more and len(page) > 1:
                page.pop()  # Its oldest job may be past the page's end, so the next page reads it.
            parameters["after"] = page[-1].limit_key
            page.sort(key=lambda tally: tally.due_at)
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

    def _add_limits_and_blockers(self, job_tallies: Sequence[DueJobTally]) -> list[TallyWithLimits]:
        all_keys = {key for tally in job_tallies for key in job_limit_keys(tally.limit_key)}
        limits: Mapping[str, LimitView] = {}
        if all_keys:
            # The leases of dead pumps fill a limit too, but the wait that they cause must count as
            # a stall. So replace each limit's count with that of the jobs on live pumps.
            running = Counter(
                key for job in self._running.running_jobs for key in job_limit_keys(job.limit_key)
            )
            stored = read_limit_views(sorted(all_keys), clock=self._clock)
            limits = {key: view._replace(running=running[key]) for key, view in stored.items()}
        # The query has left out the jobs of paused types.
        finder = BlockerFinder(clock=self._clock, limits=limits, paused={})
        tallies_with_limits = []
        for tally in job_tallies:
            keys = job_limit_keys(tally.limit_key)
            blockers = list(
                finder.find(wire_name=tally.wire_name, keys=keys_needed_to_start(tally.limit_key))
            )
            tallies_with_limits.append(
                TallyWithLimits(tally, [limits[key] for key in keys], blockers)
            )
        return tallies_with_limits

    def _find_types_paused_after(self, since: datetime) -> list[str]:
        pauses = self._job_type_pauses.items()
        return [name for name, pause in pauses if is_pause_active(pause.paused_until, now=since)]

    @cached_property
    def _job_type_pauses(self) -> Mapping[str, JobTypePause]:
        return paused_types(clock=get_lookback_start(self._clock))


def _take_up_to_count_limit(job_tallies: Iterable[TallyWithLimits]) -> Iterator[TallyWithLimits]:
    """Yield tallies until they have ``COUNT_LIMIT`` jobs, besides those that wait indefinitely."""
    jobs_left = COUNT_LIMIT
    for each in job_tallies:
        yield each
        jobs_left -= 0 if each.waits_indefinitely else each.tally.jobs
        if jobs_left <= 0:
            return


def _count_jobs_within_limits(job_tallies: Iterable[TallyWithLimits]) -> int:
    """Return how many calls of the due jobs could start together under the holds and limits."""
    # The starts that earlier tallies have used, by key. Tallies can have a limit key in common.
    taken: Counter[str] = Counter()
    total = 0
    for job_tally in job_tallies:
        tally, limits, blockers = job_tally
        if any(each.kind is BlockerKind.HOLD for each in blockers):
            continue
        free_slots = [
            limit.number - limit.running - taken[limit.key]
            for limit in limits
            if limit.number is not None
        ]
        starts_under_rates = [
            limit.imminent_starts - taken[limit.key]
            for limit in limits
            if limit.imminent_starts is not None
        ]
        # Under a kept limit, a new job also needs a slot that no waiting job keeps. Such slots are
        # counted under a key of their own, apart from the running jobs.
        unkept_slots = {
            slot_key(limit.key): (limit.number or 0) - (limit.kept or 0)
            for limit in job_tally.kept_limits
        }
        free_slots += [slots - taken[key] for key, slots in unkept_slots.items()]
        count = max(0, min([tally.estimate_calls(), *free_slots, *starts_under_rates]))
        taken.update(dict.fromkeys(unkept_slots, count))
        taken.update({limit.key: count for limit in limits})
        total += count
    return total
