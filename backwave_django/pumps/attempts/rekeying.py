"""Rekeying: how jobs that were stored before their type got a limit receive its key.

Claims find limited jobs by their stored key. A worker that receives a job without the key of its
type's limit does not start it. It stores the key and releases the job, which a later claim takes
within the limit. This works however the job became due. The worker also stores the keys of the jobs
behind that one, so most are never claimed needlessly.

Workers do this, and not the claim, because the limit's ``by`` function is the author's code and may
be slow. A migration would miss the jobs that are requeued or enqueued later.

Rekeying is not urgent, so the pump rests between batches. But jobs of other types that queue behind
these jobs cannot start before they are rekeyed, so there is no rest if the worker sees any.

A missing slot request is added like a missing key, unless the job is under way; see ``kept_slots``.

A job keeps a former key as long as the code of another running pump declares that key. During a
deploy, old and new workers would otherwise keep undoing each other's work.
"""

import threading
from collections.abc import Mapping, Sequence
from contextlib import ExitStack, nullcontext
from datetime import timedelta
from typing import Final
from uuid import UUID

from backwave_django.core.bounds import MAX_LIMIT_KEY_CHARS
from backwave_django.core.driver.events import AttemptReleased
from backwave_django.core.errors import InvalidOption
from backwave_django.core.lifecycle.job import LeasedJob
from backwave_django.core.limits.kept import (
    add_slot_request,
    has_slot_request,
    list_requested_slots,
    remove_slot_requests,
)
from backwave_django.core.limits.keys import job_limit_keys, join_keys
from backwave_django.jobs.declare.registry import UnrunnableJob, registry, resolve_stored_job
from backwave_django.jobs.enqueue.limits import (
    Limit,
    is_kept,
    join_limit_keys,
    match_stored_keys_to_limits,
)
from backwave_django.jobs.runtime.carried import apply_carried_values
from backwave_django.jobs.tags import CARRY_TAG_PREFIX
from backwave_django.logs import SafeLogger
from backwave_django.pumps.attempts.assignment import Assignment
from backwave_django.pumps.clock import Clock
from backwave_django.store import default_store
from backwave_django.store.claim.rekeying import (
    StoredCall,
    read_last_due_jobs,
    read_next_queued_jobs,
    read_stored_calls,
    set_limit_keys,
)
from backwave_django.store.kept_slots import find_jobs_under_way
from backwave_django.store.pumps import RunningPump, list_running_pumps
from backwave_django.store.sql.faults import database_errors
from backwave_django.store.sql.session import Session

logger = SafeLogger("backwave.pump")

#: How many jobs behind its own a worker examines, and how many it changes in one transaction.
_MAX_JOBS_TO_REKEY: Final = 2_000
_BATCH_SIZE: Final = 250
#: How many jobs at each end of the queue show whether other types are waiting in it.
_SAMPLE_SIZE: Final = 100
_MAX_SECONDS: Final = 2.0
_FIRST_RETRY_SECONDS: Final = 0.02
#: The job's timeout is already running, so the other jobs get only this part of it.
_MAX_FRACTION_OF_TIMEOUT: Final = 0.1

#: Without this, the workers of a process would all compute the keys of the same jobs.
_rekeying_lock: Final = threading.Lock()
#: The queue, priority and old limit key of the jobs that a worker of this process is rekeying.
_subqueues_in_progress: Final[set[tuple[str, int, str | None]]] = set()


def limits_missing_from_key(wire_name: str, limit_key: str | None) -> list[Limit]:
    """Return the job type's limits for which a job's stored ``limit_key`` has no key yet."""
    limits = _get_declared_limits(wire_name)
    present = match_stored_keys_to_limits(limits, limit_key)
    return [limit for limit in limits if limit.key not in present]


def find_kept_key(wire_name: str, limit_key: str | None) -> str | None:
    """Return the key in a job's stored ``limit_key`` that belongs to its type's kept limit."""
    limits = _get_declared_limits(wire_name)
    for limit in limits:
        if is_kept(limit):
            return match_stored_keys_to_limits(limits, limit_key).get(limit.key)
    return None


def may_need_new_key(wire_name: str, limit_key: str | None) -> bool:
    """Return whether a job's stored ``limit_key`` lacks a limit or a slot request."""
    return bool(limits_missing_from_key(wire_name, limit_key)) or _lacks_slot_request(
        wire_name, limit_key
    )


def _lacks_slot_request(wire_name: str, limit_key: str | None) -> bool:
    key = find_kept_key(wire_name, limit_key)
    return key is not None and key not in list_requested_slots(limit_key)


def _get_declared_limits(wire_name: str) -> tuple[Limit, ...]:
    job_type = registry.declared(wire_name)
    return () if job_type is None else job_type.limits


def rekey_jobs(
    assignment: Assignment, clock: Clock, *, is_under_way: bool
) -> AttemptReleased | None:
    """Store the limit keys that a claimed job lacks. Return its release if it lacked any.

    ``None`` means that the job may run. A job that ``is_under_way`` needs no slot request, so it is
    released only if it lacks a key. Once its own key is stored, the worker spends up to
    ``_MAX_SECONDS`` in all on the jobs behind it, which have the same queue, priority and old key.
    """
    job = assignment.job
    began = clock.monotonic()
    timeout = assignment.resolve_timeout()
    seconds = _MAX_SECONDS
    if timeout is not None:
        seconds = min(seconds, timeout.total_seconds() * _MAX_FRACTION_OF_TIMEOUT)
    deadline = began + seconds
    # Rekeying can wait if it delays no other jobs: those behind this one all need a new key too.
    can_wait = False
    key = _compute_new_key(job, job.limit_key)
    if key is None or (is_under_way and not _adds_limit_key(key, job.limit_key)):
        return None
    try:
        store = default_store()
        pumps = [
            pump
            for pump in list_running_pumps(store, now=clock.now())
            if job.queue in pump.queues and pump.id != assignment.pump_id
        ]
        key = _keep_former_keys(key, job.wire_name, job, pumps)
        key = _remove_requests_of_jobs_under_way(store, {job.job_id: key})[job.job_id]
        if _try_store_own_key(store, assignment, key, clock, deadline=deadline):
            _rekey_followers(store, job, pumps)
            can_wait = not _holds_up_other_jobs(store, job, clock)
            _take_turn_at_rekeying(store, job, pumps, clock, can_wait=can_wait, deadline=deadline)
    except database_errors() as error:
        logger.warning("job %s: could not store its limit key, retrying: %s", job.job_id, error)
        # The job may still lack its key, and would be claimed again at once. So pause first.
        assignment.signals.wait(seconds)
    # The pump rests only if it is told how long the rekeying took.
    took = timedelta(seconds=clock.monotonic() - began) if can_wait else None
    return AttemptReleased(
        lease_id=job.lease_id, started_at=clock.now(), config=assignment.config, rekeying_took=took
    )


def _try_store_own_key(
    store: Session, assignment: Assignment, key: str, clock: Clock, *, deadline: float
) -> bool:
    """Store the claimed job's key. If its row is locked, mostly by another batch, wait for that."""
    delay = _FIRST_RETRY_SECONDS
    while not set_limit_keys(store, {assignment.job.job_id: key}):
        seconds_left = deadline - clock.monotonic()
        if seconds_left <= 0 or assignment.signals.wait(min(delay, seconds_left)):
            return False
        delay *= 2
    return True


def _rekey_followers(store: Session, leader: LeasedJob, pumps: Sequence[RunningPump]) -> None:
    """Store the keys of the jobs that share a ``batch`` call, and its release, with ``leader``."""
    keys = {
        job.job_id: _keep_former_keys(key, job.wire_name, job, pumps)
        for job in leader.followers or ()
        if (key := _compute_new_key(job, job.limit_key))
    }
    set_limit_keys(store, keys)


def _holds_up_other_jobs(store: Session, job: LeasedJob, clock: Clock) -> bool:
    """Return whether a sample of the jobs behind ``job`` has any that need no new key."""
    sample = read_next_queued_jobs(store, job, limit=_SAMPLE_SIZE)
    if len(sample) == _SAMPLE_SIZE:
        sample += read_last_due_jobs(store, job, limit=_SAMPLE_SIZE, now=clock.now())
    names = {row.wire_name for row in sample}
    return not all(may_need_new_key(name, job.limit_key) for name in names)


def _take_turn_at_rekeying(
    store: Session,
    job: LeasedJob,
    pumps: Sequence[RunningPump],
    clock: Clock,
    *,
    can_wait: bool,
    deadline: float,
) -> None:
    """Rekey the jobs behind ``job``, unless they can wait and another worker is at it."""
    subqueue = (job.queue, job.priority, job.limit_key)
    if can_wait and subqueue in _subqueues_in_progress:
        return
    _subqueues_in_progress.add(subqueue)
    with ExitStack() as stack:
        stack.callback(_subqueues_in_progress.discard, subqueue)
        if _rekeying_lock.acquire(timeout=max(deadline - clock.monotonic(), 0)):
            stack.callback(_rekeying_lock.release)
            # The count includes ``job``, whose key is already stored.
            count = 1 + _rekey_next_queued_jobs(store, job, pumps, clock, deadline=deadline)
            logger.info("put %d stored jobs of queue %s under their limits", count, job.queue)


def _keep_former_keys(
    key: str, wire_name: str, claimed: LeasedJob, pumps: Sequence[RunningPump]
) -> str:
    """Return the new ``key``, with the former keys that the code of other ``pumps`` still needs.

    The former keys are those of the ``claimed`` job, which the jobs behind it have too. They keep
    their slot requests, and are all left out if the result would be too long to store.
    """
    keys = job_limit_keys(key)
    needed = [
        former
        for former in job_limit_keys(claimed.limit_key)
        if former not in keys and any(pump.may_need_key(wire_name, former) for pump in pumps)
    ]
    joined = join_keys([*keys, *needed]) if needed else None
    if joined is None:
        return key
    former_requests = [
        former for former in list_requested_slots(claimed.limit_key) if former in needed
    ]
    for requested in (*list_requested_slots(key), *former_requests):
        joined = add_slot_request(joined, requested)
    return joined if len(joined) <= MAX_LIMIT_KEY_CHARS else key


def _adds_limit_key(new_key: str, current_key: str | None) -> bool:
    return not set(job_limit_keys(new_key)).issubset(job_limit_keys(current_key))


def _remove_requests_of_jobs_under_way(store: Session, keys: Mapping[UUID, str]) -> dict[UUID, str]:
    """Return these new keys, without slot requests for the jobs that do not wait for a slot."""
    requesting = [job_id for job_id, key in keys.items() if has_slot_request(key)]
    under_way = find_jobs_under_way(store, requesting)
    return {
        job_id: remove_slot_requests(key) if job_id in under_way else key
        for job_id, key in keys.items()
    }


def _rekey_next_queued_jobs(
    store: Session, job: LeasedJob, pumps: Sequence[RunningPump], clock: Clock, *, deadline: float
) -> int:
    """Store the missing keys of the jobs behind ``job``, and return how many jobs have changed."""
    following = read_next_queued_jobs(store, job, limit=_MAX_JOBS_TO_REKEY)
    limits = {
        name: limits_missing_from_key(name, job.limit_key)
        for name in {row.wire_name for row in following}
    }
    stale_types = {name for name in limits if may_need_new_key(name, job.limit_key)}
    stale = [row for row in following if row.wire_name in stale_types]
    # Without a ``by`` function, all jobs of a type get the same key, so their arguments need not be
    # read.
    constant_keys = {
        name: _merge_limit_keys(name, job.limit_key, {limit.key: limit.key for limit in missing})
        for name, missing in limits.items()
        if not any(limit.by for limit in missing)
    }
    count = 0
    for start in range(0, len(stale), _BATCH_SIZE):
        batch = stale[start : start + _BATCH_SIZE]
        keys: dict[UUID, str] = {
            row.id: key for row in batch if (key := constant_keys.get(row.wire_name))
        }
        if ids_to_compute := [row.id for row in batch if row.id not in keys]:
            for call in read_stored_calls(store, ids_to_compute):
                if clock.monotonic() < deadline and (key := _compute_new_key(call, job.limit_key)):
                    keys[call.id] = key
        keys = {
            row.id: _keep_former_keys(keys[row.id], row.wire_name, job, pumps)
            for row in batch
            if row.id in keys
        }
        keys = _remove_requests_of_jobs_under_way(store, keys)
        changed = {job_id: key for job_id, key in keys.items() if key != job.limit_key}
        count += set_limit_keys(store, changed)
        if clock.monotonic() >= deadline:
            break
    return count


def _compute_new_key(job: LeasedJob | StoredCall, current_key: str | None) -> str | None:
    """Return the job's ``current_key`` with its missing limit keys added.

    Returns ``None`` if no key is missing.
    """
    missing = limits_missing_from_key(job.wire_name, current_key)
    return _merge_limit_keys(
        job.wire_name,
        current_key,
        {limit.key: _compute_key_for_limit(job, limit) for limit in missing},
    )


def _merge_limit_keys(
    wire_name: str, current_key: str | None, added_keys: dict[str, str | None]
) -> str | None:
    """Return a job's ``current_key`` joined with ``added_keys``.

    ``added_keys`` maps a limit's declared key or pattern to this job's key under it, or to ``None``
    if it has none. Returns ``None`` if no key is new, and no slot request is missing.
    """
    new_keys = set(added_keys.values()) - {None, *job_limit_keys(current_key)}
    if not new_keys and not _lacks_slot_request(wire_name, current_key):
        return None
    limits = _get_declared_limits(wire_name)
    keys = match_stored_keys_to_limits(limits, current_key) | added_keys
    try:
        return join_limit_keys((limit, keys.get(limit.key)) for limit in limits)
    except InvalidOption as error:
        message = "a stored job of %s counts under the patterns of its limits, because %s"
        logger.warning(message, wire_name, error.hint)
        return join_limit_keys((limit, limit.key) for limit in limits)


def _compute_key_for_limit(job: LeasedJob | StoredCall, limit: Limit) -> str | None:
    """Return a job's key under ``limit``. If ``by`` raises, that is the limit's own pattern."""
    if limit.by is None:
        return limit.key
    try:
        with apply_carried_values(job.tags) if CARRY_TAG_PREFIX in job.tags else nullcontext():
            resolved = resolve_stored_job(job.wire_name, job.payload, job.payload_version)
            if isinstance(resolved, UnrunnableJob):
                return None  # Its attempt reports that, and starts nothing.
            job_type, call = resolved
            return limit.key_of(job_type.parameters, *call)
    except BaseException as error:  # ``by`` is the author's code
        message = "a stored job of %s gets the limit key %s, because by= raised %s"
        logger.warning(message, job.wire_name, limit.key, type(error).__name__)
        return limit.key
