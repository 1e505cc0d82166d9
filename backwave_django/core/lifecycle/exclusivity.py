"""Which jobs are *exclusive*, and what follows from that.

A job is exclusive if it has a concurrency limit, a unique key, or a schedule with ``no_overlap``.
Its lease is then also a lock that keeps other jobs from starting. So while its function may still
be running, the lease does not end early:

- At the end of a shutdown, the pump does not release the lease. It expires after the exit.
- No other pump takes the job over from a stopping pump that only seems to have been killed.
"""

from collections.abc import Iterable

from backwave_django.core.limits.keys import LimitSpec


def is_exclusive(*, runs_alone: bool, limits: Iterable[LimitSpec]) -> bool:
    """Return whether a job is exclusive, given the ``limits`` of its queue and its limit keys.

    ``runs_alone`` means that it has a unique key, or a schedule with ``no_overlap``.
    """
    return runs_alone or any(limit.number is not None for limit in limits)
