"""The interfaces that ``jobs`` needs from higher layers. Django's startup supplies them.

These *ports* lead to the store, the monitor and the operations. ``wiring`` installs them, and
callers reach them with ``get_ports()``. So declaring and enqueueing jobs imports neither the models
nor the store.
"""

from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from datetime import datetime, timedelta
from typing import Any, Final, NamedTuple, Protocol, Unpack
from uuid import UUID

from django.core.exceptions import AppRegistryNotReady
from msgspec import Struct

from backwave_django.core.actions import ActionAnswer, Actor, ScheduleActionResult, WorkflowAnswer
from backwave_django.core.lifecycle.job import EnqueueResult, NewJob
from backwave_django.core.lifecycle.states import JobState
from backwave_django.core.lifecycle.workflows import NewWorkflow
from backwave_django.core.limits.keys import LimitChange
from backwave_django.core.schedules.schedule import ScheduleSpec
from backwave_django.jobs.records import (
    JobHistory,
    JobRecord,
    ProgressSummary,
    Reason,
    WorkflowRecord,
)


class EnqueueStore(Protocol):
    """The part of the store that inserts jobs and schedules.

    It also reads the database's clock.
    """

    def clock(self) -> datetime:
        """Return the database's current time.

        While a test ``Harness`` is open, this is its virtual time.
        """

    def clock_for_enqueue(self) -> datetime:
        """Return ``clock()``, but raise ``StoreError`` as the rest of an enqueue would."""

    def enqueue(self, jobs: Sequence[NewJob]) -> tuple[EnqueueResult, ...]:
        """Insert ``jobs``, in the caller's transaction on the jobs' database."""

    def start_workflow(
        self, workflow: NewWorkflow, jobs: Sequence[NewJob]
    ) -> tuple[EnqueueResult, ...]:
        """Insert a workflow with its jobs, in the caller's transaction."""

    def save_runtime_schedule(
        self, spec: ScheduleSpec, *, owner: str, is_job_owner_inherited: bool = False, now: datetime
    ) -> ScheduleActionResult:
        """Create or change a schedule, in the caller's transaction."""

    def delete_runtime_schedule(self, name: str, *, owner: str) -> ScheduleActionResult:
        """Delete a schedule, in the caller's transaction."""


class AncestorLookup(Protocol):
    """Looks up the ancestors of a running job."""

    def parents(self, job_id: UUID) -> tuple[JobRecord, ...]:
        """Return the jobs that ``job_id`` waited for, in the order of its ``after=``."""

    def records(self, job_ids: Sequence[UUID]) -> tuple[JobRecord, ...]:
        """Return the jobs with these IDs, in the same order.

        Deleted jobs are omitted.
        """

    def ancestor(self, job_id: UUID, wanted: UUID) -> JobRecord | None:
        """Return the job ``wanted`` if it is an ancestor of ``job_id``, or ``None``.

        An ancestor is a job that ``job_id`` waited for, directly or indirectly.
        """

    def find_ancestors_by_type(
        self, job_id: UUID, wire_names: Sequence[str]
    ) -> tuple[JobRecord, ...]:
        """Return up to two ancestors that have one of these job names.

        Two are enough to tell whether the name is ambiguous.
        """

    def find_step_job_id(self, workflow_id: UUID, name: str) -> UUID | None:
        """Return the job ID of the workflow step called ``name``, or ``None``."""


class PageRequest(NamedTuple):
    """The arguments with which ``find_jobs`` pages."""

    limit: int | None
    newest_first: bool
    after: UUID | None


class _MonitorPort(Protocol):
    """The functions of the ``monitor`` package that handles call.

    They are documented in that package.
    """

    @property
    def DatabaseAncestors(self) -> Callable[[], AncestorLookup]: ...  # noqa: N802 - a class
    def read_record(self, job_id: UUID) -> JobRecord | None: ...
    def read_history(self, job_id: UUID, *, masked: bool = False) -> JobHistory | None: ...
    def read_workflow(self, workflow_id: UUID) -> WorkflowRecord | None: ...
    def explain(self, job_id: UUID, *, clock: datetime) -> tuple[Reason, ...]: ...
    def describe_unfinished_job(self, job_id: UUID, *, clock: datetime) -> str: ...
    def describe_unfinished_workflow(self, workflow_id: UUID, *, clock: datetime) -> str: ...
    def find_jobs(
        self, conditions: Mapping[str, str], *, now: datetime, page: PageRequest | None = None
    ) -> list[UUID]: ...
    def read_histories(self, job_ids: Sequence[UUID]) -> list[JobHistory]: ...
    def count_parts(self, job_id: UUID) -> Mapping[JobState, int]: ...
    def summarize_jobs(self, job_ids: Sequence[UUID]) -> ProgressSummary: ...
    def summarize_workflow(self, workflow_id: UUID) -> ProgressSummary: ...
    def queue_names(self) -> set[str]: ...
    def status(self, *, clock: datetime) -> dict[str, Any]: ...


class _OperationsPort(Protocol):
    """The functions of the ``operations`` module that handles call.

    They are documented in that module.
    """

    def on_jobs(
        self, action: str, job_ids: Iterable[UUID], *, actor: Actor, now: datetime, **options: Any
    ) -> Iterator[ActionAnswer]: ...
    def correct(self, job: UUID, *args: Any, **kwargs: Any) -> ActionAnswer: ...
    def end_wait(
        self, job_id: UUID, name: str | None, *, actor: Actor, now: datetime
    ) -> ActionAnswer: ...
    def send_event(
        self, job_id: UUID, name: str, value: object, *, actor: Actor | None, now: datetime
    ) -> ActionAnswer: ...
    def pause(self, queue: str, *, until: datetime | None, actor: Actor, now: datetime) -> None: ...
    def resume(self, queue: str, *, actor: Actor, now: datetime) -> None: ...
    def set_limit(
        self, key: str, *, actor: Actor, now: datetime, **change: Unpack[LimitChange]
    ) -> bool: ...
    def run_walk(self, name: str, ctx: Any, *, row: str | None, run: str | None) -> object: ...
    def cancel_workflow(
        self, workflow_id: UUID, *, with_parts: bool, actor: Actor, now: datetime
    ) -> WorkflowAnswer: ...
    def retry_workflow(self, workflow_id: UUID, *args: Any, **kwargs: Any) -> WorkflowAnswer: ...
    def restart_workflow(self, workflow_id: UUID, *args: Any, **kwargs: Any) -> WorkflowAnswer: ...


class Ports(Struct, frozen=True, kw_only=True):
    """The store, operations and monitor, through which the ``jobs`` package reaches the database.

    Only a test ``Harness`` sets ``advance``. That function runs jobs over virtual time, until a
    condition is true.
    """

    store: Callable[[], EnqueueStore]
    operations: _OperationsPort
    monitor: _MonitorPort
    advance: Callable[[timedelta, Callable[[], bool]], object] | None = None

    @property
    def enqueue_store(self) -> EnqueueStore:
        """The store that inserts jobs, using the calling thread's Django connection."""
        return self.store()

    @property
    def ancestors(self) -> AncestorLookup:
        """An object that looks up the ancestors of running jobs."""
        return self.monitor.DatabaseAncestors()

    def now(self) -> datetime:
        """Return the store's current time.

        ``delay``, ``deadline`` and all actions are relative to this time.
        """
        return self.store().clock()


class _PortsCell:
    ports: Ports | None = None


_ports_cell: Final = _PortsCell()


def swap_ports(ports: Ports | None) -> Ports | None:
    """Install ``ports``, and return the previous ones.

    The caller can use the result to restore them.
    """
    previous, _ports_cell.ports = _ports_cell.ports, ports
    return previous


def get_ports() -> Ports:
    """Return the installed ``Ports``.

    Raises ``AppRegistryNotReady`` while Django is starting.
    """
    ports = _ports_cell.ports
    if ports is None:
        raise AppRegistryNotReady(
            "jobs can only be enqueued once django.setup() has run with 'backwave_django' in "
            "INSTALLED_APPS; at import time, you can only declare them"
        )
    return ports
