"""Claiming: the reference store's tables, as ``core.claim`` reads and writes them."""

from __future__ import annotations

from contextlib import nullcontext
from itertools import groupby, islice
from typing import TYPE_CHECKING

from msgspec.structs import replace

from backwave_django.core.claim.calls import form_calls
from backwave_django.core.claim.search import ClaimSearch
from backwave_django.core.claim.tables import JobsPage, Level, ShelfPosition, Survey
from backwave_django.core.lifecycle.job import LeasedJob
from backwave_django.core.lifecycle.states import JobState
from backwave_django.core.limits.capacity import Capacity
from backwave_django.core.limits.kept import list_requested_slots
from backwave_django.core.limits.keys import (
    UNLIMITED,
    LimitTable,
    queue_and_limit_keys,
    queue_key,
    resolve_limit,
    slot_key,
)
from backwave_django.core.limits.subqueues import JobPosition, Subqueue
from backwave_django.core.limits.windows import parse_stored_window
from tests.support.memory_store import kept_slots
from tests.support.memory_store.calls import MemoryCallTables, end_batch_waits
from tests.support.memory_store.rows import LeaseRow

if TYPE_CHECKING:
    from datetime import datetime

    from backwave_django.core.contract import ClaimRequest, ClaimResult
    from tests.support.memory_store.rows import JobRow
    from tests.support.memory_store.tables import Tables


def claim(tables: Tables, request: ClaimRequest, *, now: datetime) -> ClaimResult:
    """Lease due jobs; see the contract."""
    view = MemoryClaimTables(tables, request, now=now)
    result = ClaimSearch(view, tables.claim_cache, request, tuning=tables.tuning, now=now).run()
    has_only_later_jobs = result.exhausted and result.next_due and not result.jobs
    may_end_waits = request.ends_batch_waits and has_only_later_jobs
    if may_end_waits and end_batch_waits(tables, request.queues, now=now):
        return replace(result, exhausted=False, next_due=now)
    calls = MemoryCallTables(tables, lambda job: _lease_job(tables, job, request, now=now), now=now)
    return form_calls(calls, request, result, now=now)


class MemoryClaimTables:
    """``ClaimTables`` over the reference store. No other claim ever locks a key."""

    def __init__(self, tables: Tables, request: ClaimRequest, *, now: datetime) -> None:
        self._tables = tables
        self._request = request
        self._now = now
        self._subqueues: dict[Subqueue, list[JobRow]] = {}
        for job in sorted(tables.by_state[JobState.SCHEDULED].values(), key=_position_of):
            self._subqueues.setdefault(_subqueue_of(job), []).append(job)

    def survey(self):
        tables, request, now = self._tables, self._request, self._now
        served = claimable_queues(tables, request, now=now)
        levels: dict[tuple[str, int], list[JobRow]] = {}
        paused = tables.paused_types(now=now)
        openings = [tables.type_pauses[name] for name in paused if tables.type_pauses[name]]
        for (queue, priority, _share, _key), jobs in self._subqueues.items():
            if queue in served:
                if unshelved := [job for job in jobs if job.shelf is None]:
                    levels.setdefault((queue, priority), []).extend(unshelved)
            elif jobs and queue in request.queues and not _is_paused(tables, queue, now=now):
                openings.append(_opens_at(tables, request, queue, now=now))
        ordered = sorted(levels, key=lambda level: (served[level[0]], level[1]))
        limited = (
            q for q in served if tables.effective_limit(queue_key(q), request.declared) != UNLIMITED
        )
        left_to_others = {
            f"{name} {version}"
            for (pump_id, name, version), until in tables.skipped_types_until.items()
            if pump_id == request.pump_id and until > now
        }
        return Survey(
            [self._build_level(*level, levels[level]) for level in ordered],
            {
                queue: max(filter(None, (job.shelf for job in self._keyed(queue))), default=None)
                for queue in served
            },
            frozenset(limited),
            clock=tables.clock(),
            opens_at=min(openings, default=None),
            skipped_types=frozenset({*paused, *left_to_others, *request.passed_over}),
        )

    def _build_level(self, queue, priority, jobs):
        due = [job for job in jobs if job.due_at <= self._now]
        return Level(
            queue,
            priority,
            has_plain=any(job.new.limit_key is None for job in due),
            keyed_until=max((job.due_at for job in due if job.new.limit_key), default=None),
            next_due=min((job.due_at for job in jobs if job.due_at > self._now), default=None),
        )

    def _keyed(self, queue):
        return [
            job
            for subqueue, jobs in self._subqueues.items()
            if subqueue.queue == queue and subqueue.key is not None
            for job in jobs
        ]

    def _due_keyed(self, level, *, with_shelved=False):
        jobs = (
            job
            for job in self._keyed(level.queue)
            if -job.new.priority == level.priority
            and job.due_at <= self._now
            and (with_shelved or job.shelf is None)
        )
        return sorted(jobs, key=_position_of)

    def _build_page(self, jobs):
        return JobsPage(
            _first_positions(filter(self.is_claimable, jobs)),
            len(jobs),
            _shelf_position_of(jobs[-1]) if jobs else None,
            has_early_jobs=any(job.due_at > self._now for job in jobs),
        )

    def read_newest(self, level, *, since, size):
        jobs = [job for job in reversed(self._due_keyed(level)) if job.due_at >= since]
        return self._build_page(jobs[:size])

    def read_page(self, level, *, after, size, with_shelved):
        jobs = self._due_keyed(level, with_shelved=with_shelved)
        return self._build_page([job for job in jobs if _position_of(job) > after][:size])

    def read_shelves(self, queue, *, after, size):
        jobs = (job for job in self._keyed(queue) if job.shelf and _shelf_position_of(job) > after)
        return self._build_page(sorted(jobs, key=_shelf_position_of)[:size])

    def shelve(self, counts):
        self._tables.last_shelf += 1
        newest = (job for level, count in counts.items() for job in self._due_keyed(level)[-count:])
        unlocked = [job for job in newest if not self._tables.is_held(job.id)]
        for job in unlocked:
            job.shelf = self._tables.last_shelf
        return len(unlocked)

    def unshelve_early_jobs(self, queue, *, from_shelf):
        for job in self._keyed(queue):
            is_early = job.shelf and job.shelf >= from_shelf and job.due_at > self._now
            if is_early and not self._tables.is_held(job.id):
                job.shelf = None

    def list_keyed_priorities(self, queue):
        return sorted({-job.new.priority for job in self._keyed(queue) if job.due_at <= self._now})

    def list_subqueues(self, queue, *, limit, with_shelved, one_per_share):
        firsts = _first_positions(
            job for job in self._keyed(queue) if with_shelved or job.shelf is None
        )
        in_index_order = sorted(firsts, key=lambda each: (each.share, each.key, each.priority))
        if one_per_share:
            shares = groupby(in_index_order, key=lambda each: each.share)
            in_index_order = [next(subqueues) for _share, subqueues in shares]
        return {subqueue: firsts[subqueue] for subqueue in in_index_order[:limit]}

    def find_subqueues(self, queue, key, *, limit):
        jobs = (job for job in self._keyed(queue) if job.new.limit_key == key)
        first = sorted(jobs, key=lambda job: (-job.new.priority, _position_of(job)))[:limit]
        return _first_positions(job for job in first if job.due_at <= self._now)

    def read_jobs(self, subqueues, *, limit):
        return {
            subqueue: [*map(_position_of, islice(self._iter_claimable_jobs(subqueue), limit))]
            for subqueue in subqueues
        }

    def _iter_claimable_jobs(self, subqueue):
        return filter(self.is_claimable, self._subqueues.get(subqueue, ()))

    def is_claimable(self, job):
        now = self._now
        return (
            job.due_at <= now
            and (job.deadline is None or job.deadline > now)
            and job.new.wire_name not in self._tables.paused_types(now=now)
            and job.new.wire_name not in self._request.passed_over
            and not _is_type_skipped(self._tables, self._request, job, now=now)
        )

    def load_capacities(self, keys):
        return {key: self._capacity(key) for key in keys}

    def _capacity(self, key):
        tables, now = self._tables, self._now
        running = [
            lease.queue
            for lease in tables.leases.values()
            if lease.leader is None
            if key in queue_and_limit_keys(lease.queue, lease.limit_key)
            or key in map(slot_key, list_requested_slots(lease.limit_key))
        ]
        keepers = kept_slots.list_keepers(tables, key)
        running += [job.new.queue for job in keepers]
        declared = self._request.declared.limits
        limit = resolve_limit(key, chosen=LimitTable(tables.limits), declared=declared)
        return Capacity(
            tables.effective_limit(key, self._request.declared),
            now,
            overridden=limit.overridden,
            is_rate_by_operator=limit.is_rate_by_operator,
            running=len(running),
            sleeping=sum(job.state is not JobState.LEASED for job in keepers),
            queues=set(running),
            bucket=tables.buckets.get(key),
            held_until=tables.holds[key] if tables.holds.get(key, now) > now else None,
            outage=tables.current_outage(key, now=now),
            reservation=self._active_reservation(key),
        )

    def _active_reservation(self, key):
        reservation = self._tables.reservations.get(key)
        if reservation is None or reservation.until <= self._now:
            return None
        jobs = self._subqueues.get(reservation.waiter.subqueue)
        return reservation if jobs and jobs[0].due_at <= self._now else None

    def read_limit_changes(self, *, after):
        return set(self._tables.limit_changes[after:]), len(self._tables.limit_changes)

    def announce_freed_slots(self):
        return kept_slots.announce_freed_slots(self._tables), False

    def read_reservation_use_times(self, keys):
        return {key: at for key, at in self._tables.reservation_use_times.items() if key in keys}

    def clock(self):
        return self._tables.clock()

    def lock_scope(self):
        return nullcontext()

    def lock(self, keys, *, wait_for=None):  # noqa: ARG002 - There is nobody to wait for.
        return set(keys)

    def lease(self, counts, *, limit):
        leased = {}
        for subqueue, count in counts.items():
            free = (
                job
                for job in self._iter_claimable_jobs(subqueue)
                if not self._tables.is_held(job.id)
            )
            jobs = list(islice(free, min(count, limit)))
            limit -= len(jobs)
            for job in jobs:
                self._subqueues[subqueue].remove(job)
            leased[subqueue] = [
                _lease_job(self._tables, j, self._request, now=self._now) for j in jobs
            ]
        return leased

    def lease_unlimited(self, subqueues, *, limit):
        leased = self.lease(dict.fromkeys(subqueues, limit), limit=limit)
        return [job for jobs in leased.values() for job in jobs]

    def save_buckets(self, buckets):
        self._tables.buckets.update(buckets)

    def save_reservations(self, changes):
        merged = self._tables.reservations | changes
        self._tables.reservations = {
            key: reservation for key, reservation in merged.items() if reservation
        }

    def record_reservation_use(self, keys):
        self._tables.reservation_use_times.update(dict.fromkeys(keys, self._now))


def _subqueue_of(job: JobRow) -> Subqueue:
    return Subqueue(job.new.queue, -job.new.priority, job.new.share, job.new.limit_key)


def _position_of(job: JobRow) -> JobPosition:
    return JobPosition(job.due_at, job.id.int)


def _shelf_position_of(job: JobRow) -> ShelfPosition:
    return ShelfPosition(job.shelf or 0, -job.new.priority, _position_of(job))


def _first_positions(jobs) -> dict[Subqueue, JobPosition]:
    oldest_last = sorted(jobs, key=_position_of, reverse=True)
    return {_subqueue_of(job): _position_of(job) for job in oldest_last}


def _is_type_skipped(tables: Tables, request: ClaimRequest, job: JobRow, *, now: datetime) -> bool:
    """Return whether the pump currently skips the job's type, leaving it to other pumps."""
    job_type = (request.pump_id, job.new.wire_name, job.new.payload_version)
    return tables.skipped_types_until.get(job_type, now) > now


def claimable_queues(tables: Tables, request: ClaimRequest, *, now: datetime) -> dict[str, int]:
    """Return the queues that may be claimed from, each with its rank in the request."""
    ranks: dict[str, int] = {}
    for name in request.queues:
        opens_at = _opens_at(tables, request, name, now=now)
        if opens_at is None and not _is_paused(tables, name, now=now):
            ranks.setdefault(name, len(ranks))
    return ranks


def _is_paused(tables: Tables, queue: str, *, now: datetime) -> bool:
    row = tables.queues.get(queue)
    return row is not None and row.is_paused(now=now)


def _opens_at(
    tables: Tables, request: ClaimRequest, queue: str, *, now: datetime
) -> datetime | None:
    """Return when a queue opens, if it is outside its window. An operator's window wins."""
    row = tables.queues.get(queue)
    operator_window = None if row is None else row.window
    text = operator_window or request.declared.windows.get(queue)
    return None if text is None else parse_stored_window(text).opens_at(now)


def _lease_job(tables: Tables, job: JobRow, request: ClaimRequest, *, now: datetime) -> LeasedJob:
    new = job.new
    policy = request.retries.policy_for(
        new.wire_name, own_retry=new.own_retry, own_attempts=new.own_attempts
    )
    tables.move(job, JobState.LEASED, at=now)
    job.run += 1
    job.max_attempts = policy.max_attempts
    job.at_most_once = new.wire_name in request.retries.at_most_once
    lease = LeaseRow(
        id=tables.ids(),
        job_id=job.id,
        queue=new.queue,
        limit_key=new.limit_key,
        pump_id=request.pump_id,
        run=job.run,
        acquired_at=now,
        expires_at=now + request.lease_duration,
        retry=policy.encode(),
    )
    tables.add_lease(lease)
    return _build_leased_job(tables, job, lease)._replace(is_exclusive=tables.runs_alone(job))


def _build_leased_job(tables: Tables, job: JobRow, lease: LeaseRow) -> LeasedJob:
    return LeasedJob(
        lease_id=lease.id,
        job_id=job.id,
        wire_name=job.new.wire_name,
        queue=job.new.queue,
        run=job.run,
        spent=job.spent,
        payload=job.new.payload,
        payload_version=job.new.payload_version,
        tags=job.tags,
        due_at=job.due_at,
        deadline=job.deadline,
        limit_key=job.new.limit_key,
        unroutable_since=job.unroutable_since,
        schedule=job.new.schedule,
        scheduled_for=job.new.scheduled_for,
        workflow=job.new.workflow,
        trace=job.new.trace,
        retry=lease.retry,
        created_at=job.created_at,
        own_timeout_seconds=job.new.own_timeout_seconds,
        expires_at=lease.expires_at,
        priority=-job.new.priority,
        lost=job.lost,
        crashed=job.crashed,
        interrupted=job.interrupted,
        blamed=job.blamed,
        retrying_since=job.retrying_since,
        progress=job.progress,
        at_most_once=job.at_most_once,
        owner=job.new.owner,
        exemption=job.new.exemption,
        is_owner_closed=tables.is_owner_closed(job),
        batch_key=job.new.batch_key,
        batch_items=job.new.batch_items,
        item_record=job.item_record,
    )
