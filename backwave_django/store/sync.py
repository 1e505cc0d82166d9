"""The schedules that this process's code declares, brought into the database."""

from __future__ import annotations

from typing import TYPE_CHECKING

from backwave_django.conf import get_config
from backwave_django.core.errors import UsageError
from backwave_django.core.schedule_answers import DeclareResult
from backwave_django.jobs.schedules import schedules
from backwave_django.logs import SafeLogger

if TYPE_CHECKING:
    from datetime import datetime

    from backwave_django.core.contract import Store
    from backwave_django.core.schedule_answers import DeclareRow

logger = SafeLogger("backwave.store")


def sync_schedules(
    store: Store, *, only_missing: bool = False, now: datetime
) -> tuple[DeclareRow, ...]:
    """Create, update and retire schedules, so that they are as the code declares them.

    With ``only_missing``, existing ones stay as they are, and what differs is logged: a process of
    the last release may be the one that differs. Raises ``UsageError`` for a schedule that is
    declared wrongly; then nothing is changed.
    """
    specs = schedules.specs()
    if only_missing and not specs:
        return ()
    rows = store.declare_schedules(
        specs, owner=get_config().schedule_owner, only_missing=only_missing, now=now
    )
    for row in rows:
        _log(row)
    return rows


def greet_with_schedules(store: Store, *, only_missing: bool, now: datetime) -> None:
    """Sync schedules as a starting pump, which does not fail because of them."""
    try:
        sync_schedules(store, only_missing=only_missing, now=now)
    except UsageError:
        # A system check reports it as well. The pump's other work does not depend on it.
        logger.exception("could not declare the schedules of this code")


def _log(row: DeclareRow) -> None:
    if row.result is DeclareResult.DRIFTED:
        logger.warning(
            "schedule %r differs from this code (%s): run migrate to update it",
            row.name,
            row.detail,
        )
    elif row.result is DeclareResult.REFUSED:
        logger.warning("schedule %r was not changed: %s", row.name, row.detail)
    elif row.result is not DeclareResult.UNCHANGED:
        logger.info("schedule %r was %s", row.name, row.result)
