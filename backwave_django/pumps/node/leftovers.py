"""The warning of ``runpumps --drain`` about due jobs that it leaves for its next run."""

from django.db import connections
from django.db.utils import Error as DatabaseError

from backwave_django.core.errors import StoreError
from backwave_django.logs import SafeLogger
from backwave_django.monitor.database import database_clock, statement_timeout
from backwave_django.monitor.stats.counts import lane_counts
from backwave_django.pumps.plans import NodePlan
from backwave_django.store.sql.time_limits import StatementTimeout

logger = SafeLogger("backwave.pump")


def warn_of_due_jobs(plan: NodePlan, *, using: str) -> None:
    """Log each queue of ``plan`` that has due jobs. Raises nothing, and leaves no connection open.

    A limit, a pause or a window may hold such jobs back, or they became due after their group
    stopped.
    """
    queues = sorted({queue for group in plan.groups for queue in group.queues})
    try:
        with statement_timeout():
            lanes = lane_counts(queues, now=database_clock())
    except (DatabaseError, StoreError, StatementTimeout) as error:
        logger.warning("could not count the jobs that are left for the next run: %s", error)
        return
    finally:
        connections[using].close()
    for queue, counts in lanes.items():
        if counts.due:
            logger.warning("due jobs in queue %s, left for the next run: %s", queue, counts.due)
