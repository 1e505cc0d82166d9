"""The alert about pumps of release 2.2, which purge without regard to a job type's retention."""

from collections.abc import Iterator, Sequence
from datetime import datetime
from typing import Final

from django.utils.translation import gettext as _

from backwave_django.conf import get_config
from backwave_django.core.celery_names import readable_job_name
from backwave_django.core.durations import clamp_seconds_to_duration
from backwave_django.core.lifecycle.type_retention import JobPeriods
from backwave_django.jobs.records import Alert
from backwave_django.models import Pump
from backwave_django.monitor.health.alert_rules import new_alert
from backwave_django.monitor.migrations import find_unapplied
from backwave_django.monitor.pumps import ENDED_PUMP_STATES, PumpView
from backwave_django.monitor.retention import read_job_periods_before_migrate
from backwave_django.store import default_store
from backwave_django.store.opening import connection
from backwave_django.store.pumps import FIRST_PROTOCOL_WITH_TYPE_RETENTION
from backwave_django.store.retention_rules import read_job_periods

_MAX_TYPES_NAMED: Final = 3


def early_purge_alerts(pumps: Sequence[PumpView]) -> Iterator[Alert]:
    """Yield an alert if a pump of release 2.2 runs while some type's jobs must be kept longer."""
    groups = {
        view.pump.group
        for view in pumps
        if view.liveness not in ENDED_PUMP_STATES and _ignores_type_retention(view.pump.protocol)
    }
    if groups:
        yield from _alert_if_types_are_kept_longer(groups, read_job_periods(default_store()))


def early_purge_alerts_before_migrate(*, clock: datetime) -> Iterator[Alert]:
    """Yield the same alert as ``early_purge_alerts``, from the tables of any release since 2.1."""
    if "0050_pump_protocol" in find_unapplied(connection()):
        return
    rows = Pump.objects.using(get_config().database).filter(stopped_at=None)
    groups = {
        pump.group
        for pump in rows.only("group", "protocol", "seen_at", "lease_seconds")
        if _ignores_type_retention(pump.protocol)
        and clock - pump.seen_at < clamp_seconds_to_duration(pump.lease_seconds)
    }
    if groups:
        yield from _alert_if_types_are_kept_longer(groups, read_job_periods_before_migrate())


def _ignores_type_retention(protocol: int | None) -> bool:
    return protocol is None or protocol < FIRST_PROTOCOL_WITH_TYPE_RETENTION


def _alert_if_types_are_kept_longer(groups: set[str], periods: JobPeriods) -> Iterator[Alert]:
    names = [readable_job_name(name) for name in periods.list_types_kept_longer()]
    if not names:
        return
    text = _(
        "Workers of Backwave 2.2 or older are running in these groups: %(groups)s. They ignore the "
        "retention of job types, and so delete the jobs of these types too early: %(types)s."
    ) % {"groups": ", ".join(sorted(groups)), "types": _join_first_names(names)}
    yield new_alert("early_purge", text, _("Upgrade these workers, or stop them."))


def _join_first_names(names: list[str]) -> str:
    more = ["…"] if len(names) > _MAX_TYPES_NAMED else []
    return ", ".join([*names[:_MAX_TYPES_NAMED], *more])
