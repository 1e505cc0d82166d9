"""Writes the schedules that this process's code declares to the database."""

from datetime import datetime

from backwave_django.conf import get_config
from backwave_django.core.contract import Store
from backwave_django.core.errors import UsageError
from backwave_django.core.schedules.schedule import ScheduleSyncResult, ScheduleSyncStatus
from backwave_django.jobs.declare.registry import registry
from backwave_django.jobs.schedules import schedules
from backwave_django.logs import SafeLogger

logger = SafeLogger("backwave.store")


def sync_schedules(
    store: Store, *, only_missing: bool = False, now: datetime
) -> tuple[ScheduleSyncResult, ...]:
    """Create, update and retire schedules, so that they match the code's declarations.

    With ``only_missing``, existing schedules stay unchanged and differences are logged, because
    this process may run older code. An invalid declaration raises ``UsageError``, and nothing is
    changed.
    """
    specs = schedules.specs()
    if only_missing and not specs:
        return ()
    rows = store.declare_schedules(
        specs,
        owner=get_config().schedule_owner,
        only_missing=only_missing,
        now=now,
        aliases=_collect_job_type_aliases(),
    )
    for row in rows:
        _log_sync_result(row)
    return rows


def _collect_job_type_aliases() -> dict[str, tuple[str, ...]]:
    """Return the earlier names of schedules that are named after their job types."""
    return {job_type.wire_name: job_type.aliases for job_type in registry.all() if job_type.aliases}


def sync_schedules_at_pump_start(store: Store, *, only_missing: bool, now: datetime) -> None:
    """Sync schedules for a starting pump.

    An invalid declaration is logged, not raised.
    """
    try:
        sync_schedules(store, only_missing=only_missing, now=now)
    except UsageError:
        # A system check reports it as well. The pump's other work does not depend on it.
        logger.exception("could not declare the schedules of this code")


def _log_sync_result(row: ScheduleSyncResult) -> None:
    if row.result is ScheduleSyncStatus.DRIFTED:
        logger.warning(
            "schedule %r differs from this code (%s): run migrate to update it",
            row.name,
            row.detail,
        )
    elif row.result is ScheduleSyncStatus.REFUSED:
        logger.warning("schedule %r was not changed: %s", row.name, row.detail)
    elif row.result is not ScheduleSyncStatus.UNCHANGED:
        logger.info("schedule %r was %s", row.name, row.result)
