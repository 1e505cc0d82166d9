"""What each backend's ``apply_outcomes`` takes and returns when it records outcomes."""

from datetime import datetime
from typing import Final, NamedTuple
from uuid import UUID

from msgspec import Struct

from backwave_django.core.lifecycle.outcomes import ReportedOutcome


class LeaseConditions(Struct, frozen=True, kw_only=True):
    """The conditions that a lease must meet, besides existing, for its outcome to be recorded.

    With ``expired_by``, an outcome applies only if its lease has expired by then.
    ``keeps_unroutable_since`` is no condition. It leaves the job's ``unroutable_since`` unchanged,
    which says since when pumps have been unable to run the job.
    """

    expired_by: datetime | None = None
    keeps_unroutable_since: bool = False
    #: Whether the caller's transaction has already locked the lease and its job.
    is_locked: bool = False


ANY_LEASE: Final = LeaseConditions()
LOCKED_LEASE: Final = LeaseConditions(is_locked=True)


class AppliedOutcome(NamedTuple):
    """The result of recording one outcome.

    If the job has ended and others wait for it, ``queued`` is its new row in ``SettleQueue``.
    """

    job_id: UUID
    reported: ReportedOutcome
    queued: int | None = None
