"""How long jobs are kept, and how many of a job's attempts were purged."""

from datetime import timedelta

from django.utils.translation import gettext as _

from backwave_django.conf import get_config
from backwave_django.core.bounds import KEPT_SNOOZES
from backwave_django.core.lifecycle.retention import JobRetention
from backwave_django.core.lifecycle.states import JobState
from backwave_django.core.lifecycle.type_retention import JobPeriods, build_job_periods
from backwave_django.core.settings.fields import get_declared_settings
from backwave_django.jobs.declare.registry import registry
from backwave_django.jobs.declare.retained_types import has_types_with_retention
from backwave_django.models import Job, Outcome
from backwave_django.models.retention import RetentionRule
from backwave_django.monitor.formats import format_duration
from backwave_django.monitor.labels import state_label
from backwave_django.store import default_store
from backwave_django.store.opening import connection
from backwave_django.store.retention_rules import read_job_periods


def describe_project_retention() -> str:
    """Return how long succeeded jobs are kept, and whether some queues or types differ."""
    retention = get_config().retention
    kept_for = retention.succeeded
    if kept_for is None:
        text = _("Succeeded jobs are never deleted.")
    else:
        span = format_duration(kept_for)
        text = _("Succeeded jobs are deleted after %(span)s.") % {"span": span}
    if has_types_with_retention():
        text += " " + _("Some job types have their own retention.")
    if not retention.by_queue:
        return text
    queues = ", ".join(queue for queue, _ages in retention.by_queue)
    return text + " " + _("Queues with their own retention: %(queues)s.") % {"queues": queues}


def describe_type_retention(wire_name: str, *, queue: str) -> str:
    """Return a sentence that says how long a type's jobs are kept in each state."""
    periods = read_job_periods(default_store())
    parts = []
    for setting in get_declared_settings(JobRetention):
        period = periods.get_period(setting.attribute, queue=queue, wire_name=wire_name)
        parts.append(f"{state_label(setting.attribute)}: {_format_period(period)}")
    return _("How long its finished jobs are kept. %(periods)s.") % {"periods": "; ".join(parts)}


def describe_job_retention(job: Job) -> str:
    """Return how long a job is kept after its end. An unfinished job is expected to succeed."""
    state = job.state if job.terminal_at else JobState.SUCCEEDED
    periods = read_job_periods(default_store())
    period = _format_period(periods.get_period(state, queue=job.queue, wire_name=job.wire_name))
    return period if job.terminal_at else _("%(period)s, if it succeeds") % {"period": period}


def _format_period(period: timedelta | None) -> str:
    return _("forever") if period is None else format_duration(period)


def count_purged_snoozes(job: Job) -> int:
    """Return how many of a job's attempts the purge has deleted."""
    if job.run <= KEPT_SNOOZES:
        return 0
    ended_runs = job.run - 1 if job.state == JobState.LEASED else job.run
    outcomes = Outcome.objects.using(get_config().database).filter(job_id=job.pk)
    return ended_runs - outcomes.filter(run__lte=ended_runs).count()


def read_job_periods_before_migrate() -> JobPeriods:
    """Return the periods of this code, and the stored ones if the database has their table yet."""
    if RetentionRule._meta.db_table in connection().introspection.table_names():  # noqa: SLF001 - public in Django
        return read_job_periods(default_store())
    return build_job_periods(get_config().retention, (), registry.retention_periods())
