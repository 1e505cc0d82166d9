"""What a worker does about limits just before it calls a job's function.

A job that was stored before its type got a limit lacks that limit's key. The worker stores the key,
and releases the job to be claimed again; see ``rekeying``.

If a job has a slot request, the worker removes it and makes the job a keeper; see
``core.limits.kept``.

A job is *under way* if it has made an attempt, or saved a step, since it was enqueued or last
requeued. Such a job becomes a keeper without a slot request, even if all slots are taken. Making it
wait would not undo its start, and other keepers may be waiting for it.
"""

from typing import Final

from backwave_django.core.driver.events import AttemptReleased
from backwave_django.core.errors import StoreError
from backwave_django.core.lifecycle.job import LeasedJob, to_job_type_version
from backwave_django.core.limits.kept import has_slot_request, list_requested_slots
from backwave_django.jobs.declare.registry import registry
from backwave_django.logs import SafeLogger
from backwave_django.pumps.attempts.assignment import Assignment
from backwave_django.pumps.attempts.rekeying import find_kept_key, may_need_new_key, rekey_jobs
from backwave_django.pumps.clock import Clock
from backwave_django.store import default_store
from backwave_django.store.kept_slots import find_jobs_under_way
from backwave_django.store.sql.faults import database_errors

logger = SafeLogger("backwave.pump")

_RETRY_SECONDS: Final = 1.0


def needs_preparing(job: LeasedJob) -> bool:
    """Return whether ``prepare_limits`` may have anything to do. This makes no query."""
    if has_slot_request(job.limit_key):
        return True
    return job.wire_name in registry.limited and may_need_new_key(job.wire_name, job.limit_key)


def prepare_limits(assignment: Assignment, clock: Clock) -> AttemptReleased | None:
    """Put a claimed job under its limits. Return its release if it must not start yet."""
    job = assignment.job
    errors: tuple[type[Exception], ...] = (StoreError, *database_errors())
    try:
        kept_key = find_kept_key(job.wire_name, job.limit_key)
        requested = list_requested_slots(job.limit_key)
        under_way = None
        if kept_key is not None and kept_key not in requested:
            under_way = find_jobs_under_way(default_store(), [job.job_id]).get(job.job_id)
        if release := rekey_jobs(assignment, clock, is_under_way=under_way is not None):
            return release
        is_already_keeper = (
            under_way is not None and under_way.kept_key == kept_key and not requested
        )
        # During a deploy, the slot request may be that of a limit which this worker does not know.
        key = kept_key or next(iter(requested), None)
        if key is None or is_already_keeper or not _can_run(job):
            return None
        if default_store().keep_slot(lease_id=job.lease_id, key=key):
            return None
    except errors as error:
        logger.warning("job %s: could not take its slot, retrying: %s", job.job_id, error)
        assignment.signals.wait(_RETRY_SECONDS)
    # Either the lease is gone, or the database has failed.
    return AttemptReleased(lease_id=job.lease_id, started_at=clock.now())


def _can_run(job: LeasedJob) -> bool:
    """Return whether this worker knows the job's type and version, and so will not pass it on."""
    job_type = registry.declared(job.wire_name)
    return job_type is not None and to_job_type_version(job.payload_version) <= job_type.version
