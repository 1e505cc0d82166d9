"""The values that the operations of each database take and return."""

from datetime import datetime
from typing import Final, NamedTuple
from uuid import UUID

from msgspec import Struct

from backwave_django.core.lifecycle.outcomes import Reported


class Fence(Struct, frozen=True, kw_only=True):
    """The conditions under which outcomes are applied. Their leases must exist in any case.

    With ``lapsed_by``, an outcome applies only if its lease has expired by then. ``keeps_clock``
    leaves the job's ``unroutable_since`` unchanged.
    """

    lapsed_by: datetime | None = None
    keeps_clock: bool = False


ANY_LEASE: Final = Fence()


class Applied(NamedTuple):
    """The result of applying one outcome.

    If the job has ended and others wait for it, ``queued`` is its new row in the settle queue.
    """

    job_id: UUID
    reported: Reported
    queued: int | None = None


class Lane(NamedTuple):
    """The scheduled jobs with one queue, priority, limit key and share: one range of an index.

    ``priority`` is as stored, low first. ``first_due`` is the earliest due time that a survey saw.
    """

    queue: str
    priority: int
    key: str | None
    first_due: datetime | None
    share: str = ""
