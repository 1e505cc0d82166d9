"""The job types that operators have paused."""

from collections.abc import Iterable, Iterator
from datetime import datetime

from django.utils.translation import gettext as _

from backwave_django.conf import get_config
from backwave_django.core.protocol import PumpProtocol
from backwave_django.jobs.declare.registry import registry
from backwave_django.models.queue import JobTypePause
from backwave_django.monitor.pumps import PumpView, find_pumps_older_than
from backwave_django.store.sql.blocking import is_pause_active


def paused_types(*, clock: datetime) -> dict[str, JobTypePause]:
    """Return the pauses of job types that had not ended at ``clock``.

    Each pause is listed under the name of its type, and under each alias.
    """
    rows = JobTypePause.objects.using(get_config().database).order_by("name")
    pauses = {row.name: row for row in rows if is_pause_active(row.paused_until, now=clock)}
    return {alias: pauses[name] for alias, name in registry.map_aliases(list(pauses)).items()}


def pause_ignored_by_old_pump_warnings(pumps: Iterable[PumpView]) -> Iterator[str]:
    """Yield a warning if some of ``pumps`` would start the jobs of a paused type."""
    if old_pumps := find_pumps_older_than(PumpProtocol.V1_1, pumps):
        text = _(
            "Pumps of older versions, such as %(pump)s, ignore the pause of a job type. Replace "
            "them, or pause the queue."
        )
        yield text % {"pump": min(old_pumps, key=lambda pump: pump.pk)}
