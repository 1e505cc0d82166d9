"""The positions, answers and waits that a job has saved, for display."""

from __future__ import annotations

from itertools import starmap
from typing import TYPE_CHECKING, NamedTuple

from django.db.models import Q
from django.utils.translation import gettext as _

from backwave_django.conf import get_config
from backwave_django.core.jobs.checkpoints import (
    EVENT_PREFIX,
    INPUT_PREFIX,
    LOOP_PREFIX,
    POSITION,
    TIMED_OUT,
    WAITING,
    Wait,
    WaitKind,
)
from backwave_django.models import Checkpoint

if TYPE_CHECKING:
    from collections.abc import Iterable
    from datetime import datetime
    from uuid import UUID

    from backwave_django.models import Job

#: Remembered answers that a page names. A job may have one for each row of a file.
MAX_ANSWERS = 50
_IS_POSITION = Q(name=POSITION) | Q(name__startswith=LOOP_PREFIX)
_ENDED_BY_TIME = WaitKind.SNOOZE.key("")
_GATHERED = WaitKind.GATHER.key("")
_IS_WAIT = (
    Q(name__startswith=EVENT_PREFIX)
    | Q(name__startswith=_ENDED_BY_TIME)
    | Q(name__startswith=_GATHERED)
)
_IS_INPUT = Q(name__startswith=INPUT_PREFIX)
_IS_PRIVATE = Q(name=WAITING) | Q(name__startswith=WaitKind.EVENT.key("")) | _IS_INPUT


class SavedValues(NamedTuple):
    """The last position of a job, its remembered answers and finished waits, which may be cut."""

    position: Checkpoint | None
    answers: tuple[str, ...]
    waits: tuple[str, ...] = ()


def saved_values(job: Job) -> SavedValues:
    """Return what the job has saved."""
    saved = Checkpoint.objects.using(get_config().database).filter(job_id=job.pk)
    others = _IS_POSITION | _IS_WAIT | _IS_PRIVATE
    names = saved.exclude(others).order_by("id").values_list("name", flat=True)
    position = saved.filter(_IS_POSITION).order_by("saved_at").last()
    waits = saved.filter(_IS_WAIT).annotate(is_timeout=Q(value=TIMED_OUT)).order_by("id")
    if wait := last_wait(job):
        waits = waits.exclude(name=wait.kind.key(wait.name))
    finished = waits.values_list("name", "is_timeout")[:MAX_ANSWERS]
    return SavedValues(position, tuple(names[:MAX_ANSWERS]), tuple(starmap(_describe, finished)))


def _describe(key: str, is_timeout: bool) -> str:  # noqa: FBT001 - a column
    if key.startswith(_ENDED_BY_TIME):
        text = _("%(name)s (slept)")
    elif key.startswith(_GATHERED):
        text = _("%(name)s (gathered)")
    else:
        text = _("%(name)s (timed out)") if is_timeout else _("%(name)s (event received)")
    return text % {"name": key.partition(" ")[2]}


def last_wait(job: Job) -> Wait | None:
    """Return the wait that the job's last run has ended with, if it has."""
    if not (job.run and getattr(job, "has_saved", True)):  # The job's page has read that.
        return None
    saved = Checkpoint.objects.using(get_config().database).filter(job_id=job.pk, run=job.run)
    text = saved.filter(name=WAITING).values_list("value", flat=True).first()
    return None if text is None else Wait.decode(text)


def saved_at(job_id: UUID) -> datetime | None:
    """Return when the job last saved its position."""
    saved = Checkpoint.objects.using(get_config().database).filter(_IS_POSITION, job_id=job_id)
    return saved.order_by("saved_at").values_list("saved_at", flat=True).last()


def have_saved(job_ids: Iterable[UUID]) -> bool:
    """Return whether any of the jobs has saved something."""
    saved = Checkpoint.objects.using(get_config().database).exclude(_IS_INPUT)
    return saved.filter(job_id__in=job_ids).exists()
