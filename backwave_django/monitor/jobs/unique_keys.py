"""Finds the jobs of a unique key, including those that have it as part of a fallback key.

A job may have a fallback key in place of its unique key; see ``store.enqueue.fallback_keys``.

So these queries search for a prefix. They do that with a range, because an index serves a range
under any collation, but ``LIKE`` only under some.
"""

from typing import Final

from django.db.models import Q

from backwave_django.conf import get_config
from backwave_django.core.bounds import MAX_UNIQUE_KEY_CHARS
from backwave_django.models import Job
from backwave_django.store.enqueue.fallback_keys import FALLBACK_MARKER, format_fallback_key

#: A key that is too long keeps this much of its start, and ends in a hexadecimal hash.
_KEPT_CHARS: Final = MAX_UNIQUE_KEY_CHARS - 32


def unique_key_condition(key: str) -> Q:
    """Match the jobs that were enqueued with a unique key."""
    prefix = key + FALLBACK_MARKER
    # The range ends at the prefix with its last character raised by one.
    end = prefix[:-1] + chr(ord(prefix[-1]) + 1)
    is_fallback = Q(unique_key__gt=prefix, unique_key__lt=end, unique_key__startswith=prefix)
    return Q(unique_key__in=[key, *_find_shortened_fallback_keys(key)]) | is_fallback


def _find_shortened_fallback_keys(key: str) -> set[str]:
    """Return the stored fallback keys that have lost a part of the key, or of the marker."""
    prefix = key + FALLBACK_MARKER
    if len(prefix) <= _KEPT_CHARS:
        return set()
    start = prefix[:_KEPT_CHARS]
    jobs = Job.objects.using(get_config().database)
    # Only the hash follows ``start``, and "g" comes after every hexadecimal digit.
    candidates = jobs.filter(unique_key__gt=start, unique_key__lt=f"{start}g")
    return {
        str(stored)
        for stored, wire_name, owner in candidates.values_list("unique_key", "wire_name", "owner")
        if stored in {format_fallback_key(key, wire_name, each) for each in (None, owner)}
    }
