"""Refuses an enqueue that would drop or replace a job because another job type has the same key.

All job types share one space of unique keys. Two types that both build ``order:42`` from their
arguments almost never mean to stand for each other, so one of the two jobs would be lost.
"""

from typing import Final

from backwave_django.core.errors import KeyOfOtherJobType
from backwave_django.core.lifecycle.job import NewJob
from backwave_django.jobs.declare.registry import AnyJobType, registry
from backwave_django.logs import warn_once

_UNDECLARED_TYPE_WARNING: Final = (
    "%s shares a unique key with a job of %s, which this process does not declare, so only one of "
    "them runs; if the job type was renamed, add the old name to its aliases"
)


def check_holders_job_type(job: NewJob, holder_wire_name: str) -> None:
    """Raise ``KeyOfOtherJobType`` unless a job of the holder's type may stand for ``job``."""
    if holder_wire_name == job.wire_name or job.is_copy:
        return
    own = registry.declared(job.wire_name)
    other = registry.declared(holder_wire_name)
    if other is None:
        # That may be the same work under an old name, so dropping the new job can be right.
        warn_once(_UNDECLARED_TYPE_WARNING, job.wire_name, holder_wire_name)
    elif other is not own and job.unique_key not in {_get_fixed_key(own), _get_fixed_key(other)}:
        hint = (
            f"a job of {holder_wire_name} has this key, so {job.wire_name} cannot have it: begin "
            'each key with the name of its job type, or pass if_duplicate="wait" to run both'
        )
        raise KeyOfOtherJobType("unique", job.unique_key, hint)


def _get_fixed_key(job_type: AnyJobType | None) -> str | None:
    """Return a job type's constant unique key, if any. Sharing such a key is surely intended."""
    key = job_type and job_type.unique and job_type.unique.key
    return key if isinstance(key, str) else None
