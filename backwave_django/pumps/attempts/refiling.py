"""Refiling: jobs that were stored before their type got its limit receive the limit key now.

Claims find limited jobs by their stored key. A worker that receives a job without the key of its
type's limit does not start it. It stores the key, and releases the job, which a later claim takes
within the limit. This works however the job became due, even if an older process enqueued it. The
worker does the same for the jobs behind that one, so most are never claimed in vain.

Workers do this, and not the claim, because the limit's ``by`` function is the author's code and may
be slow.
"""

from __future__ import annotations

import threading
from contextlib import nullcontext
from typing import Final
from uuid import UUID

from backwave_django.core.lifecycle.job import LeasedJob
from backwave_django.jobs.declare.registry import CannotRun, registry, route
from backwave_django.jobs.enqueue.limits import Limit
from backwave_django.jobs.runtime.carried import applied
from backwave_django.jobs.tags import CARRIED
from backwave_django.logs import SafeLogger
from backwave_django.pumps.attempts.assignment import Assignment
from backwave_django.pumps.clock import Clock
from backwave_django.store import default_store
from backwave_django.store.claim.refiling import StoredCall, read_behind, read_calls, set_limit_keys
from backwave_django.store.sql.faults import database_errors
from backwave_django.store.sql.session import Session

logger = SafeLogger("backwave.pump")

#: How many jobs behind its own a worker examines, and how many it changes in one transaction.
_REACH: Final = 2_000
_BATCH: Final = 250
_MAX_SECONDS: Final = 2.0
#: The job's timeout is already running, so the other jobs get only this part of it.
_PART_OF_TIMEOUT: Final = 0.1

#: Without this, the workers of a process would all compute the keys of the same jobs.
_turn: Final = threading.Lock()


def missing_limit(wire_name: str, limit_key: str | None) -> Limit | None:
    """Return the limit of a job type, unless a job with this key is under it."""
    job_type = registry.declared(wire_name)
    limit = None if job_type is None else job_type.limit
    if limit is None or limit.covers(limit_key):
        return None
    return limit


def refile(assignment: Assignment, clock: Clock) -> bool:
    """Store the limit key that a job lacks. Return false if it needs none, and may start."""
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
        name: missing_limit(name, job.limit_key) for name in {row.wire_name for row in behind}
    }
    stale = [(row.id, limit) for row in behind if (limit := limits[row.wire_name])]
    count = 0
    for start in range(0, len(stale), _BATCH):
        batch = stale[start : start + _BATCH]
        keys: dict[UUID, str] = {job_id: limit.key for job_id, limit in batch if limit.by is None}
        others = [job_id for job_id, _limit in batch if job_id not in keys]
        for call in read_calls(store, others) if others else ():
            if clock.mark() < until and (key := _key_of(call, job.limit_key)):
                keys[call.id] = key
        count += set_limit_keys(store, keys)
        if clock.mark() >= until:
            break
    return count


def _key_of(job: LeasedJob | StoredCall, stored: str | None) -> str | None:
    """Return the new key of a job, or ``None`` if it keeps the ``stored`` one."""
    limit = missing_limit(job.wire_name, stored)
    if limit is None or limit.by is None:
        return None if limit is None else limit.key
    try:
        with applied(job.tags) if CARRIED in job.tags else nullcontext():
            routed = route(job.wire_name, job.payload, job.payload_version)
            if isinstance(routed, CannotRun):
                return None  # Its attempt reports that, and starts nothing.
            job_type, call = routed
            return limit.key_of(*job_type.parameters.for_function(limit.by, *call))
    except BaseException as error:  # ``by`` is the author's code
        text = "a stored job of %s gets the limit key %s, because by= raised %s"
        logger.warning(text, job.wire_name, limit.key, type(error).__name__)
        return limit.key
