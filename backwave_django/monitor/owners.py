"""The status of owners, and what holds up their erasure.

*Closing* an owner stops its work, and *erasing* it also deletes that work. Pumps do this in the
background, and store any obstacle that they meet in the owner's ``ClosedOwner`` row. A job with an
``exemption``, such as one with ``even_if_closed=True``, runs although its owner is closed.
"""

from collections.abc import Iterator
from typing import Final

from django.utils.functional import Promise
from django.utils.translation import gettext as _
from django.utils.translation import gettext_lazy

from backwave_django.conf import get_config
from backwave_django.core.errors import InvalidOption
from backwave_django.core.lifecycle.job import IfDuplicate
from backwave_django.core.lifecycle.owners import Exemption, Obstacle
from backwave_django.jobs.enqueue.owners import UnknownOwnerModel, format_owner
from backwave_django.jobs.records import OwnerStatus, Reason
from backwave_django.models import Job
from backwave_django.models.owner import ClosedOwner
from backwave_django.monitor.database import database_clock
from backwave_django.monitor.formats import format_instant
from backwave_django.monitor.migrations import RECENT_JOB_COLUMNS
from backwave_django.monitor.stats.counts import CappedCount
from backwave_django.store import default_store
from backwave_django.store.sql.statements import Statement

_SELECT_ANY_ROW_OF_OWNER: Final = Statement(
    """
SELECT COALESCE(
  (SELECT 1 FROM {closed_owner} c WHERE c.name = %(owner)s),
  (SELECT 1 FROM {job} j WHERE j.owner = %(owner)s ORDER BY j.terminal_at, j.id LIMIT 1),
  (SELECT 1 FROM {schedule} s WHERE s.job_owner = %(owner)s LIMIT 1))
"""
)
#: A page may count the jobs of a hundred owners.
_MAX_COUNTED: Final = 1_000
_OBSTACLE_TEXTS: Final[dict[str, Promise]] = {
    Obstacle.UNFINISHED_JOB: gettext_lazy(
        "Job %(job)s has not finished. Wait for it, or cancel it."
    ),
    Obstacle.FAILED_JOB: gettext_lazy(
        "Job %(job)s is marked even_if_closed, and has failed. Requeue, dismiss or delete it."
    ),
    Obstacle.SHARED_WORK: gettext_lazy(
        "Job %(job)s belongs to a workflow that has not finished, or other jobs depend on it. "
        "Wait for those jobs, or cancel them."
    ),
    Obstacle.FOREIGN_KEY: gettext_lazy(
        "A foreign key of your project refers to job %(job)s. Delete or change that row."
    ),
    Obstacle.LOCKED_ROW: gettext_lazy(
        "Another transaction has locked one of its rows. Wait for that transaction, or end it."
    ),
}


def resolve_owner(owner: object) -> str:
    """Return the stored name of an owner that an operator names. Raises ``InvalidOption``.

    A stored name stays valid when its model is renamed or removed.
    """
    try:
        return format_owner(owner)
    except UnknownOwnerModel:
        if isinstance(owner, str) and is_known_owner(owner):
            return owner
        raise


def is_known_owner(name: str) -> bool:
    """Return whether the owner is closed, or has a job or a schedule."""
    ((found,),) = default_store().executor.fetch(_SELECT_ANY_ROW_OF_OWNER, {"owner": name})
    return found is not None


def find_named_owner(text: str) -> str | None:
    """Return the stored name of the known owner that a search term names, if it names one."""
    try:
        name = resolve_owner(text)
    except InvalidOption:
        return None
    return name if is_known_owner(name) else None


def read_owner_status(name: str) -> OwnerStatus:
    """Return the status of the owner with a stored name."""
    using = get_config().database
    row = ClosedOwner.objects.using(using).filter(pk=name).first()
    if row is None:
        return OwnerStatus(owner=name, state="open")
    if row.erase_at is None:
        return OwnerStatus(owner=name, state="closed", closed_at=row.closed_at)
    # Jobs that were enqueued after the erasure stay until pumps look again, which they do daily.
    is_erased = (
        row.erased_at is not None and not Job.objects.using(using).filter(owner=name).exists()
    )
    return OwnerStatus(
        owner=name,
        state="erased" if is_erased else "erasing",
        closed_at=row.closed_at,
        erase_at=row.erase_at,
        erased_at=row.erased_at if is_erased else None,
        obstacle="" if is_erased else describe_obstacle(row) or _describe_retained_job(row),
    )


def count_owned_jobs(name: str) -> tuple[CappedCount, CappedCount]:
    """Return how many unfinished jobs an owner has, and how many finished ones."""
    # Without the order of the index, a planner may scan the table for a large owner's jobs.
    jobs = Job.objects.using(get_config().database).filter(owner=name).order_by("terminal_at", "pk")

    def count(*, is_unfinished: bool) -> CappedCount:
        number = jobs.filter(terminal_at__isnull=is_unfinished)[: _MAX_COUNTED + 1].count()
        return CappedCount(min(number, _MAX_COUNTED), more=number > _MAX_COUNTED)

    return count(is_unfinished=True), count(is_unfinished=False)


def _describe_retained_job(row: ClosedOwner) -> str:
    """Return why a finished erasure has left a job to its retention, or an empty string."""
    if row.erased_at is None:
        return ""
    retained = Job.objects.using(get_config().database).filter(
        owner=row.name,
        terminal_at__isnull=False,
        exemption=Exemption.MARKED.value,
        if_duplicate__in=[IfDuplicate.REJECT.value, IfDuplicate.ALLOW_AFTER_FAILURE.value],
    )
    job_id = retained.order_by("terminal_at").values_list("pk", flat=True).first()
    if job_id is None:
        return ""
    text = _(
        "Job %(job)s is marked even_if_closed, and its unique key keeps its work from being done "
        "again. Wait for the end of its retention, or delete it."
    )
    return text % {"job": job_id}


def explain_closed_owner(job: Job) -> Iterator[Reason]:
    """Yield a reason if the job cannot run, because its owner is closed."""
    if job.get_deferred_fields().issuperset(RECENT_JOB_COLUMNS):
        return  # The job was read for a data migration, in which ``owner`` may not exist yet.
    if job.owner is None or job.exemption is not None:
        return
    if not ClosedOwner.objects.using(get_config().database).filter(pk=job.owner).exists():
        return
    if job.terminal_at is None:
        text = _("Its owner, %(owner)s, is closed, so a worker will cancel the job.")
    else:
        text = _("Its owner, %(owner)s, is closed. Reopen the owner before you requeue the job.")
    yield Reason("owner", text % {"owner": job.owner}, blocks=job.terminal_at is None)


def describe_obstacle(row: ClosedOwner) -> str:
    """Return what holds up an owner's erasure, with the remedy, or an empty string."""
    if row.obstacle is None:
        return ""
    return str(_OBSTACLE_TEXTS[row.obstacle]) % {"job": row.obstacle_job}


def describe_owner_status(status: OwnerStatus, *, name: str = "") -> str:
    """Return an owner's status in sentences, which call it ``name`` if one is given."""
    now = database_clock()
    if status.closed_at is None:
        text = _("%(owner)s is open.")
        at = now
    elif status.erase_at is None:
        text = _("%(owner)s was closed %(at)s.")
        at = status.closed_at
    elif status.erased_at is not None:
        text = _("%(owner)s was erased %(at)s.")
        at = status.erased_at
    elif status.erase_at > now:
        text = _("%(owner)s is closed, and will be erased %(at)s.")
        at = status.erase_at
    else:
        text = _("%(owner)s is closed, and workers are erasing it.")
        at = now
    sentence = text % {"owner": name or status.owner, "at": format_instant(at, now=now)}
    return f"{sentence} {status.obstacle}".strip()
