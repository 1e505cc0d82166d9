"""What an ID stands for: a job, a Celery task or group, a workflow or a pump."""

from collections.abc import Iterable
from enum import Enum, auto
from typing import NamedTuple
from uuid import UUID

from django.db.models import Model

from backwave_django.conf import get_config
from backwave_django.core.strings import is_storable, strip_invisible
from backwave_django.jobs.ids import parse_id_or_none
from backwave_django.models import FormerPump, Job, Pump, Workflow
from backwave_django.models.celery import CeleryChord, CeleryValue
from backwave_django.store.tenant_jobs import other_tenants_job_ids


class IdKind(Enum):
    """The kinds of things that have an ID. A Django task has the ID of its job."""

    JOB = auto()
    CELERY_TASK = auto()
    #: A Celery task whose result has outlived its job.
    CELERY_RESULT = auto()
    CELERY_GROUP = auto()
    WORKFLOW = auto()
    PUMP = auto()
    UNKNOWN = auto()


class Identified(NamedTuple):
    """The kind of an ID, and the jobs that it names.

    A Celery task has several jobs if it was published again. ``job_ids`` has the oldest first.
    """

    kind: IdKind
    job_ids: tuple[UUID, ...] = ()
    unfinished_job_ids: tuple[UUID, ...] = ()


def identify(text: str) -> Identified:
    """Return what the ID ``text`` stands for. Celery accepts any string as a task's ID."""
    uuid = parse_id_or_none(text)
    if uuid is not None and _exists(Job, [uuid]):
        return Identified(IdKind.JOB, (uuid,))
    # The job of a Celery task has the task's ID in its ``about`` column, in one of these forms.
    spellings = set(filter(is_storable, (text, strip_invisible(text), str(uuid or text))))
    jobs = Job.objects.using(get_config().database).filter(about__in=spellings)
    foreign = other_tenants_job_ids(about__in=spellings)
    rows = jobs.filter(wire_name__startswith="celery:").values_list("pk", "terminal_at")
    if tasks := sorted(row for row in rows if row[0] not in foreign):
        unfinished = tuple(job_id for job_id, terminal_at in tasks if terminal_at is None)
        return Identified(IdKind.CELERY_TASK, tuple(job_id for job_id, _ in tasks), unfinished)
    uuids = [] if uuid is None else [uuid]
    for kind, model, keys in (
        (IdKind.WORKFLOW, Workflow, uuids),
        (IdKind.CELERY_RESULT, CeleryValue, [f"celery-task-meta-{each}" for each in spellings]),
        (IdKind.CELERY_GROUP, CeleryValue, [f"celery-taskset-meta-{each}" for each in spellings]),
        (IdKind.CELERY_GROUP, CeleryChord, spellings),
        (IdKind.PUMP, Pump, uuids),
        (IdKind.PUMP, FormerPump, uuids),
    ):
        if _exists(model, keys):
            return Identified(kind)
    return Identified(IdKind.UNKNOWN)


def _exists(model: type[Model], keys: Iterable[object]) -> bool:
    return model._default_manager.using(get_config().database).filter(pk__in=keys).exists()  # noqa: SLF001 - documented
