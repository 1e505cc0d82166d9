"""Adds limit keys to jobs that were stored before their type got its limit (*refiling*).

Claims find limited jobs by their stored key. A worker that receives a job without the key of its
type's limit does not start it. It gives back the job's rate tokens, stores the key, and releases
the job, which a later claim takes within the limit. This works however the job became due. The
worker also stores the keys of the jobs behind that one, so most are never claimed in vain.

Workers do this, and not the claim, because the limit's ``by`` function is the author's code and may
be slow. A migration would miss the jobs that are requeued or enqueued later.
"""

import threading
from contextlib import nullcontext
from typing import Final
from uuid import UUID

from backwave_django.core.errors import InvalidOption
from backwave_django.core.lifecycle.job import LeasedJob
from backwave_django.core.limits.keys import own_keys
from backwave_django.jobs.declare.registry import CannotRun, declared_limits, registry, route
from backwave_django.jobs.enqueue.limits import Limit, keys_by_limit, stored_key
from backwave_django.jobs.runtime.carried import applied
from backwave_django.jobs.tags import CARRIED
from backwave_django.logs import SafeLogger
from backwave_django.pumps.attempts.assignment import Assignment
from backwave_django.pumps.clock import Clock
from backwave_django.store import default_store
from backwave_django.store.claim.capacity import return_tokens
from backwave_django.store.claim.refiling import StoredCall, read_behind, read_calls, set_limit_keys
from backwave_django.store.sql.faults import database_errors
from backwave_django.store.sql.session import Session

logger = SafeLogger("backwave.pump")

#: How many jobs behind its own a worker examines, and how many it changes in one transaction.
_REACH: Final = 2_000
_BATCH: Final = 250
_MAX_SECONDS: Final = 2.0
_PAUSE: Final = 0.01
#: The job's timeout is already running, so the other jobs get only this part of it.
_PART_OF_TIMEOUT: Final = 0.1

#: Without this, the workers of a process would all compute the keys of the same jobs.
_turn: Final = threading.Lock()


def missing_limits(wire_name: str, limit_key: str | None) -> list[Limit]:
    """Return the job type's limits for which a job's stored ``limit_key`` has no key yet."""
    limits = _limits_of(wire_name)
    present = keys_by_limit(limits, limit_key)
    return [limit for limit in limits if limit.key not in present]


def _limits_of(wire_name: str) -> tuple[Limit, ...]:
    job_type = registry.declared(wire_name)
    return () if job_type is None else job_type.limits


def refile(assignment: Assignment, clock: Clock) -> bool:
    """Store the limit keys that a claimed job lacks. Return whether it lacked any."""
    job, config = assignment.job, assignment.config
    timeout = None if config is None else config.timeout_of(job)
    seconds = _MAX_SECONDS
    if timeout is not None:
        seconds = min(seconds, timeout.total_seconds() * _PART_OF_TIMEOUT)
    until = clock.mark() + seconds
    key = _key_of(job, job.limit_key)
    if key is None:
        return False
    try:
        store = default_store()
        at = clock.now() if config is None else job.expires_at - config.lease_duration
        while not return_tokens(store, declared_limits(), job, claimed_at=at, now=clock.now()):
            if clock.mark() >= until or assignment.signals.wait(_PAUSE):
                break
        if not set_limit_keys(store, {job.job_id: key}):
            assignment.signals.wait(seconds)  # Another transaction holds the job.
        elif _turn.acquire(timeout=seconds):
            try:
                count = 1 + _refile_behind(store, job, clock, until=until)
            finally:
                _turn.release()
            logger.info("put %d stored jobs of queue %s under their limits", count, job.queue)
    except database_errors() as error:
        logger.warning("job %s: could not store its limit key, retrying: %s", job.job_id, error)
        assignment.signals.wait(seconds)
    return True


def _refile_behind(store: Session, job: LeasedJob, clock: Clock, *, until: float) -> int:
    behind = read_behind(store, job, limit=_REACH)
    limits = {
        name: missing_limits(name, job.limit_key) for name in {row.wire_name for row in behind}
    }
    stale = [row for row in behind if limits[row.wire_name]]
    fixed = {
        name: _joined(name, job.limit_key, {limit.key: limit.key for limit in missing})
        for name, missing in limits.items()
        if not any(limit.by for limit in missing)
    }
    count = 0
    for start in range(0, len(stale), _BATCH):
        batch = stale[start : start + _BATCH]
        keys: dict[UUID, str] = {row.id: key for row in batch if (key := fixed.get(row.wire_name))}
        others = [row.id for row in batch if row.id not in keys]
        for call in read_calls(store, others) if others else ():
            if clock.mark() < until and (key := _key_of(call, job.limit_key)):
                keys[call.id] = key
        count += set_limit_keys(store, keys)
        if clock.mark() >= until:
            break
    return count


def _key_of(job: LeasedJob | StoredCall, stored: str | None) -> str | None:
    """Return the job's ``stored`` limit key plus its missing keys, or ``None`` if it lacks none."""
    missing = missing_limits(job.wire_name, stored)
    return _joined(job.wire_name, stored, {limit.key: _one_key(job, limit) for limit in missing})


def _joined(wire_name: str, stored: str | None, added: dict[str, str | None]) -> str | None:
    """Return a job's ``stored`` limit key with the ``added`` keys, or ``None`` if none is new."""
    if {*added.values()} <= {None, *own_keys(stored)}:
        return None
    limits = _limits_of(wire_name)
    keys = keys_by_limit(limits, stored) | added
    try:
        return stored_key((limit, keys[limit.key]) for limit in limits)
    except InvalidOption as error:
        text = "a stored job of %s counts under the patterns of its limits, because %s"
        logger.warning(text, wire_name, error.hint)
        return stored_key((limit, limit.key) for limit in limits)


def _one_key(job: LeasedJob | StoredCall, limit: Limit) -> str | None:
    if limit.by is None:
        return limit.key
    try:
        with applied(job.tags) if CARRIED in job.tags else nullcontext():
            routed = route(job.wire_name, job.payload, job.payload_version)
            if isinstance(routed, CannotRun):
                return None  # Its attempt reports that, and starts nothing.
            job_type, call = routed
            return limit.key_of(job_type.parameters, *call)
    except BaseException as error:  # ``by`` is the author's code
        text = "a stored job of %s gets the limit key %s, because by= raised %s"
        logger.warning(text, job.wire_name, limit.key, type(error).__name__)
        return limit.key
