"""Values that are too large for a job's arguments, such as the parts of a mail.

These *inputs* are stored as checkpoints of the job, with ``run`` 0. Each name consists of a prefix,
an optional label, and the number of the piece.
"""

from collections.abc import Sequence
from datetime import datetime
from uuid import UUID

from backwave_django.conf import get_config
from backwave_django.core.errors import JobGone
from backwave_django.core.lifecycle.checkpoints import ValueKind, input_key, is_piece_of_arguments
from backwave_django.models import Checkpoint
from backwave_django.store.tenant_jobs import other_tenants_job_ids


def store_input(job_id: UUID, parts: Sequence[str], *, label: str = "", now: datetime) -> None:
    """Keep oversized arguments of a job until it is deleted.

    Each call needs its own ``label``.
    """
    if other_tenants_job_ids(pk=job_id):
        raise JobGone(job_id)
    rows = (
        Checkpoint(
            job_id=job_id,
            name=input_key(number, label=label),
            value=part,
            version=1,
            run=0,
            saves=1,
            saved_at=now,
        )
        for number, part in enumerate(parts)
    )
    Checkpoint.objects.using(get_config().database).bulk_create(rows, batch_size=4)


def read_input(job_id: UUID, *, label: str = "") -> list[str]:
    """Return a job's stored inputs in order: those whose label begins with ``label``.

    If ``label`` is empty, return only the inputs without a label.
    """
    if other_tenants_job_ids(pk=job_id):
        return []
    rows = Checkpoint.objects.using(get_config().database).filter(job_id=job_id)
    parts = rows.filter(name__startswith=ValueKind.INPUT.prefix + label).values_list(
        "name", "value"
    )
    return [value for name, value in sorted(parts) if label or is_piece_of_arguments(name)]
