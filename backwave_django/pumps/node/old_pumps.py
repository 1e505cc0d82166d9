"""Warnings about running pumps that are too old to obey this version's limits and schedules."""

from backwave_django.core.protocol import PumpProtocol
from backwave_django.logs import SafeLogger
from backwave_django.monitor.database import database_clock
from backwave_django.monitor.limits import find_key_with_strict_rate
from backwave_django.monitor.pumps import (
    find_process_older_than_1_0,
    find_pumps_older_than,
    read_pump_views,
)
from backwave_django.monitor.schedules import find_schedule_with_dates

logger = SafeLogger("backwave.pump")


def warn_of_outdated_pumps() -> None:
    """Log a warning for each feature in use that another running process may ignore."""
    views = read_pump_views(clock=database_clock())
    if process := find_process_older_than_1_0(views):
        logger.warning(
            "process %s runs a version before 1.0, so it may ignore holds, and not count jobs "
            "with several limits: replace all such pumps before you use those features",
            process,
        )
    old_pumps = find_pumps_older_than(PumpProtocol.V1_1, views)
    if old_pumps and (key := find_key_with_strict_rate()):
        logger.warning(
            "process %s is too old to enforce strict rates, such as that of %s, so it may exceed "
            "them or start none of their jobs: replace all such pumps",
            old_pumps[0].node,
            key,
        )
    old_pumps = find_pumps_older_than(PumpProtocol.V1_2, views)
    if old_pumps and (schedule := find_schedule_with_dates()):
        logger.warning(
            "process %s is too old to obey the start and end of schedules, such as %r, so it may "
            "run them at other times: replace all such pumps",
            old_pumps[0].node,
            schedule,
        )
