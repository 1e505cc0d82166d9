"""The job types that operators have paused."""

from datetime import datetime

from backwave_django.conf import get_config
from backwave_django.jobs.declare.registry import registry
from backwave_django.models.queue import JobTypePause
from backwave_django.store.sql.blocking import is_pause_active


def paused_types(*, clock: datetime) -> dict[str, JobTypePause]:
    """Return the pauses of job types that had not ended at ``clock``.

    Each pause is listed under the name of its type, and under each alias.
    """
    rows = JobTypePause.objects.using(get_config().database).order_by("name")
    pauses = {row.name: row for row in rows if is_pause_active(row.paused_until, now=clock)}
    return {alias: pauses[name] for alias, name in registry.map_aliases(list(pauses)).items()}
