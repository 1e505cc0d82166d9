"""Refuses a second pump on SQLite if the project has atomic jobs.

SQLite lets one transaction write at a time, and an atomic job is one transaction from start to end.
Meanwhile no other pump could renew its leases or record an outcome.
"""

from typing import Final

from backwave_django.core.errors import ConfigurationError
from backwave_django.jobs.declare.registry import registry
from backwave_django.monitor.database import database_clock
from backwave_django.monitor.pumps import read_pump_views
from backwave_django.pumps.plans import NodePlan
from backwave_django.pumps.pump.dead_pumps import dead_pumps
from backwave_django.store.backends import backend_for_alias

SQLITE_ONE_PUMP_HINT: Final = (
    "An atomic job locks SQLite for writing while it runs, so no other pump could renew its "
    "leases. Run one process with one pump, use PostgreSQL, or remove atomic=True."
)


def raise_if_pumps_share_sqlite(plan: NodePlan, *, processes: int, using: str) -> None:
    """Raise ``ConfigurationError`` if several pumps would share SQLite and a job type is atomic.

    An atomic job would block the other pumps. This counts starting pumps and running ones.
    """
    atomic = [job_type.wire_name for job_type in registry.all() if job_type.atomic]
    if not atomic or not backend_for_alias(using).has_one_writer:
        return
    starting = processes * sum(group.pumps for group in plan.groups)
    if starting > 1:
        raise ConfigurationError(
            f"{atomic[0]!r} is atomic, and {starting} pumps would share one SQLite database.",
            SQLITE_ONE_PUMP_HINT,
        )
    dead = set(dead_pumps(using=using))
    views = read_pump_views(clock=database_clock(), gone=False)
    living = [view.pump for view in views if view.pump.pk not in dead]
    if living:
        raise ConfigurationError(
            f"{atomic[0]!r} is atomic, and pump {living[0]} already uses this SQLite database.",
            SQLITE_ONE_PUMP_HINT,
        )
