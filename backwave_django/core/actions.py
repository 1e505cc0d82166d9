"""The actor of an operator action, and the store's answers to actions."""

from __future__ import annotations

from dataclasses import dataclass
from enum import StrEnum
from uuid import UUID

from msgspec import Struct

from backwave_django.core.lifecycle.states import JobState


@dataclass(frozen=True, slots=True, kw_only=True)
class Actor:
    """The person or program that requested an operator action, and its source.

    ``source`` is ``admin``, ``command``, ``api``, ``code`` or ``trial``; ``user_id`` is the key of
    a user as text, when there is one. ``part_of`` is the entry of the operator log that sums up
    an action on many jobs.
    """

    name: str
    source: str = "code"
    user_id: str | None = None
    reason: str = ""
    part_of: int | None = None


class ActionResult(StrEnum):
    """The result of an operator action on one job."""

    DONE = "done"
    #: The job is running. Its function was asked to stop, and decides when it does.
    REQUESTED = "requested"
    #: The job is in a state that the action does not apply to.
    REFUSED = "refused"
    #: An unfinished job holds the same unique key.
    CONFLICT = "conflict"
    #: The job is not in the database.
    GONE = "gone"

    @property
    def changed(self) -> bool:
        """Whether the action changed anything."""
        return self in {ActionResult.DONE, ActionResult.REQUESTED}


@dataclass(frozen=True, slots=True, kw_only=True)
class ActionAnswer:
    """The result for one job, with its current state and a sentence for the operator.

    ``dependents`` has the results for the jobs that a requeue requeued together with this one.
    """

    job_id: UUID
    result: ActionResult
    state: JobState | None
    detail: str = ""
    dependents: tuple[ActionAnswer, ...] = ()


class ScheduleAnswer(Struct, frozen=True, kw_only=True):
    """The result of an operator action on one schedule, with a sentence for the operator."""

    name: str
    result: ActionResult
    detail: str = ""
    job_id: UUID | None = None


@dataclass(frozen=True, slots=True, kw_only=True)
class WorkflowAnswer:
    """The result of an operator action on one workflow, with a sentence for the operator.

    ``jobs`` are those that it moved; ``restarted_as`` is the workflow that a restart made.
    """

    workflow_id: UUID
    result: ActionResult
    detail: str = ""
    jobs: tuple[UUID, ...] = ()
    restarted_as: UUID | None = None
