"""The snapshots of jobs, workflows and alerts that users read."""

from collections.abc import Mapping
from contextlib import suppress
from dataclasses import astuple, dataclass, field
from datetime import datetime
from typing import Any, Literal, NamedTuple, TypedDict
from uuid import UUID

from msgspec import Struct

from backwave_django.core.errors import BackwaveError, UndecodablePayload
from backwave_django.core.lifecycle.job import OBJECT_TAG, to_job_type_version
from backwave_django.core.lifecycle.outcomes import Failure, OutcomeKind
from backwave_django.core.lifecycle.states import Cause, JobState
from backwave_django.core.lifecycle.workflows import WorkflowStatus, workflow_status_from_counts
from backwave_django.jobs.payload.codec import (
    OBJECT_DECODER,
    UNNAMED_ARGS_KEY,
    decode_call_with_positional_count,
)
from backwave_django.jobs.payload.extended_types import SECRET_TAG, job_functions
from backwave_django.jobs.payload.values import decode_value, restore_objects


class _ProgressTuple(NamedTuple):
    done: int
    total: int | None
    message: str


class JobProgress(_ProgressTuple):
    """The progress that a job reported. ``total`` is ``None`` if it is unknown.

    It unpacks as ``(done, total, message)``. Two reports are equal only if their ``data`` is too.

    >>> @backwave.job("write")
    ... def write(ctx=backwave.context()):
    ...     ctx.progress(1, 3, data={"draft": "Dear"})
    >>> progress = write.enqueue().wait(5).progress
    >>> progress and (progress.done, progress.data)
    (1, {'draft': 'Dear'})
    """

    _stored_data: str | None = None
    _wire_name: str | None = None

    def __eq__(self, other: object) -> bool:
        if isinstance(other, JobProgress) and self._stored_data != other._stored_data:
            return False
        return super().__eq__(other)

    def __ne__(self, other: object) -> bool:
        return not self == other

    def __hash__(self) -> int:
        return super().__hash__()

    @property
    def data(self) -> Any:
        """The last ``data`` that the job passed to ``ctx.progress``, or ``None``."""
        if self._stored_data is None:
            return None
        return decode_value(self._stored_data, wire_name=self._wire_name, where="data")


def build_progress(
    done: int, total: int | None, message: str, data: str | None = None, *, wire_name: str
) -> JobProgress:
    """Return a job's progress. The encoded ``data`` is only decoded when it is read."""
    progress = JobProgress(done, total, message)
    progress._stored_data = data  # noqa: SLF001 - not for users
    progress._wire_name = wire_name  # noqa: SLF001 - not for users
    return progress


def get_stored_data(progress: JobProgress | None) -> str | None:
    """Return the ``data`` of a job's progress as it is stored."""
    return None if progress is None else progress._stored_data  # noqa: SLF001 - not for users


class ProgressSummary(TypedDict):
    """The result of ``progress_of``.

    - ``state`` is ``waiting``, and then ``running`` until every job has finished. It ends as
      ``succeeded``, ``failed`` or ``cancelled``, and is ``gone`` if there is no such job.
    - ``finished`` says whether polling can stop.
    - ``percent`` is ``None`` if nothing is known, and 100 only after a success.
    - ``message`` is the progress message of the only job, a failed one, or else a running one.

    >>> backwave.progress_of([])["state"]
    'gone'
    """

    state: Literal["waiting", "running", "succeeded", "failed", "cancelled", "gone"]
    finished: bool
    percent: int | None
    message: str


@dataclass(frozen=True, slots=True, kw_only=True)
class JobRecord:
    """A job as it was last read, without its arguments, which may be sensitive.

    >>> record = add.enqueue(1, 2).record
    >>> record.wire_name, record.queue
    ('add', 'default')
    """

    id: UUID
    wire_name: str
    queue: str
    state: JobState
    cause: Cause | None
    priority: int
    run: int
    spent: int
    due_at: datetime
    deadline: datetime | None
    created_at: datetime
    terminal_at: datetime | None
    tags: dict[str, object] = field(default_factory=dict)
    output: str | None = field(default=None, repr=False)
    progress: JobProgress | None = None
    waiting_for: tuple[str, ...] = ()

    @property
    def type(self) -> str:
        """The job's name, as ``find_jobs(type=...)`` takes it."""
        return self.wire_name


class Reason(NamedTuple):
    """One reason from ``JobHandle.explain``: a stable ``code``, and a human-readable ``text``.

    ``blocks`` is true if this reason keeps the job from running.

    >>> add.options(delay=60).enqueue(1, 2).explain()[0].code
    'not_due'
    """

    code: str
    text: str
    blocks: bool = True


class Alert(NamedTuple):
    """A problem and its remedy. ``severe`` is true if work is not being done.

    ``about`` names the subject as a kind and a key, such as ``("queue", "mail")``. The kind is
    ``queue``, ``pump``, ``group``, ``schedule``, ``job_type``, ``limit`` or ``jobs``. For ``jobs``,
    the key is a query string that selects them.

    >>> def notify(alerts):  # BACKWAVE["ALERTS"] names this function.
    ...     return [alert.text for alert in alerts if alert.severe]
    >>> notify([backwave.Alert("gone", "No pump is running.", "Start a pump.")])
    ['No pump is running.']
    """

    code: str
    text: str
    remedy: str
    severe: bool = True
    about: tuple[str, str] | None = None


@dataclass(frozen=True, slots=True, kw_only=True, eq=False)
class OwnerStatus:
    """Whether an owner is open, closed, being erased or erased. It compares equal to its ``state``.

    An owner is ``"erasing"`` from the call of ``erase_owner``, also before ``erase_at``.
    ``obstacle`` is a sentence that says what holds up an erasure, or else empty.

    >>> status = backwave.operations.owner_status("acme")
    >>> status == "open", status.obstacle
    (True, '')
    """

    owner: str
    state: Literal["open", "closed", "erasing", "erased"]
    closed_at: datetime | None = None
    erase_at: datetime | None = None
    erased_at: datetime | None = None
    obstacle: str = ""

    def __str__(self) -> str:
        return self.state

    def __eq__(self, other: object) -> bool:
        if isinstance(other, OwnerStatus):
            return astuple(self) == astuple(other)
        return self.state == other

    def __hash__(self) -> int:
        return hash(self.state)


class PastAttempt(NamedTuple):
    """How one attempt ended. ``failure`` is the exception, if there was one.

    >>> failure = divide.enqueue(1, 0).wait(5).history().attempts[0].failure
    >>> failure and failure.message
    'division by zero'
    """

    kind: OutcomeKind
    pump_id: UUID | None
    started_at: datetime
    finished_at: datetime
    failure: Failure | None


@dataclass(frozen=True, slots=True, kw_only=True)
class JobHistory:
    """A job with its arguments and its attempts. The oldest attempt comes first.

    ``pump_id`` and ``leased_at`` describe the running attempt, and are otherwise ``None``.
    If the job's cause is ``interrupted``, ``is_interrupted_too_often`` says whether it reached the
    limit on interruptions. Otherwise it ended because it must not start twice.

    >>> add.enqueue(1, y=2).history().arguments
    {'x': 1, 'y': 2}
    """

    record: JobRecord
    payload: str = field(repr=False)
    attempts: tuple[PastAttempt, ...]
    pump_id: UUID | None = None
    leased_at: datetime | None = None
    is_interrupted_too_often: bool = False
    _payload_version: int | None = field(default=None, init=False, repr=False, compare=False)

    @property
    def type(self) -> str:
        """The job's name, as ``find_jobs(type=...)`` takes it."""
        return self.record.wire_name

    @property
    def arguments(self) -> dict[str, object] | None:
        """The arguments by name. Any that have no name are in a list under ``"*"``.

        Upcasts apply as they do for the function, so you can enqueue these arguments again.
        This is ``None`` if they cannot be decoded. ``payload`` has the stored text.
        """
        payload = self._upcast_payload()
        try:
            args, kwargs, _count = decode_call_with_positional_count(
                payload, tagged_decoder=OBJECT_DECODER
            )
            if OBJECT_TAG in payload:
                args, kwargs = restore_objects(
                    (args, kwargs), wire_name=self.record.wire_name, where="arguments"
                )
        except UndecodablePayload:
            return None
        return {UNNAMED_ARGS_KEY: list(args), **kwargs} if args else kwargs

    def _upcast_payload(self) -> str:
        """Return the payload in the current version of its job type, or else as it is stored."""
        job_type: Any = job_functions.find(self.record.wire_name)
        version = self._payload_version
        if job_type and version and to_job_type_version(version) < job_type.version:
            with suppress(BackwaveError):
                upcast: str = job_type.encode(*job_type.decode(self.payload, version))
                # An argument that was encrypted stays hidden, even if it is no longer a secret.
                if upcast.count(SECRET_TAG) >= self.payload.count(SECRET_TAG):
                    return upcast
        return self.payload


def build_history(*, payload_version: int, **fields: Any) -> JobHistory:
    """Return a job's history, with the version that its upcasts start from."""
    history = JobHistory(**fields)
    object.__setattr__(history, "_payload_version", payload_version)
    return history


class WorkflowRecord(Struct, frozen=True, kw_only=True):
    """A snapshot of a workflow.

    It has the number of jobs in each state, and the named steps. ``cancelled_at`` is set from a
    cancellation until a retry. ``restarted_as`` and ``restart_of`` link a restarted
    workflow and its copy. ``deleted_state`` is the worst state among its deleted jobs, unless all
    of those succeeded.
    """

    id: UUID
    name: str
    created_at: datetime
    counts: Mapping[JobState, int]
    steps: Mapping[str, UUID]
    cancelled_at: datetime | None = None
    deleted_state: JobState | None = None
    restarted_as: UUID | None = None
    restart_of: UUID | None = None

    @property
    def status(self) -> WorkflowStatus | None:
        """The state of the whole workflow, or ``None`` if it has no jobs."""
        return workflow_status_from_counts(self.counts, deleted_state=self.deleted_state)
