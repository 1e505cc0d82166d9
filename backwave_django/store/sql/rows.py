"""The values that the operations of each database take and return."""

from datetime import datetime
from typing import Final, NamedTuple
from uuid import UUID

from msgspec import Struct

from backwave_django.core.lifecycle.outcomes import Reported


class Fence(Struct, frozen=True, kw_only=True):
    """The conditions that a lease must meet, besides existing, for its outcome to be recorded.

    With ``lapsed_by``, an outcome applies only if its lease has expired by then. ``keeps_clock``
    leaves the job's ``unroutable_since`` unchanged.
    """

    lapsed_by: datetime | None = None
    keeps_clock: bool = False


ANY_LEASE: Final = Fence()


class Applied(NamedTuple):
    """The result of recording one outcome.

    If the job has ended and others wait for it, ``queued`` is its new row in ``SettleQueue``.
    """

    job_id: UUID
    reported: Reported
    queued: int | None = None
