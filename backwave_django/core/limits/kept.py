"""Kept limits, whose slots a job keeps from its first start until it has finished.

A job that has a slot is a *holder*, and its row names the key in ``kept_key``. So the count is that
of the unfinished jobs with that key. No counter or expiry can leak a slot, or free one twice.

The claim treats a kept key as two limit keys with the same number:

- The key itself counts running jobs, as every limit key does. Each start needs it.
- Its *slot key* counts the holders, and the claimed jobs that are about to become holders. Only a
  job that is not yet a holder needs it.

A job needs the slot key while its stored limit key has a *mark*, as in
``backwave.keys|NUMBER|exports:7|%slot|``. Just before the function is first called, the worker
removes the mark and sets ``kept_key``. Claims group jobs by their stored key, so holders never wait
behind the marked jobs that they block. A job that is claimed, but released unstarted, keeps
nothing.

A job may have neither the mark nor the slot, because it is older than the limit, is a copy, or was
requeued. Its worker sees to that; see ``pumps.attempts.kept_slots``.
"""

from functools import lru_cache
from typing import Final
from urllib.parse import unquote

from backwave_django.core.limits.keys import (
    SLOT_MARK,
    escape_key,
    is_joined_key,
    job_limit_keys,
    join_as_several,
    slot_key,
)

_MARK_IN_STORED_KEY: Final = f"|{SLOT_MARK}|"


def has_slot_mark(stored: str | None) -> bool:
    """Return whether a job with this stored limit key needs a slot of a kept limit."""
    return stored is not None and _MARK_IN_STORED_KEY in stored and is_joined_key(stored)


def list_marked_keys(stored: str | None) -> tuple[str, ...]:
    """Return the keys of which a job needs a slot. Only during a deploy can there be several."""
    if stored is None or not has_slot_mark(stored):
        return ()
    # Each mark follows the escaped key to which it belongs.
    parts = stored.split("|")
    return tuple(unquote(parts[at - 1]) for at, part in enumerate(parts) if part == SLOT_MARK)


def add_slot_mark(stored: str, key: str) -> str:
    """Return a stored limit key that needs a slot of ``key``, which is one of its keys."""
    if key in list_marked_keys(stored):
        return stored
    joined = stored if is_joined_key(stored) else join_as_several([key])
    before, found, after = joined.rpartition(f"|{escape_key(key)}|")
    return f"{before}{found}{SLOT_MARK}|{after}"


def remove_slot_marks(stored: str) -> str:
    """Return the stored limit key that a job has once it needs no slot."""
    if not has_slot_mark(stored):
        return stored
    keys = job_limit_keys(stored)
    if len(keys) == 1 and not is_joined_key(keys[0]):
        return keys[0]
    return stored.replace(_MARK_IN_STORED_KEY, "|")


@lru_cache(maxsize=4_096)
def keys_needed_to_start(stored: str | None) -> tuple[str, ...]:
    """Return a job's limit keys, followed by the slot keys that it needs."""
    return (*job_limit_keys(stored), *map(slot_key, list_marked_keys(stored)))
