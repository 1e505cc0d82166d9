"""The consequences of a dead process for the jobs that it was running.

Jobs on threads share one process, so a job that kills it ends the other jobs too. An attempt is
*lost* when its lease ends without a report from its pump. It is then unknown which job caused it,
if any: a loss uses no attempt, and makes the job a suspect. Suspects run in a process of their own.
An attempt has *crashed* when that process died while its pump kept running: the job caused it, and
only that uses an attempt.

Async jobs become suspects only at their second loss in a row. One dead process may lose a thousand
of them, and a pump cannot start a process for each.

If the pump dies together with the culprit, there are only losses. See ``trials`` for that.
"""

from datetime import datetime, timedelta
from enum import Enum, auto
from typing import Final, NamedTuple
from uuid import UUID

from backwave_django.core.lifecycle.job import LeasedJob
from backwave_django.core.lifecycle.outcomes import LOST_ATTEMPT_FAILURE, Failure
from backwave_django.core.lifecycle.retries import Retry
from backwave_django.core.lifecycle.states import Cause, JobState

#: Up to this many losses in a row, a job is due again at once, because deploys can hit any job.
MAX_LOSSES_WITHOUT_BACKOFF: Final = 3
#: Losses in a row that end a job. It may kill its pump even from a process of its own.
MAX_LOSSES: Final = 10
#: Crashes in a row that end a job, however many attempts are left.
MAX_CRASHES: Final = 3
#: Losses in a row after which a job runs beside no other suspect.
LOSSES_BEFORE_RUNNING_ALONE: Final = 3
#: Losses in a row that end a job, if nothing else can have caused the last one.
MAX_LOSSES_ALONE: Final = LOSSES_BEFORE_RUNNING_ALONE + MAX_CRASHES
#: How long a job type is under suspicion after one of its jobs crashed or ignored its timeout.
SUSPECT_ISOLATION_PERIOD: Final = timedelta(hours=1)

LOST_TOO_OFTEN_FAILURE: Final = Failure(
    LOST_ATTEMPT_FAILURE.error_class,
    "the worker died each time it ran this job, which may need more memory than the container "
    "has: give the job type own_process=True and a memory_limit, or give the worker more memory",
    fingerprint="lost_too_often",
)


class NextState(NamedTuple):
    """The state of a job after an attempt: due again, or ended with a cause."""

    state: JobState
    due_at: datetime | None = None
    cause: Cause | None = None


class LostAttempt(NamedTuple):
    """A job whose attempt was lost. ``lost`` counts the losses in a row before this one.

    ``was_alone`` means that it was its container's only running suspect, and its pump's only job.
    """

    job_id: UUID
    due_at: datetime
    lost: int
    at_most_once: bool
    retry: str
    was_alone: bool = False


def next_state_after_loss(loss: LostAttempt, *, now: datetime) -> NextState:
    """Return a job's next state after its lease ended without an outcome, as its pump died.

    The job keeps its position in the queue the first few times.
    """
    lost = loss.lost + 1
    if loss.at_most_once:
        return NextState(JobState.DEAD_LETTERED, cause=Cause.INTERRUPTED)
    if lost >= (MAX_LOSSES_ALONE if loss.was_alone else MAX_LOSSES):
        return NextState(JobState.DEAD_LETTERED, cause=Cause.LAPSED)
    if lost <= MAX_LOSSES_WITHOUT_BACKOFF:
        return NextState(JobState.SCHEDULED, due_at=loss.due_at)
    wait = Retry.decode(loss.retry).delay(
        job_id=loss.job_id, attempt=lost - MAX_LOSSES_WITHOUT_BACKOFF
    )
    return NextState(JobState.SCHEDULED, due_at=now + wait)


def describe_loss(next_state: NextState) -> Failure:
    """Return the failure to record for a loss that has led to ``next_state``."""
    return LOST_TOO_OFTEN_FAILURE if next_state.cause is Cause.LAPSED else LOST_ATTEMPT_FAILURE


def next_state_after_crash(job: LeasedJob, *, due_at: datetime | None) -> NextState:
    """Return the job's state after an attempt killed its own process.

    ``due_at`` is when its retry policy would try it again, if at all.
    """
    if job.at_most_once or job.crashed + 1 >= MAX_CRASHES or due_at is None:
        return NextState(JobState.DEAD_LETTERED, cause=Cause.CRASHED)
    return NextState(JobState.SCHEDULED, due_at=due_at)


class ProcessKind(Enum):
    """The kind of process that an attempt has to itself while it runs."""

    #: A process that has run no job yet, and that ends with this one.
    NEW = auto()
    #: A process of the pump's pool, which runs one job after another.
    POOLED = auto()


class CrashSuspectTracker:
    """Decides which jobs of a pump run in a process of their own, and in which kind.

    Jobs of the types in ``declared`` always get a new one. ``on_loop`` names the async types.
    ``uses_processes`` is true in a group whose ``POOL_TYPE`` is ``"processes"``.
    """

    def __init__(
        self, declared: frozenset[str], *, on_loop: frozenset[str], uses_processes: bool
    ) -> None:
        self._uses_processes = uses_processes
        self._new_processes_until: dict[str, datetime] = {}
        self._pooled_until: dict[str, datetime] = {}
        self.configure(declared, on_loop=on_loop)

    def configure(self, declared: frozenset[str], *, on_loop: frozenset[str]) -> None:
        """Replace the job types that always get their own process, and the async types."""
        self._own_process_types = declared
        self._async_types = on_loop

    def note_crash(self, wire_name: str, *, now: datetime) -> None:
        """Give each job of this type a new process for an hour, as the cause may be a leak."""
        self._new_processes_until[wire_name] = now + SUSPECT_ISOLATION_PERIOD

    def note_ignored_timeout(self, wire_name: str, *, now: datetime) -> None:
        """Run the jobs of this type in the pool for an hour, where they can be killed."""
        self._pooled_until[wire_name] = now + SUSPECT_ISOLATION_PERIOD

    def needs_trial(self, job: LeasedJob) -> bool:
        """Return whether ``job`` must wait for its turn among the suspects.

        Most jobs must do so after their first loss. Async jobs, and those whose type always has
        its own process, must only do so after their second.
        """
        name = job.wire_name
        return job.lost > int(name in self._async_types or name in self._own_process_types)

    def choose_process(
        self, job: LeasedJob, *, now: datetime, may_share: bool = False
    ) -> ProcessKind | None:
        """Return the process for the next attempt at ``job``, or ``None`` for that of the pump.

        With ``may_share``, the job's losses are no reason for a new process.
        """
        name = job.wire_name
        if name in self._own_process_types or job.crashed:
            return ProcessKind.NEW
        if job.lost and self.needs_trial(job) and not may_share:
            return ProcessKind.NEW
        if name in self._async_types:
            return None
        if self._uses_processes:  # A crash there hits no other job, so no type is suspected.
            return ProcessKind.POOLED
        if now < self._new_processes_until.get(name, now):
            return ProcessKind.NEW
        return ProcessKind.POOLED if now < self._pooled_until.get(name, now) else None
