"""What a worker does last for the jobs that are still running when its process ends.

It cancels their SQL, which could otherwise run on in the database. A stopping pump does not release
an exclusive job that is still running, because a second run would overlap it. The end of the
process does stop such a job, so its lease is then shortened to a few seconds. If it is a call of a
function with ``batch``, its done items are stored too.
"""

import os
import threading
import time
from collections.abc import Callable, Collection, Iterable, Sequence
from contextlib import suppress
from datetime import timedelta
from functools import partial
from typing import Final
from uuid import UUID

from django.db import Error as DatabaseError

from backwave_django.core.errors import StoreError
from backwave_django.core.lifecycle.items import LeasedRecord
from backwave_django.logs import SafeLogger
from backwave_django.monitor.database import database_clock
from backwave_django.pumps.node.shutdown import EXIT_JOBS_ABANDONED
from backwave_django.pumps.pump.pump import Pump
from backwave_django.store import default_store
from backwave_django.store.maintenance.hosts import shorten_leases_of_pumps

logger = SafeLogger("backwave.pump")

#: How long the database may delay the exit.
_MAX_WAIT_SECONDS: Final = 3.0
#: The process has this long to exit before its exclusive jobs can start elsewhere.
_TIME_TO_EXIT: Final = timedelta(seconds=8)


def abandon_running_jobs(pumps: Collection[Pump], *, using: str) -> None:
    """Stop the jobs' SQL, and then let the leases that the pumps have left expire soon."""
    deadline = time.perf_counter() + _MAX_WAIT_SECONDS
    stopped = [pump for pump in pumps if pump.exit_result is not None]
    halts = [assignment.halt for pump in stopped for assignment in pump.assignments]
    # These pumps have left the leases of running exclusive jobs to expire.
    pump_ids = [pump.info.id for pump in stopped if pump.driver and pump.driver.has_left_leases]
    is_sql_stopped = _run_on_threads(halts, until=deadline)
    if is_sql_stopped and pump_ids:
        _run_on_threads([partial(_shorten_leases, pump_ids, using=using)], until=deadline)
    drivers = [pump.driver for pump in stopped if pump.driver]
    if records := [record for driver in drivers for record in driver.records_of_left_leases]:
        _run_on_threads([partial(_save_done_items, records, using=using)], until=deadline)


def _save_done_items(records: Sequence[LeasedRecord], *, using: str) -> None:
    try:
        default_store(using).save_records_of_leases(records)
    except StoreError as error:
        logger.warning("the done items of unfinished exclusive jobs will run again: %s", error)


def _shorten_leases(pumps: Collection[UUID], *, using: str) -> None:
    # Nothing, not even a slow log handler, may keep the jobs running once their leases expire.
    forced_exit = threading.Timer(
        _TIME_TO_EXIT.total_seconds() - 1, os._exit, [EXIT_JOBS_ABANDONED]
    )
    forced_exit.daemon = True
    forced_exit.start()
    try:
        shorten_leases_of_pumps(pumps, until=database_clock() + _TIME_TO_EXIT, using=using)
    except (DatabaseError, StoreError) as error:
        logger.warning("unfinished exclusive jobs will wait for their whole leases: %s", error)


def _run_on_threads(calls: Iterable[Callable[[], object]], *, until: float) -> bool:
    """Make the calls at the same time. Return whether all have ended by ``until``."""
    threads = [threading.Thread(target=call, name="backwave-exit", daemon=True) for call in calls]
    with suppress(RuntimeError):  # The system has no thread left.
        for thread in threads:
            thread.start()
        for thread in threads:
            thread.join(until - time.perf_counter())
        return not any(thread.is_alive() for thread in threads)
    return False
