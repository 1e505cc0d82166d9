"""Atomic jobs: how the result of the job's transaction ends its attempt.

The attempt calls these functions after each step of the transaction. An outcome counts only if its
lease still exists (the fence). If the result of a commit is unknown, reporting "released" is always
safe, because a release is refused once the lease is gone.
"""

from datetime import datetime
from uuid import UUID

from backwave_django.core.driver import events as e
from backwave_django.core.driver.verdicts import decide_outcome
from backwave_django.core.lifecycle.interruptions import LEASE_GONE_FAILURE
from backwave_django.core.lifecycle.job import LeasedJob
from backwave_django.core.lifecycle.outcomes import Failure, Outcome, ReportedOutcome, ReportStatus


def decide_commit_or_rollback(
    ended: e.ReportableAttemptEnd, *, job: LeasedJob, counts: bool, now: datetime
) -> Outcome | e.ReportableAttemptEnd:
    """Return an atomic job's success to commit, or the event to report after a rollback.

    ``counts`` is false if the pump has given up on the attempt, as after a timeout or a lost lease.
    """
    if not isinstance(ended, e.AttemptSucceeded):
        return ended
    if not counts:
        return e.AttemptReleased(lease_id=ended.lease_id, started_at=ended.started_at, ran=True)
    return decide_outcome(ended, job=job, signalled=None, now=now)


def release_event_if_unrecorded(outcome: Outcome, row: ReportedOutcome) -> e.AttemptReleased | None:
    """Return ``None`` if an atomic job's success was recorded, otherwise a release event.

    The pump reports that event after the rollback. If the lease is gone, the store refuses it.
    """
    if row.verdict is ReportStatus.APPLIED:
        return None
    return release_event_for_outcome(outcome, failure=LEASE_GONE_FAILURE)


def release_event_for_outcome(
    outcome: Outcome, *, failure: Failure, is_outage: bool = False
) -> e.AttemptReleased:
    """Return the event that releases an atomic job whose success could not be recorded."""
    return e.AttemptReleased(
        lease_id=outcome.lease_id,
        started_at=outcome.started_at,
        ran=True,
        failure=failure,
        is_outage=is_outage,
    )


def resolve_unconfirmed_commit(
    lease_id: UUID, *, started_at: datetime, recorded: bool, failure: Failure
) -> e.AttemptCommitted | e.AttemptReleased:
    """Return how an atomic job ended whose commit got no response.

    It has succeeded if its outcome was ``recorded``. Otherwise it is released.
    """
    if recorded:
        return e.AttemptCommitted(lease_id=lease_id)
    return e.AttemptReleased(lease_id=lease_id, started_at=started_at, ran=True, failure=failure)
