"""The ways in which attempts end, and the results of a report.

A pump reports an ``Outcome``. The driver has chosen the state in it, but the store may override
that: see ``Store.report``. Two such rules are defined here for every store: a requested
cancellation wins, and an unroutable job is quarantined after its grace period.

A job is *unroutable* if the pump that claimed it does not know its type or version, or if its
arguments do not fit. An attempt has *lapsed* if it was lost with its process.
"""

from collections.abc import Sequence
from datetime import datetime, timedelta
from enum import Enum, StrEnum, auto
from typing import Final, NamedTuple
from uuid import UUID

from msgspec import Struct

from backwave_django.core.lifecycle.states import Cause, JobState
from backwave_django.core.limits.holds import HoldRequest
lazy from backwave_django.core.lifecycle.items import ItemRecord


class OutcomeKind(StrEnum):
    """How an attempt ended. Some kinds describe a job that ended while it was waiting."""

    SUCCEEDED = "succeeded"
    FAILED = "failed"
    TIMED_OUT = "timed_out"
    GAVE_UP = "gave_up"
    LAPSED = "lapsed"
    CRASHED = "crashed"
    OUTPUT_REFUSED = "output_refused"
    CANCELLED = "cancelled"
    SNOOZED = "snoozed"
    RELEASED = "released"
    UNROUTABLE = "unroutable"
    UNDECODABLE = "undecodable"
    # Ends without a lease:
    EXPIRED = "expired"


class AttemptUsage(Enum):
    """The effect of an outcome on the attempt that it ends."""

    #: It counts against the attempts that the job has.
    USED = auto()
    #: A job function ran, or may have, and no attempt is used.
    RETURNED = auto()
    #: No job function ever began.
    NEVER_STARTED = auto()


#: Every kind has a line here, whatever state follows. The stores do not read this table, but the
#: sets of kinds below it.
ATTEMPT_USAGE_BY_KIND: Final[dict[OutcomeKind, AttemptUsage]] = {
    OutcomeKind.SUCCEEDED: AttemptUsage.RETURNED,
    OutcomeKind.FAILED: AttemptUsage.USED,
    OutcomeKind.TIMED_OUT: AttemptUsage.USED,
    OutcomeKind.GAVE_UP: AttemptUsage.USED,
    OutcomeKind.LAPSED: AttemptUsage.RETURNED,
    OutcomeKind.CRASHED: AttemptUsage.USED,
    OutcomeKind.OUTPUT_REFUSED: AttemptUsage.USED,
    OutcomeKind.CANCELLED: AttemptUsage.RETURNED,
    OutcomeKind.SNOOZED: AttemptUsage.RETURNED,
    OutcomeKind.RELEASED: AttemptUsage.RETURNED,
    OutcomeKind.UNROUTABLE: AttemptUsage.NEVER_STARTED,
    OutcomeKind.UNDECODABLE: AttemptUsage.NEVER_STARTED,
    OutcomeKind.EXPIRED: AttemptUsage.NEVER_STARTED,
}

#: Kinds that use up an attempt.
ATTEMPT_USING_KINDS = frozenset(
    kind for kind in OutcomeKind if ATTEMPT_USAGE_BY_KIND[kind] is AttemptUsage.USED
)

#: Kinds whose job function came to an end of its own, and so did not harm its process.
PROCESS_SURVIVED_KINDS = frozenset(
    {
        OutcomeKind.SUCCEEDED,
        OutcomeKind.FAILED,
        OutcomeKind.GAVE_UP,
        OutcomeKind.OUTPUT_REFUSED,
        OutcomeKind.CANCELLED,
        OutcomeKind.SNOOZED,
    }
)

#: Kinds whose attempt never began a job function.
NOT_STARTED_KINDS = frozenset(
    kind for kind in OutcomeKind if ATTEMPT_USAGE_BY_KIND[kind] is AttemptUsage.NEVER_STARTED
)


#: Kinds that people have to look into. A release counts only if it has a ``failure``.
FAILURE_KINDS = ATTEMPT_USING_KINDS | {
    OutcomeKind.LAPSED,
    OutcomeKind.UNROUTABLE,
    OutcomeKind.UNDECODABLE,
}


class UnroutableReason(StrEnum):
    """Why a worker could not begin a job function."""

    UNKNOWN_TYPE = "unknown_type"
    NEWER_VERSION = "newer_version"
    ARGUMENTS = "arguments"


class Failure(NamedTuple):
    """The exception of a failed attempt, as strings that are already truncated and cleaned."""

    error_class: str
    message: str
    traceback: str = ""
    fingerprint: str = ""


#: The failure of an attempt whose process died. It is never raised.
LOST_ATTEMPT_FAILURE: Final = Failure(
    "backwave_django.JobLost", "the attempt ended with its process", fingerprint="lost"
)
#: The failure of a job that has run, and is then dead-lettered by its deadline.
DEADLINE_FAILURE = Failure(
    "backwave_django.JobExpired",
    "the job's deadline passed before its next attempt",
    fingerprint="expired",
)


class NextCall(NamedTuple):
    """The columns that a failed attempt replaces in its job, for the attempts that follow.

    Only the retry of a Celery task has one. ``priority`` is as stored: low first. ``repr()`` omits
    the payload.
    """

    payload: str
    queue: str
    priority: int
    deadline: datetime | None
    own_timeout_seconds: float | None
    limit_key: str | None
    #: Whether the old payload has a secret that this one lacks, and that the history may quote.
    drops_secrets: bool = False

    def __repr__(self) -> str:
        return f"{type(self).__name__}(queue={self.queue!r})"


class Outcome(NamedTuple):
    """The end of one attempt, with the lease under which it ran.

    ``state`` is ``SCHEDULED`` with ``due_at``, or terminal with ``cause``. ``tags`` is a JSON
    object to be merged into the job's. ``output`` replaces the job's output, and a success without
    one removes it. ``repr()`` omits the output, the failure and the log, which may hold secrets.
    """

    lease_id: UUID
    job_id: UUID
    kind: OutcomeKind
    state: JobState
    started_at: datetime
    finished_at: datetime
    cause: Cause | None = None
    due_at: datetime | None = None
    output: str | None = None
    tags: str | None = None
    failure: Failure | None = None
    unroutable: UnroutableReason | None = None
    log: str | None = None
    #: The last progress of the attempt, encoded. With ``None``, the job keeps its progress.
    progress: str | None = None
    #: Limit keys under which no job may start, each for so long after ``finished_at``.
    holds: tuple[HoldRequest, ...] = ()
    #: Whether this is the success of a schedule's run, which the store may have to announce.
    completes_scheduled_run: bool = False
    #: Whether this release adds to the job's count of interruptions.
    is_interruption: bool = False
    #: Whether the job may have caused that interruption, which then also adds to ``blamed``.
    is_blamed: bool = False
    #: Whether the pump releases the job because the claim has found its owner closed.
    is_owner_closed: bool = False
    #: The period of the policy's ``max_age``. If this outcome uses up an attempt, these two times
    #: replace the ones that are stored with the job.
    retrying_since: datetime | None = None
    retry_until: datetime | None = None
    next_call: NextCall | None = None
    #: If one call has served a batch of jobs, the first of them. Only that job's outcome has the
    #: log, and the IDs of the other jobs (``followers``), as space-separated hex.
    leader: UUID | None = None
    followers: str | None = None
    #: Replaces the job's batch key, if its next batch must have another size.
    batch_key: str | None = None
    #: Replaces the record of the job's items. A success clears that record.
    item_record: ItemRecord | None = None

    def __repr__(self) -> str:
        return (
            f"{type(self).__name__}(lease_id={self.lease_id!s}, job_id={self.job_id!s}, "
            f"kind={self.kind.value!r}, state={self.state.value!r})"
        )

    @property
    def uses_attempt(self) -> bool:
        """Whether this end uses up an attempt."""
        return self.kind in ATTEMPT_USING_KINDS


def apply_cancel_request(
    state: JobState, cause: Cause | None, *, cancel_requested: bool
) -> tuple[JobState, Cause | None]:
    """Return a job's final state and cause.

    A requested cancellation overrides every outcome except a success.
    """
    if cancel_requested and state is not JobState.SUCCEEDED:
        return JobState.CANCELLED, Cause.OPERATOR
    return state, cause


def unroutable_since(
    kind: OutcomeKind, previous: datetime | None, *, now: datetime
) -> datetime | None:
    """Return since when no pump could run a job, after an outcome of ``kind``, or ``None``.

    ``previous`` is the earlier value. The first ``unroutable`` outcome sets the time, and it is
    cleared once the job function has run.
    """
    if kind is OutcomeKind.UNROUTABLE:
        return previous or now
    return previous if kind in NOT_STARTED_KINDS else None


def should_quarantine(
    reason: UnroutableReason, *, since: datetime, grace: timedelta, is_known: bool, now: datetime
) -> bool:
    """Return whether to quarantine a job that no pump has been able to run ``since`` then.

    The grace period must be over. Then a job whose arguments do not fit is always quarantined. Any
    other job is quarantined unless a running pump of its queue knows its type (``is_known``).
    """
    return now - since >= grace and (reason is UnroutableReason.ARGUMENTS or not is_known)


class ReportStatus(StrEnum):
    """What the store did with a reported outcome.

    It recorded the outcome, refused it because its lease is gone, or found its row locked.
    """

    APPLIED = "applied"
    STALE = "stale"
    BUSY = "busy"


class ReportedOutcome(Struct, frozen=True):
    """The store's result for one outcome.

    ``state`` is the job's new state, if the outcome was recorded.
    """

    lease_id: UUID
    verdict: ReportStatus
    state: JobState | None = None


def strip_failure_details(outcomes: Sequence[Outcome], *, history: str) -> Sequence[Outcome]:
    """Return the outcomes without the failure details that ``HISTORY`` excludes.

    ``"detail"`` keeps everything. Other values remove tracebacks and logs, and ``"off"`` also
    removes error messages.
    """
    if history == "detail":
        return outcomes
    return [_strip_details(outcome, keeps_messages=history != "off") for outcome in outcomes]


def _strip_details(outcome: Outcome, *, keeps_messages: bool) -> Outcome:
    failure, record = outcome.failure, outcome.item_record
    if failure is not None:
        failure = failure._replace(traceback="", message=failure.message if keeps_messages else "")
    if record is not None and not keeps_messages:
        record = record.without_messages()
    return outcome._replace(failure=failure, item_record=record, log=None)
