"""The values that the operations of each database take and return."""

from __future__ import annotations

from datetime import datetime
from typing import Final, NamedTuple
from uuid import UUID

from msgspec import Struct

from backwave_django.core.lifecycle.outcomes import Reported


class Fence(Struct, frozen=True, kw_only=True):
    """The conditions that an outcome sets for its lease, besides that the lease exists.

    ``lapsed_by`` ends the lease only if it has expired by then. ``keeps_clock`` leaves the job's
    ``unroutable_since`` unchanged.
    """

    lapsed_by: datetime | None = None
    keeps_clock: bool = False


ANY_LEASE: Final = Fence()


class Applied(NamedTuple):
    """One answer. ``queued`` is the row of the settle queue that stands for the job's dependents.

    There is one if the job ended and anybody waits for it.
    """

    job_id: UUID
    reported: Reported
    queued: int | None = None


class Lane(NamedTuple):
    """One index range of scheduled jobs. ``priority`` is as stored; ``first_due`` is advice."""

    queue: str
    priority: int
    key: str | None
    first_due: datetime | None
    share: str = ""
