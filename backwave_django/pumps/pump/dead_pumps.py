"""Finds the dead pumps of this host and recovers their jobs, or renews frozen pumps' leases.

If a process is known to be dead, its leases need not expire first. A wrong guess would repeat a
job that is still running, although the fence of its lease would refuse the first outcome.

A node calls this module when it starts, and a supervisor calls it for its children. A child is
*frozen* if a job holds the GIL, so that the pump's thread cannot write to the database itself.
"""

from collections.abc import Callable, Collection
from contextlib import suppress
from datetime import datetime, timedelta
from uuid import UUID

from django.db import connections
from django.db.utils import Error as DatabaseError

from backwave_django.conf import get_config
from backwave_django.core.durations import clamp_seconds_to_duration
from backwave_django.core.errors import StoreError
from backwave_django.core.lifecycle.leases import PUMP_DIED_MESSAGE
from backwave_django.jobs.declare.registry import registry
from backwave_django.logs import SafeLogger
from backwave_django.monitor.database import database_clock
from backwave_django.pumps.identity import LOCAL_PUMP_IDS, get_process_identity, is_process_dead
from backwave_django.store.maintenance.due import query_pending_sweeps
from backwave_django.store.maintenance.hosts import (
    HostPump,
    forget_shutdowns,
    has_expired_leases,
    list_jobs_leased_by,
    list_unstopped_pumps,
    list_unstopped_pumps_on_host,
    record_shutdowns,
    renew_leases_of_pumps,
)
from backwave_django.store.opening import default_store

logger = SafeLogger("backwave.pump")


def dead_pumps(
    *, using: str, is_pid_dead: Callable[[int], bool] = is_process_dead
) -> tuple[UUID, ...]:
    """Return the IDs of this host's dead pumps.

    A pump counts if ``is_pid_dead(pid)`` is true, and it has recorded no stop or still has leases.
    """
    return tuple(pump.id for pump in _read_other_pumps_on_host(using) if is_pid_dead(pump.pid))


def _find_pumps_of_processes(pids: Collection[int], *, using: str) -> tuple[UUID, ...]:
    """Return the IDs of the unstopped pumps of these processes, whether they are dead or alive."""
    return dead_pumps(using=using, is_pid_dead=lambda pid: pid in pids)


def find_dead_pump_pids(*, using: str) -> set[int]:
    """Return the pids of this host's dead pumps, or none if the database does not answer."""
    with suppress(DatabaseError):
        return {pump.pid for pump in _read_other_pumps_on_host(using) if is_process_dead(pump.pid)}
    return set()


def _read_other_pumps_on_host(using: str) -> tuple[HostPump, ...]:
    identity = get_process_identity()
    pumps = list_unstopped_pumps_on_host(
        using=using, boot_id=identity.boot_id, pid_namespace=identity.pid_namespace
    )
    return tuple(pump for pump in pumps if pump.id not in LOCAL_PUMP_IDS)


def has_lost_jobs(*, using: str, dead: Collection[UUID]) -> bool:
    """Return whether a running job has an expired lease, or no lease.

    The jobs of the ``dead`` pumps are ignored.
    """
    due_sweeps = query_pending_sweeps(default_store(using), now=None)
    return due_sweeps.orphaned or has_expired_leases(
        using=using, besides=dead, now=due_sweeps.clock
    )


def recover_jobs_of_dead_process(
    pid: int, *, using: str, has_crashed: bool = False, pump_ids: Collection[UUID] = ()
) -> None:
    """Recover the jobs of the child process ``pid``, which has died. Raises nothing.

    Jobs are retried as if their leases had expired, but without the wait. ``has_crashed`` means
    that the process died while its parent lived, so no deploy is to blame, even during a shutdown.
    Outside Linux, pumps cannot be found by ``pid``, so pass their ``pump_ids``.
    Leaves no connection open.
    """
    try:
        if pump_ids:
            pumps = list_unstopped_pumps(pump_ids, using=using)
        else:
            pumps = _find_pumps_of_processes([pid], using=using)
        if not pumps:
            return  # it shut down cleanly, or had not started yet
        if has_crashed:
            forget_shutdowns(pumps, using=using)
        store = default_store(using)
        now = database_clock()
        problem = "" if _exited_deliberately(pumps, using=using, now=now) else PUMP_DIED_MESSAGE
        count = store.expire_dead_pump_leases(pumps=pumps, now=now).count
        for pump_id in pumps:
            # Retire them last: while their leases exist, the next node must find them too.
            store.retire(pump_id=pump_id, problem=problem, now=now)
        logger.warning(
            "recovered %d %s from dead process %d", count, "job" if count == 1 else "jobs", pid
        )
    except (DatabaseError, StoreError) as error:
        logger.warning("could not recover the jobs of dead process %d, a pump will: %s", pid, error)
    finally:
        connections.close_all()


def _exited_deliberately(pumps: Collection[UUID], *, using: str, now: datetime) -> bool:
    """Return whether a dead process seems to have been ended in order to stop its jobs.

    A job on a process's main thread, for example, ends that process when it times out. That is no
    fault of the pumps. It is assumed if they had jobs, and all were cancelled or had timed out.
    """
    timeouts = registry.timeouts()
    jobs = list_jobs_leased_by(pumps, using=using)
    group_timeouts = {name: group.timeout for name, group in get_config().groups.items()}
    for wire_name, job_timeout_seconds, began_at, is_cancelled, group in jobs:
        # A job's own timeout comes first, then that of its type, and then that of its group.
        if job_timeout_seconds is None:
            timeout = timeouts.get(wire_name, group_timeouts.get(group))
        else:
            timeout = clamp_seconds_to_duration(job_timeout_seconds)
        if not is_cancelled and (timeout is None or now - began_at < timeout):
            return False
    return bool(jobs)


def record_shutdown_of_processes(pids: Collection[int], *, using: str) -> None:
    """Record that child processes are stopping, which they cannot do while a job holds the GIL.

    Raises nothing, and leaves no connection open.
    """
    try:
        pumps = _find_pumps_of_processes(pids, using=using)
        record_shutdowns(pumps, using=using, now=database_clock())
    except (DatabaseError, StoreError) as error:
        logger.warning("could not record the shutdown: %s", error)
    finally:
        connections.close_all()


def renew_leases(pid: int, lease_duration: timedelta, *, using: str) -> bool:
    """Renew the leases of a process whose job blocks the pump's thread. Raises nothing.

    Return whether the process has a job that nobody has cancelled. Leaves no connection open.
    """
    try:
        pumps = _find_pumps_of_processes([pid], using=using)
        now = database_clock()
        return renew_leases_of_pumps(pumps, until=now + lease_duration, using=using, now=now)
    except (DatabaseError, StoreError) as error:
        logger.warning("could not renew the leases of process %d: %s", pid, error)
        return False
    finally:
        connections.close_all()
