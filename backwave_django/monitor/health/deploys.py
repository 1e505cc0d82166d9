"""The notes about deploys that go wrong: workers that get killed, and a forgotten ``migrate``."""

from collections.abc import Iterator, Sequence
from datetime import datetime, timedelta
from math import ceil
from typing import Final

from django.utils.translation import gettext as _

from backwave_django.conf import get_config
from backwave_django.core.celery_names import readable_job_name
from backwave_django.core.errors import UsageError
from backwave_django.core.groups import GroupSettings
from backwave_django.core.lifecycle.type_retention import plan_rule_changes
from backwave_django.core.schedules.schedule import ScheduleSyncStatus
from backwave_django.core.schedules.transitions import sync_declared_schedules
from backwave_django.jobs.declare.registry import registry
from backwave_django.jobs.records import Alert
from backwave_django.jobs.schedules import schedules
from backwave_django.monitor.health.alert_rules import new_alert
from backwave_django.monitor.pumps import PumpView
from backwave_django.monitor.remedies import format_manage_command
from backwave_django.store import default_store
from backwave_django.store.retention_rules import read_stored_rules
from backwave_django.store.schedules.rows import SELECT_SCHEDULES_BY_NAME_OR_OWNER, read_schedules

#: What a worker needs after its ``SHUTDOWN_TIMEOUT`` to release its jobs and exit.
_SECONDS_TO_EXIT: Final = 3


def killed_worker_alerts(pumps: Sequence[PumpView]) -> Iterator[Alert]:
    """Yield one alert for each group whose workers keep being killed during their shutdown."""
    for group in sorted({view.pump.group for view in pumps if view.killed_after is not None}):
        views = [view for view in pumps if view.pump.group == group]
        timeout = _get_shutdown_timeout(max(views, key=lambda view: view.pump.started_at))
        wait = _find_platform_wait([v for v in views if _get_shutdown_timeout(v) == timeout])
        if wait is None:
            continue
        seconds = max(ceil(wait.total_seconds()), 1)
        text = _(
            "Workers of group %(group)s keep being killed about %(seconds)d s after they are asked "
            "to stop, before their shutdown is over."
        ) % {"group": group, "seconds": seconds}
        remedy = _(
            "Unless you do that yourself with a second Ctrl-C, have your platform wait for your "
            "longest job, or for 10 s more than the group's SHUTDOWN_TIMEOUT. "
            "If it cannot, lower that setting from %(timeout)s to %(seconds)d s."
        ) % {"timeout": timeout, "seconds": max(seconds - _SECONDS_TO_EXIT, 0)}
        yield new_alert("killed", text, remedy)


def _get_shutdown_timeout(view: PumpView) -> str:
    settings = {**GroupSettings().formatted_values(), **(view.pump.settings or {})}
    return str(settings["SHUTDOWN_TIMEOUT"])


def _find_platform_wait(views: Sequence[PumpView]) -> timedelta | None:
    """Return how long the hosting platform lets these pumps shut down before it kills them.

    Returns ``None`` unless the kills keep happening.
    """
    # A pump that was silent throughout its shutdown does not show how long it lived.
    kills = [(v.pump.seen_at, v.killed_after) for v in views if v.killed_after]
    if not kills:
        return None
    first_killed_at, _first_wait = min(kills)
    last_killed_at, wait = max(kills)
    # Pumps whose shutdowns overlap were killed by the same deploy.
    last_shutdown_began_at = last_killed_at - wait
    is_repeated = last_shutdown_began_at > first_killed_at
    # The problem is fixed if a later shutdown has lasted clearly longer than the last killed one.
    is_fixed = any(
        (since := view.pump.stopping_since)
        and since > last_killed_at
        and view.pump.seen_at - since > wait + timedelta(seconds=1)
        for view in views
    )
    return wait if is_repeated and not is_fixed else None


def unsynced_schedule_alerts(clock: datetime) -> Iterator[Alert]:
    """Yield an alert for each stored schedule that is not as this code declares it."""
    try:
        specs = schedules.specs()
    except UsageError:  # A system check reports it.
        return
    owner = get_config().schedule_owner
    rows = read_schedules(default_store(), SELECT_SCHEDULES_BY_NAME_OR_OWNER, names=[], owner=owner)
    # This only computes what a sync would do, so RETIRED below means "would be retired".
    _changes, differences = sync_declared_schedules(
        {row.spec.name: row for row in rows}, specs, owner=owner, only_missing=False, now=clock
    )
    for row in differences:
        if row.result is ScheduleSyncStatus.RETIRED:
            text = _("Schedule %(schedule)s still runs, although this code does not declare it.")
        elif row.result is not ScheduleSyncStatus.UPDATED:
            continue
        elif "retired" in row.detail:
            text = _("Schedule %(schedule)s is retired, although this code declares it.")
        else:
            text = _("Schedule %(schedule)s differs from this code in: %(fields)s.")
        text %= {"schedule": row.name, "fields": row.detail}
        yield new_alert("unsynced", text, _advise_to_migrate(), ("schedule", row.name))


def unsynced_retention_alerts() -> Iterator[Alert]:
    """Yield an alert for each job type whose stored retention is not as this code declares it."""
    changes = plan_rule_changes(
        read_stored_rules(default_store()),
        registry.retention_periods(),
        owner=get_config().schedule_owner,
        may_shorten=True,
    )
    for wire_name in sorted({change.key.wire_name for change in changes}):
        text = _("The stored retention of job type %(type)s differs from this code.")
        text %= {"type": readable_job_name(wire_name)}
        yield new_alert("unsynced", text, _advise_to_migrate())


def _advise_to_migrate() -> str:
    alias = get_config().database
    option = "" if alias == "default" else f" --database {alias}"
    remedy = _("If this is the deployed code, as after a rollback, run: %(command)s")
    return remedy % {"command": format_manage_command("migrate") + option}
