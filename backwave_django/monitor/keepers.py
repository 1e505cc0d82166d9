"""The jobs that keep the slots of kept limits, and what each of them waits for.

``core.limits.kept`` explains kept limits and their keepers.
"""

from collections.abc import Collection, Sequence
from datetime import datetime
from typing import Final, NamedTuple
from uuid import UUID

from django.utils.translation import gettext as _

from backwave_django.conf import get_config
from backwave_django.core.celery_names import readable_job_name
from backwave_django.core.lifecycle.checkpoints import Wait
from backwave_django.core.lifecycle.states import JobState
from backwave_django.models import Job
from backwave_django.monitor.formats import format_instant
from backwave_django.monitor.waits import describe_wait
from backwave_django.store import default_store
from backwave_django.store.checkpoints import read_waits
from backwave_django.store.sql.statements import Statement
from backwave_django.store.tenant_jobs import other_tenants_job_ids

#: The maximum number of jobs that the description of a full limit names.
MAX_NAMED_JOBS: Final = 5


class UnfinishedJob(NamedTuple):
    """A keeper, or a job that one waits for. ``ran_until`` is the end of its last attempt."""

    id: UUID
    wire_name: str
    state: JobState
    due_at: datetime
    limit_key: str | None
    kept_key: str | None
    ran_until: datetime | None


_COLUMNS_SQL: Final = """
SELECT j.id, j.wire_name, j.state, j.due_at, j.limit_key, j.kept_key,
  (SELECT o.finished_at FROM {outcome} o WHERE o.job_id = j.id
    ORDER BY o.job_id DESC, o.id DESC LIMIT 1) AS ran_until
"""
SELECT_KEEPERS: Final = Statement(
    _COLUMNS_SQL
    + """FROM {job} j{index:backwave_job_kept}
WHERE j.state IN ('scheduled', 'awaiting', 'leased') AND j.kept_key {any:keys}
  AND j.kept_key IS NOT NULL
ORDER BY j.state, j.kept_key LIMIT %(limit)s
""",
    UnfinishedJob,
)
_SELECT_UNFINISHED_PARTS: Final = Statement(
    _COLUMNS_SQL
    + """FROM {dependency} d{index:backwave_dependency_child}
{join_in_order} {job} j{index:PRIMARY} ON j.id = d.parent_id
WHERE d.child_id = %(job)s AND d.settled IS NOT TRUE AND (j.terminal_at IS NULL) IS TRUE
LIMIT %(limit)s
""",
    UnfinishedJob,
)


def read_keepers(keys: Collection[str], *, limit: int) -> list[UnfinishedJob]:
    """Return up to ``limit`` jobs that keep a slot of any of these keys."""
    return default_store().executor.fetch(SELECT_KEEPERS, {"keys": list(keys), "limit": limit})


def read_unfinished_parts(job_id: UUID, *, limit: int) -> list[UnfinishedJob]:
    """Return up to ``limit`` of the jobs that a job is waiting for."""
    parameters = {"job": job_id, "limit": limit}
    return default_store().executor.fetch(_SELECT_UNFINISHED_PARTS, parameters)


def list_keys_with_keepers(prefix: str, *, limit: int) -> list[str]:
    """Return the keys that start with ``prefix``, and of which a waiting job keeps a slot."""
    jobs = Job.objects.using(get_config().database).filter(kept_key__isnull=False)
    keys: list[str] = []
    for state in (JobState.SCHEDULED, JobState.AWAITING):
        keepers = jobs.filter(state=state, kept_key__startswith=prefix).order_by("kept_key")
        keys += filter(None, keepers.values_list("kept_key", flat=True).distinct()[:limit])
    return keys


def describe_keepers(key: str, *, clock: datetime) -> list[str]:
    """Return a description of each of the first keepers of ``key``, with what it waits for."""
    keepers = sorted(read_keepers([key], limit=MAX_NAMED_JOBS + 1))
    if not keepers:
        return []
    job_ids = [keeper.id for keeper in keepers]
    waits = read_waits(default_store(), job_ids)
    hidden = other_tenants_job_ids(pk__in=job_ids)
    descriptions = []
    for keeper in keepers[:MAX_NAMED_JOBS]:
        if keeper.id in hidden:
            descriptions.append(_("A job of another tenant keeps a slot."))
        else:
            text = _("%(type)s %(job)s keeps a slot.")
            text %= {"type": readable_job_name(keeper.wire_name), "job": keeper.id}
            state = _describe_state(keeper, waits.get(keeper.id, ()), clock)
            descriptions.append(f"{text} {state}")
    if len(keepers) > MAX_NAMED_JOBS:
        descriptions.append(_("Other jobs keep slots too."))
    return descriptions


def _describe_state(keeper: UnfinishedJob, waits: Sequence[Wait], clock: datetime) -> str:
    if keeper.state is JobState.LEASED:
        return _("The job is running.")
    if waits and (keeper.state is JobState.AWAITING or keeper.due_at > clock):
        return " ".join(describe_wait(wait, clock) for wait in waits[:MAX_NAMED_JOBS])
    return _("The job is due %(time)s.") % {"time": format_instant(keeper.due_at, now=clock)}
