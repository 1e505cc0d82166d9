"""A new job for the store, and a leased job from the store.

Payloads, outputs and tags are JSON strings here: the core never looks inside them.
"""

from datetime import datetime, timedelta
from enum import StrEnum
from typing import Final, Literal, NamedTuple
from uuid import UUID

from msgspec import Struct
from msgspec.structs import force_setattr

from backwave_django.core.lifecycle.owners import Exemption
from backwave_django.core.lifecycle.states import JobState
from backwave_django.core.limits.keys import NO_LIMIT_KEY
lazy from backwave_django.core.lifecycle.checkpoints import FailureCounts

#: How the JSON of each typed value begins.
OBJECT_TAG: Final = '{"$object":{"class":'
#: A payload with typed values has this key, because encryption may hide their tags.
TYPED_PAYLOAD_KEY: Final = "$typed"
TYPED_PAYLOAD_END: Final = f',"{TYPED_PAYLOAD_KEY}":true}}'
#: This is added to the stored version of a payload or a checkpoint with typed values. A release
#: that cannot read such values then sees a version that is too new, and leaves the job to others.
_TYPED_OFFSET: Final = 1_000_000_000
#: Larger versions, such as Unix times, get no offset, and are stored and read as they are.
_MAX_TYPED_VERSION: Final = 100_000_000


class IfDuplicate(StrEnum):
    """What an enqueue does if another job, the *holder*, has the same unique key.

    If the holder has ended, the policy decides whether a new job is created. If it is unfinished,
    the enqueue returns it, with these exceptions. ``REPLACE`` cancels a holder that never started.
    ``WAIT`` creates the new job, which starts after the holder has ended. ``SUPERSEDE`` does the
    same, and cancels the holder. A running holder that was asked to stop counts as cancelled.
    """

    ALLOW_AFTER_FAILURE = "allow_after_failure"
    REJECT_AFTER_FAILURE = "reject_after_failure"
    REJECT = "reject"
    ALLOW = "allow"
    REPLACE = "replace"
    WAIT = "wait"
    SUPERSEDE = "supersede"


#: The policies under which a new job always joins the line of its key.
LINE_POLICIES: Final = frozenset({IfDuplicate.WAIT, IfDuplicate.SUPERSEDE})
#: The stored policies under which a key's newest arguments make the older ones obsolete.
NEWEST_WINS_POLICIES: Final = ("debounce", "replace", "supersede")


#: The values of ``IfDuplicate``, so that type checkers reject a misspelt one.
type IfDuplicateName = Literal[
    "allow_after_failure", "reject_after_failure", "reject", "allow", "replace", "wait", "supersede"
]


class EdgeMode(StrEnum):
    """Whether a dependent job needs its parent to succeed, or only to end."""

    ON_SUCCESS = "on_success"
    ON_ANY = "on_any"


class Debounce(Struct, frozen=True):
    """The timing of a debounced job.

    The job is due ``quiet`` after its last enqueue, but at most ``max_wait`` after its first.
    """

    quiet: timedelta
    max_wait: timedelta | None = None

    def due_at(self, *, first: datetime, last: datetime) -> datetime:
        """Return when a job is due that was enqueued at ``first``, and again at ``last``."""
        due_at = last + self.quiet
        return due_at if self.max_wait is None else min(due_at, first + self.max_wait)


class NewJob(Struct, frozen=True, kw_only=True):
    """A job to be inserted. ``repr()`` omits the payload, which may hold secrets.

    - ``due_at``: ``None`` means now, by the database's clock.
    - ``priority``: as a caller writes it, from -100 to 100, high first.
    - ``parents``: the ID and edge mode of each job that this one waits for.
    - ``own_retry`` (from ``Retry.encode``), ``own_attempts``, ``own_timeout_seconds``: unless
      ``None``, these override the values of the job's type and group.
    - ``share``: the share in which the job takes its turn, or empty.
    - ``about``: what the job is about, for people.
    - ``owner``: whose work it is. With an ``exemption``, it runs even if that owner is closed.
    - ``is_shared``: it has no owner because the caller said so. Not stored.
    - ``debounce``: needs ``IfDuplicate.WAIT``.
    - ``is_copy``: an operator repeats a stored job, and is told if its key is taken. Not stored.
    - ``is_after_commit``: the caller has committed, so an error would lose the job. Not stored.
    - ``batch_key``, ``batch_items``: which jobs it can share a batch with, and its number of items;
      see ``core.lifecycle.batches``. The store adds the wait in the key to ``due_at``.
    """

    id: UUID
    wire_name: str
    queue: str
    payload: str
    payload_version: int = 1
    priority: int = 0
    due_at: datetime | None = None
    deadline: datetime | None = None
    tags: str = "{}"
    limit_key: str | None = None
    unique_key: str | None = None
    if_duplicate: IfDuplicate = IfDuplicate.ALLOW_AFTER_FAILURE
    parents: tuple[tuple[UUID, EdgeMode], ...] = ()
    #: For a job that a workflow's restart copies: the parents that the original had only inherited.
    inherited: frozenset[UUID] = frozenset()
    workflow: UUID | None = None
    schedule: str | None = None
    scheduled_for: datetime | None = None
    trace: str | None = None
    own_retry: str | None = None
    own_attempts: int | None = None
    own_timeout_seconds: float | None = None
    share: str = ""
    about: str | None = None
    owner: str | None = None
    exemption: Exemption | None = None
    is_shared: bool = False
    debounce: Debounce | None = None
    is_copy: bool = False
    is_after_commit: bool = False
    batch_key: str | None = None
    batch_items: int | None = None

    def __post_init__(self) -> None:
        # Claims treat a job without a limit key as plain, and would ignore its share.
        if self.share and self.limit_key is None:
            force_setattr(self, "limit_key", NO_LIMIT_KEY)

    def __repr__(self) -> str:
        return f"NewJob(id={self.id!s}, wire_name={self.wire_name!r}, queue={self.queue!r})"


class EnqueueResult(NamedTuple):
    """The store's result for one new job, in the order of the request.

    If ``created`` is false, the job was a duplicate: ``id`` is the job that has its unique key, and
    ``created_at`` is ``None``. Otherwise ``created_at`` is the database's time of the insert.
    """

    id: UUID
    created: bool
    state: JobState
    created_at: datetime | None


class LeasedJob(NamedTuple):
    """One job with the lease under which this attempt runs. ``repr()`` omits the payload.

    This is a tuple in the order of the claim's columns, because a pump builds thousands a second.

    - ``run`` counts claims. ``spent`` counts the attempts used before this one.
    - ``retry`` is the policy of this attempt, from ``Retry.encode``.
    - ``own_timeout_seconds`` is the timeout that was set for this job alone.
    - ``priority`` is as stored: low first.
    - ``lost`` and ``crashed`` count process deaths in a row; see ``core.lifecycle.crashes``.
    - ``at_most_once`` means that only an operator may start the job function again.
    - ``interrupted`` counts interruptions in a row, and ``blamed`` those of them that the job may
      have caused; see ``core.lifecycle.interruptions``.
    - ``retrying_since`` begins the job's age under a ``max_age``. It is void while ``spent`` is 0.
    - ``has_progressed`` means that this attempt has saved progress, which has reset these counts.
    - ``is_exclusive`` means that the lease is also a lock; see ``core.lifecycle.exclusivity``.
    - ``progress`` is the last that an earlier attempt reported, from ``Progress.encode``.
    - ``is_owner_closed`` means that the job must not start; see ``core.lifecycle.owners``.
    - ``item_record`` is an encoded ``ItemRecord``, if earlier calls have reported on its items.
    - ``followers`` are the other jobs of its batch, which the same call of the function serves.
    """

    lease_id: UUID
    job_id: UUID
    wire_name: str
    queue: str
    run: int
    spent: int
    payload: str
    payload_version: int
    tags: str
    due_at: datetime
    deadline: datetime | None
    limit_key: str | None
    unroutable_since: datetime | None
    schedule: str | None
    scheduled_for: datetime | None
    workflow: UUID | None
    trace: str | None
    retry: str
    created_at: datetime
    own_timeout_seconds: float | None
    expires_at: datetime
    priority: int
    lost: int = 0
    crashed: int = 0
    at_most_once: bool = False
    interrupted: int = 0
    blamed: int = 0
    retrying_since: datetime | None = None
    has_progressed: bool = False
    is_exclusive: bool = False
    progress: str | None = None
    owner: str | None = None
    exemption: Exemption | None = None
    is_owner_closed: bool = False
    batch_key: str | None = None
    batch_items: int | None = None
    item_record: str | None = None
    followers: tuple[LeasedJob, ...] | None = None

    def __repr__(self) -> str:
        return (
            f"{type(self).__name__}(lease_id={self.lease_id!s}, job_id={self.job_id!s}, "
            f"wire_name={self.wire_name!r}, run={self.run}, spent={self.spent})"
        )

    @property
    def jobs(self) -> tuple[LeasedJob, ...]:
        """The jobs of its call: itself, and then its followers."""
        return (self, *(self.followers or ()))

    @property
    def attempt(self) -> int:
        """The number of this attempt, counting from 1, as users see it."""
        return self.spent + 1

    def waiting_since(self, started_at: datetime) -> datetime:
        """Return when the wait began for the attempt that started at ``started_at``.

        After an interruption or a loss, the due time may precede the previous attempt, which has
        already counted that wait. Then this attempt counts none.
        """
        return started_at if self.interrupted or self.lost else min(self.due_at, started_at)

    @property
    def failure_counts(self) -> FailureCounts:
        """The job's counts of used, lost, crashed and interrupted attempts before this one."""
        return FailureCounts(
            self.spent, self.lost, self.crashed, self.interrupted, self.blamed, self.has_progressed
        )


def to_stored_version(version: int, text: str) -> int:
    """Return the number to store with ``text``, which this ``version`` of a job type wrote."""
    is_typed = text.endswith(TYPED_PAYLOAD_END) or OBJECT_TAG in text
    return version + _TYPED_OFFSET if is_typed and version < _MAX_TYPED_VERSION else version


def to_job_type_version(stored: int) -> int:
    """Return the version of the job type in a result of ``to_stored_version``."""
    if _TYPED_OFFSET < stored < _TYPED_OFFSET + _MAX_TYPED_VERSION:
        return stored - _TYPED_OFFSET
    return stored
