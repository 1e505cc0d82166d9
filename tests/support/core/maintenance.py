"""A driver's maintenance and schedules."""

from backwave_django.core.driver import commands as c
from backwave_django.core.driver.maintenance import MaintenanceQueue

PURGE = c.Purge(limit=1_000)


def take_all(chores: MaintenanceQueue, *, can_expire_leases: bool = True) -> list[c.StoreCommand]:
    taken: list[c.StoreCommand] = []
    while chores.has_due_commands():
        taken += chores.take(can_expire_leases=can_expire_leases)
    return taken


def load(store, command, *, now):
    """Return a store's answer to either command that reads schedules."""
    if isinstance(command, c.LoadDueSchedules):
        return store.load_due_schedules(command.query, now=now)
    return store.load_schedules(after=command.after, limit=command.limit)
