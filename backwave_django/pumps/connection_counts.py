"""How many connections the jobs of a group need, and how many Django's pool has.

System checks read this without loading a pump.

With ``"POOL_TYPE": "processes"``, each job process is counted as one connection, but it can have
more. It has a second one for 5 s after ``ctx.throttle`` or ``ctx.spend``. With ``CONNECTIONS`` set
to ``"new_session"`` and Django's connection pool, it can have up to that pool's ``max_size``,
because the pool replaces each closed connection in the background.
"""

from collections.abc import Iterable, Mapping
from typing import Any, Final

lazy from backwave_django.core.groups import GroupSettings
lazy from backwave_django.jobs.declare.registry import AnyJobType

#: The default of psycopg_pool.
_DEFAULT_POOL_SIZE: Final = 4


def pool_capacity(database: Mapping[str, Any]) -> int | None:
    """Return the connection pool size of a ``DATABASES`` entry.

    Returns ``None`` if the entry has no pool.
    """
    pool = database["OPTIONS"].get("pool")
    if not pool:
        return None
    options = pool if isinstance(pool, dict) else {}
    size: int = options.get("max_size") or options.get("min_size", _DEFAULT_POOL_SIZE)
    return size


def pool_minimum(database: Mapping[str, Any]) -> int:
    """Return how many connections the pool of a ``DATABASES`` entry always keeps open."""
    pool = database["OPTIONS"].get("pool")
    options = pool if isinstance(pool, dict) else {}
    return options.get("min_size", _DEFAULT_POOL_SIZE) if pool else 0


def connections_needed(group: GroupSettings, job_types: Iterable[AnyJobType]) -> int:
    """Return how many connections the jobs of ``group`` may use at once in the pumps' process."""
    async_flags = {job_type.is_async for job_type in job_types if job_type.queue in group.queues}
    has_async_jobs = True in async_flags
    has_sync_jobs = False in async_flags
    if group.uses_processes and not has_async_jobs:
        return 0
    # If only async jobs run in this process, only the group's ``async_threads`` use connections.
    has_only_async_jobs = group.uses_processes or (has_async_jobs and not has_sync_jobs)
    slots = min(group.pool_size, group.async_threads) if has_only_async_jobs else group.pool_size
    return slots * group.pumps
