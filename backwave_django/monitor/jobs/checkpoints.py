"""The positions and answers that a job has saved, for display."""

from __future__ import annotations

from typing import TYPE_CHECKING, NamedTuple

from django.db.models import Q

from backwave_django.conf import get_config
from backwave_django.core.jobs.checkpoints import LOOP_PREFIX, POSITION
from backwave_django.models import Checkpoint

if TYPE_CHECKING:
    from collections.abc import Iterable
    from datetime import datetime
    from uuid import UUID

#: Remembered answers that a page names. A job may have one for each row of a file.
MAX_ANSWERS = 50
_IS_POSITION = Q(name=POSITION) | Q(name__startswith=LOOP_PREFIX)


class SavedValues(NamedTuple):
    """The last position of a job, and the names of its remembered answers, which may be cut."""

    position: Checkpoint | None
    answers: tuple[str, ...]


def saved_values(job_id: UUID) -> SavedValues:
    """Return what the job has saved."""
    saved = Checkpoint.objects.using(get_config().database).filter(job_id=job_id)
    names = saved.exclude(_IS_POSITION).order_by("name").values_list("name", flat=True)
    position = saved.filter(_IS_POSITION).order_by("saved_at").last()
    return SavedValues(position, tuple(names[:MAX_ANSWERS]))


def saved_at(job_id: UUID) -> datetime | None:
    """Return when the job last saved its position."""
    saved = Checkpoint.objects.using(get_config().database).filter(_IS_POSITION, job_id=job_id)
    return saved.order_by("saved_at").values_list("saved_at", flat=True).last()


def have_saved(job_ids: Iterable[UUID]) -> bool:
    """Return whether any of the jobs has saved something."""
    return Checkpoint.objects.using(get_config().database).filter(job_id__in=job_ids).exists()
