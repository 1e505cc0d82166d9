"""Explains to operators why the jobs of a type may be running in separate processes.

After a job crashes or ignores its timeout, its pump runs that job type in separate processes for an
hour; see ``core.lifecycle.crashes``. Each pump decides this for itself, and stores nothing. So this
module can only infer it from the type's recent crashes and timeouts.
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
from backwave_django.monitor.remedies import is_served_by_processes


def describe_isolation(name: str, *, clock: datetime) -> Iterator[str]:
    """Yield a note if a recent timeout or crash may have moved a job type from its threads."""
    job_type = registry.declared(name)
    if job_type is not None and (
        job_type.is_async or job_type.own_process or is_served_by_processes(job_type.queue)
    ):
        return
    if crashed_at := _find_recent_failure(name, "backwave_django.JobCrashed", clock=clock):
        text = _(
            "A job of this type crashed %(when)s, so its worker runs jobs of this type in separate "
            "processes for an hour. Each job gets a new process, which is much slower for short "
            "jobs. To end this sooner, fix the job and restart the worker."
        )
        yield text % {"when": format_instant(crashed_at, now=clock)}
    elif timed_out_at := _find_recent_failure(name, "backwave_django.JobTimedOut", clock=clock):
        text = _(
            "A job of this type timed out %(when)s. Unless it stopped at its timeout, its worker "
            "runs jobs of this type in separate processes for an hour. These processes are reused, "
            "but need more memory than threads."
        )
        yield text % {"when": format_instant(timed_out_at, now=clock)}


def _find_recent_failure(name: str, error_class: str, *, clock: datetime) -> datetime | None:
    failures = FailureGroup.objects.using(get_config().database).filter(
        wire_name=name, error_class=error_class, last_at__gt=clock - SUSPECT_ISOLATION_PERIOD
    )
    last_at: datetime | None = failures.aggregate(at=Max("last_at"))["at"]
    return last_at
