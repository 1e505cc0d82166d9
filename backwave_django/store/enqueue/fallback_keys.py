"""The key that a job gets if its own is refused after the caller's commit.

An enqueue raises if a job of another type or owner has its unique key. After a commit, nothing can
be undone, so raising would lose the work. The job gets a *fallback key* instead, which adds its
type and owner to its key. Every enqueue also looks for a holder of that key, so the job goes on
deduplicating those of its type and owner, even once the plain key is free.

Between owners, that holds only for a job that would replace the holder. If its policy drops
duplicates, the key says that the work must not be done twice, so the enqueue still raises.
"""

from msgspec.structs import replace

from backwave_django.core.bounds import MAX_UNIQUE_KEY_CHARS
from backwave_django.core.lifecycle.job import IfDuplicate, NewJob
from backwave_django.core.strings import shorten_with_hash


def build_fallback_key(job: NewJob) -> str:
    """Return the fallback key of a job that has a unique key."""
    scope = job.wire_name if job.owner is None else f"{job.wire_name} of {job.owner}"
    # A project's own key must never look like this, or its job would pass for the holder.
    key = f"{job.unique_key} (backwave: only for {scope})"
    return shorten_with_hash(key, maximum=MAX_UNIQUE_KEY_CHARS)


def with_fallback_key(job: NewJob) -> NewJob:
    """Return ``job`` with its fallback key in place of its unique key."""
    return replace(job, unique_key=build_fallback_key(job))


def replaces_holder(job: NewJob) -> bool:
    """Return whether the arguments of ``job`` are meant to take the place of its holder's."""
    is_replacing = job.if_duplicate in {IfDuplicate.REPLACE, IfDuplicate.SUPERSEDE}
    return is_replacing or job.debounce is not None
