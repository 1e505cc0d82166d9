"""Explains why the jobs of a type may run in separate processes; see ``core.lifecycle.crashes``.

Each pump decides that for itself, and stores nothing. So this goes by the failures that lead to it.
"""

from collections.abc import Iterator
from datetime import datetime

from django.db.models import Max
from django.utils.translation import gettext as _

from backwave_django.conf import get_config
from backwave_django.core.lifecycle.crashes import SUSPECT_ISOLATION_PERIOD
from backwave_django.jobs.declare.registry import registry
from backwave_django.models import FailureGroup
from backwave_django.monitor.formats import format_instant


def describe_isolation(name: str, *, clock: datetime) -> Iterator[str]:
    """Yield a note if a recent timeout or crash may be slowing down the job type ``name``."""
    job_type = registry.declared(name)
    if job_type is not None and (job_type.is_async or job_type.own_process):
        return
    failures = FailureGroup.objects.using(get_config().database).filter(
        wire_name=name,
        error_class__in=["backwave_django.JobTimedOut", "backwave_django.JobCrashed"],
        last_at__gt=clock - SUSPECT_ISOLATION_PERIOD,
    )
    if last_at := failures.aggregate(at=Max("last_at"))["at"]:
        text = _(
            "A job of this type timed out or crashed %(when)s. Unless it stopped at its timeout, "
            "its worker runs jobs of this type in separate processes for an hour, which is much "
            "slower for short jobs. To end this sooner, fix the job and restart the worker."
        )
        yield text % {"when": format_instant(last_at, now=clock)}
