"""The warning at startup if pumps could use up the connections that the site needs too."""

from django.db import connections

from backwave_django.conf import Config
from backwave_django.logs import SafeLogger
from backwave_django.pumps.connection_counts import pool_minimum
from backwave_django.pumps.plans import NodePlan
from backwave_django.store.reads.server import find_connection_limit

logger = SafeLogger("backwave.pump")


def warn_of_connection_limit(plan: NodePlan, config: Config, *, processes: int) -> None:
    """Log a warning if ``processes`` that run ``plan`` may need all that PostgreSQL allows."""
    limit = None if config.is_behind_pooler else find_connection_limit()
    # With ``HINTS``, each process has a connection that listens for notifications. In Celery's
    # prefork pool, only the main process has one.
    listeners = config.hints * (processes if plan.prefork is None else 1)
    idle = processes * sum(group.pumps for group in plan.groups) + listeners
    if any(group.uses_processes for group in plan.groups):
        # Jobs in other processes cannot use the connections that Django's pool keeps in this one.
        idle += processes * pool_minimum(connections.settings[config.database])
    busy = idle + processes * plan.slots
    if limit is not None and busy >= limit.connections:
        logger.warning(
            "these pumps keep %d database connections open, and up to %d while jobs run, but %s "
            "allows %d, so your site may be unable to connect: raise that limit, or run fewer "
            "processes or slots",
            idle,
            busy,
            limit.name,
            limit.connections,
        )
