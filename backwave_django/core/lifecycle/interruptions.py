"""The limit on attempts that end without a result, and without a failure of the job.

An attempt is *interrupted* if a shutdown stops it, if the database cannot begin or commit its
transaction, if its lease is deleted, or if its worker does not begin it in time. That uses no
attempt, because it can happen to any job. But if it keeps happening to one job, the cause will not
go away by itself. So the job backs off, shows as failing, and is finally dead-lettered.

A complete outage interrupts a job only once, because no pump claims jobs meanwhile. But a pump's
old connection may work while new ones are refused or read-only, and a rolling deploy may stop a
short job on one worker after another. Such *blameless* interruptions say nothing about the job, so
they are counted apart from the *blamed* ones, and end it only after days, whatever its retry
policy. A job's row has the count of all its interruptions, and that of the blamed ones among them.
"""

from datetime import datetime, timedelta
from typing import Final, NamedTuple
from uuid import UUID

from backwave_django.core.lifecycle.crashes import NextState
from backwave_django.core.lifecycle.outcomes import Failure
from backwave_django.core.lifecycle.retries import Retry
from backwave_django.core.lifecycle.states import Cause, JobState

#: Up to this many interruptions in a row, a job is due again at once, because deploys hit any job.
MAX_INTERRUPTIONS_WITHOUT_BACKOFF: Final = 3
#: Blamed interruptions that end a job.
MAX_INTERRUPTIONS: Final = 10
#: Blameless interruptions that end a job.
MAX_BLAMELESS_INTERRUPTIONS: Final = 100
#: A shutdown is blameless if the attempt has run for less than this.
BRIEF_RUN: Final = timedelta(minutes=1)
#: A retry policy may have no delay at all, because its attempts are few.
MIN_INTERRUPTION_BACKOFF: Final = timedelta(seconds=1)

AT_MOST_ONCE_CAUTION: Final = (
    "it is at_most_once and may already have done its work, so check before you requeue it"
)

#: This exception is never raised.
INTERRUPTION_ERROR_CLASS: Final = "backwave_django.JobInterrupted"
SHUTDOWN_FAILURE: Final = Failure(
    INTERRUPTION_ERROR_CLASS,
    "the worker shut down before the job could finish: raise SHUTDOWN_TIMEOUT, or save progress",
    fingerprint="shutdown",
)
_FINAL_SHUTDOWN_FAILURE: Final = SHUTDOWN_FAILURE._replace(
    message="the worker shut down before the job could finish, and it must not start twice"
)
_KILLED_DURING_SHUTDOWN_FAILURE: Final = SHUTDOWN_FAILURE._replace(
    message="the worker was killed during its shutdown, before the job could finish: have your "
    "platform wait longer, or save progress"
)
_FINAL_KILL_FAILURE: Final = SHUTDOWN_FAILURE._replace(
    message="the worker was killed during its shutdown, and the job must not start twice"
)
LEASE_GONE_FAILURE: Final = Failure(
    INTERRUPTION_ERROR_CLASS,
    "the job's lease was deleted, or was hidden from its transaction",
    fingerprint="lease_gone",
)
NOT_BEGUN_FAILURE: Final = Failure(
    INTERRUPTION_ERROR_CLASS,
    "the job did not begin within its timeout, because its worker or event loop was blocked",
    fingerprint="not_begun",
)


class Interruption(NamedTuple):
    """A job whose attempt was interrupted by ``failure``.

    ``earlier`` counts the interruptions in a row before this one, and ``earlier_blamed`` the
    blamed ones among them. ``must_not_restart`` means that the function of an ``at_most_once`` job
    may have begun.
    """

    job_id: UUID
    due_at: datetime
    earlier: int
    earlier_blamed: int
    must_not_restart: bool
    retry: Retry
    failure: Failure
    is_blameless: bool = False
    deadline: datetime | None = None


def decide_after_interruption(
    interruption: Interruption, *, now: datetime
) -> tuple[NextState, Failure | None]:
    """Return a job's next state after an interruption, and the failure to record, if any.

    The first few times, the job keeps its position in the queue, and does not count as failing.
    """
    # An earlier release may have reset the job's count of all interruptions, but not that of the
    # blamed ones. The blamed ones are among all, so cap their count.
    blamed = min(interruption.earlier_blamed, interruption.earlier)
    # Blamed and blameless interruptions each have their own count and limit.
    count = blamed + 1
    limit = MAX_INTERRUPTIONS
    if interruption.is_blameless:
        count = interruption.earlier - blamed + 1
        limit = MAX_BLAMELESS_INTERRUPTIONS
    dead_lettered = NextState(JobState.DEAD_LETTERED, cause=Cause.INTERRUPTED)
    if interruption.must_not_restart:
        if interruption.failure == SHUTDOWN_FAILURE:
            return dead_lettered, _FINAL_SHUTDOWN_FAILURE
        return dead_lettered, interruption.failure
    if interruption.earlier < MAX_INTERRUPTIONS_WITHOUT_BACKOFF:
        return NextState(JobState.SCHEDULED, interruption.due_at), None
    if count >= limit:
        return dead_lettered, interruption.failure
    due_at = now + _choose_backoff(interruption, count, now=now)
    return NextState(JobState.SCHEDULED, due_at), interruption.failure


def describe_shutdown(*, was_killed: bool, at_most_once: bool) -> Failure:
    """Return the failure of an attempt whose stopping pump has left its lease behind."""
    if not was_killed:
        return SHUTDOWN_FAILURE
    return _FINAL_KILL_FAILURE if at_most_once else _KILLED_DURING_SHUTDOWN_FAILURE


def _choose_backoff(interruption: Interruption, count: int, *, now: datetime) -> timedelta:
    """Return how long a job waits after the ``count``-th blamed or blameless interruption.

    After a blamed one, the job waits as its retry policy says, where the interruptions that had no
    backoff do not count as attempts. After a blameless one, it waits a second up to the tenth time,
    and then 4, 9, 16 seconds and so on. Those waits add up to almost three days.
    """
    delay = MIN_INTERRUPTION_BACKOFF * max(1, count - MAX_INTERRUPTIONS + 1) ** 2
    if not interruption.is_blameless:
        attempt = max(1, count - MAX_INTERRUPTIONS_WITHOUT_BACKOFF)
        delay = max(delay, interruption.retry.delay(job_id=interruption.job_id, attempt=attempt))
    if interruption.deadline is not None and interruption.deadline > now:
        # The job has not failed, so the wait must leave it time to start.
        return min(delay, (interruption.deadline - now) / 2)
    return delay


def was_interrupted_too_often(
    *, cause: str | None, at_most_once: bool, interrupted: int | None, blamed: int | None
) -> bool:
    """Return whether a job with these columns has ended at a limit on interruptions.

    Any other job with ``Cause.INTERRUPTED`` has ended because it must not start twice. Both get the
    same cause, so only the counters tell them apart.
    """
    if cause != Cause.INTERRUPTED:
        return False
    # An ``at_most_once`` job reaches a limit only if its function never begins, which is blameless.
    if at_most_once:
        return (interrupted or 0) - (blamed or 0) >= MAX_BLAMELESS_INTERRUPTIONS
    # A job that has reached either limit has had at least this many interruptions in all.
    return (interrupted or 0) >= MAX_INTERRUPTIONS
