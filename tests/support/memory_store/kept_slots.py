"""The keepers of kept limits."""

from msgspec.structs import replace

from backwave_django.core.errors import StoreUnavailable
from backwave_django.core.limits.kept import list_requested_slots, remove_slot_requests
from backwave_django.core.limits.keys import parse_slot_key, slot_key


def keep_slot(tables, *, lease_id, key):
    """Make a leased job a keeper of ``key``; see the contract."""
    lease = tables.leases.get(lease_id)
    if lease is None:
        return False
    if tables.is_held(lease.job_id):
        raise StoreUnavailable("the lease is locked")
    job = tables.jobs[lease.job_id]
    lease.limit_key = remove_slot_requests(lease.limit_key)
    job.new = replace(job.new, limit_key=lease.limit_key)
    job.kept_key = key
    return True


def keep_or_free_slot(tables, job, new_key):
    """Return the limit key to store for a job whose next call has ``new_key``."""
    requested = list_requested_slots(new_key)
    if job.kept_key in requested:
        return remove_slot_requests(new_key)
    if requested and job.kept_key is not None:
        tables.limit_changes.append(slot_key(job.kept_key))
        job.kept_key = None
    return new_key


def list_keepers(tables, key):
    """Return the keepers that count under ``key``, which has none unless it is a slot key."""
    kept_key = parse_slot_key(key)
    if kept_key is None:
        return []
    return [job for job in tables.jobs.values() if job.kept_key == kept_key and not job.terminal_at]


def announce_freed_slots(tables):
    """Turn the ended keepers into changes of their slot keys, and return those keys."""
    ended = [job for job in tables.jobs.values() if job.kept_key and job.terminal_at]
    keys = sorted({slot_key(job.kept_key) for job in ended})
    tables.limit_changes += keys
    for job in ended:
        job.kept_key = None
    return keys
