"""Kept limits, whose slots a job keeps from its first start until it has finished.

A job that has a slot is a *keeper*, and its row names the key in ``kept_key``. So the count is that
of the unfinished jobs with that key. No counter or expiry can leak a slot, or free one twice.

The claim treats a kept key as two limit keys with the same number:

- The key itself counts running jobs, as every limit key does. Each start needs it.
- Its *slot key* counts the keepers, and the claimed jobs that are about to become keepers. Only a
  job that is not yet a keeper needs it.

A job needs the slot key while its ``StoredLimitKey`` has a *slot request*. Just before the function
is first called, the worker removes the request and sets ``kept_key``. Claims divide jobs by their
stored key, so keepers never wait behind the jobs that they block. A job that is claimed, but
released unstarted, keeps nothing. A keeper that is not running is a *sleeper*.

A job may have neither the request nor the slot, because it is older than the limit, is a copy, or
was requeued. Its worker sees to that; see ``pumps.attempts.kept_slots``.
"""

from functools import lru_cache

from backwave_django.core.limits.keys import StoredLimitKey, is_joined_key, job_limit_keys, slot_key


def has_slot_request(stored: str | None) -> bool:
    """Return whether a job with this stored limit key needs a slot of a kept limit."""
    return bool(list_requested_slots(stored))


def list_requested_slots(stored: str | None) -> tuple[str, ...]:
    """Return the keys of which a job needs a slot. Only during a deploy can there be several."""
    if stored is None or not is_joined_key(stored):
        return ()
    return StoredLimitKey.decode(stored).requested_slots


def add_slot_request(stored: str, key: str) -> str:
    """Return a stored limit key that needs a slot of ``key``, which is one of its keys."""
    parsed = StoredLimitKey.decode(stored)
    return parsed._replace(requested_slots=(*parsed.requested_slots, key)).encode()


def remove_slot_requests(stored: str) -> str:
    """Return the stored limit key that a job has once it needs no slot."""
    if not has_slot_request(stored):
        return stored
    return StoredLimitKey.decode(stored)._replace(requested_slots=()).encode()


@lru_cache(maxsize=4_096)
def keys_needed_to_start(stored: str | None) -> tuple[str, ...]:
    """Return a job's limit keys, followed by the slot keys that it needs."""
    return (*job_limit_keys(stored), *map(slot_key, list_requested_slots(stored)))
