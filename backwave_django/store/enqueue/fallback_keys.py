"""The key that a job gets if its own is refused after the caller's commit.

An enqueue raises if a job of another type or owner has its unique key. After a commit, nothing can
be undone, so raising would lose the work. The job gets a *fallback key* instead, which adds its
type to its key. Every enqueue also looks for a job with the fallback key. So later jobs of that
type are still deduplicated, even once the original key is free.

If the new job is meant to replace the key's holder, its fallback key includes its owner too. If its
policy drops duplicates instead, the key says that the work must not be done twice, so a second
owner's enqueue still raises.
"""

from typing import Final

from msgspec.structs import replace

from backwave_django.core.bounds import MAX_UNIQUE_KEY_CHARS
from backwave_django.core.lifecycle.job import IfDuplicate, NewJob
from backwave_django.core.strings import shorten_with_hash

FALLBACK_MARKER: Final = " (backwave: only for"


def list_fallback_keys(job: NewJob) -> list[str]:
    """Return the fallback key of a job, and then any other that an earlier release gave it."""
    owners = [job.owner] if job.owner is None or replaces_holder(job) else [None, job.owner]
    return [format_fallback_key(str(job.unique_key), job.wire_name, owner) for owner in owners]


def format_fallback_key(unique_key: str, wire_name: str, owner: str | None) -> str:
    """Return the fallback key of a job with this unique key, type and owner."""
    scope = wire_name if owner is None else f"{wire_name} of {owner}"
    # A project's own key must never look like this, or its job would pass for the holder.
    key = f"{unique_key}{FALLBACK_MARKER} {scope})"
    return shorten_with_hash(key, maximum=MAX_UNIQUE_KEY_CHARS)


def with_fallback_key(job: NewJob) -> NewJob:
    """Return ``job`` with its fallback key in place of its unique key."""
    return replace(job, unique_key=list_fallback_keys(job)[0])


def replaces_holder(job: NewJob) -> bool:
    """Return whether the arguments of ``job`` are meant to take the place of its holder's."""
    is_replacing = job.if_duplicate in {IfDuplicate.REPLACE, IfDuplicate.SUPERSEDE}
    return is_replacing or job.debounce is not None
