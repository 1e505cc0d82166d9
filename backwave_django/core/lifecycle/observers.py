"""Observers: the event that they receive, and how a store finds the observers of an outcome.

An observer is a job that the store inserts in the transaction that records the outcome. So it can
never change the outcome, and it exists if and only if the outcome was committed.
"""

from collections.abc import Mapping
from dataclasses import dataclass, field
from datetime import datetime
from typing import Protocol
from uuid import UUID

from msgspec import Struct

from backwave_django.core.lifecycle.job import NewJob
from backwave_django.core.lifecycle.outcomes import Outcome, UnroutableReason
from backwave_django.core.lifecycle.states import TERMINAL_JOB_STATES, Cause, JobState


@dataclass(frozen=True, slots=True, kw_only=True)
class OutcomeEvent:
    """How a job finished. Functions decorated with ``@on_outcome`` receive this.

    ``attempt`` is the number of the attempt that ended the job. If the job ended while it was
    waiting, for example because it was cancelled, ``run`` is ``None``, and ``attempt`` is the
    number that its next attempt would have had. That is 1 for a job that never ran.

    ``error_class`` and ``message`` are set if the job function failed. Long messages are truncated.

    >>> @backwave.on_outcome("succeeded", jobs=add)
    ... @backwave.job("note")
    ... def note(event):
    ...     print(event.wire_name, event.state, event.attempt)
    >>> handle = add.enqueue(1, 2).wait(5)
    add succeeded 1
    """

    job_id: UUID
    wire_name: str
    queue: str
    state: JobState
    cause: Cause
    attempt: int
    run: int | None
    finished_at: datetime
    error_class: str | None = None
    message: str | None = None
    tags: Mapping[str, object] = field(default_factory=dict)


class EndedJob(Struct, frozen=True):
    """The facts about an ended job from which its observers' jobs are built.

    ``tags`` is a JSON string. ``is_marked`` means that the job has ``even_if_closed=True``.
    """

    job_id: UUID
    wire_name: str
    queue: str
    state: JobState
    cause: Cause
    attempt: int
    run: int | None
    finished_at: datetime
    error_class: str | None = None
    message: str | None = None
    tags: str = "{}"
    about: str | None = None
    trace: str | None = None
    schedule: str | None = None
    scheduled_for: datetime | None = None
    is_interrupted_too_often: bool = False
    owner: str | None = None
    is_owner_closed: bool = False
    is_marked: bool = False


class Observers(Protocol):
    """The job types that run when other jobs end. A store asks for them at every end."""

    @property
    def states(self) -> frozenset[JobState]:
        """The final job states for which at least one observer is declared."""

    def jobs(self, ended: EndedJob) -> tuple[NewJob, ...]:
        """Return a new job, without unique key or parents, for each observer of ``ended``.

        If ``ended`` is itself an observer's job, the result is empty.
        """


class NoObservers:
    """The default ``Observers``, which observe nothing."""

    states: frozenset[JobState] = frozenset()

    def jobs(self, ended: EndedJob) -> tuple[NewJob, ...]:
        """Return no observer jobs for the ``ended`` job."""
        assert ended.state in TERMINAL_JOB_STATES, f"{ended.state} is no end"
        return ()


NO_OBSERVERS = NoObservers()


def may_end_in_states(outcome: Outcome, states: frozenset[JobState]) -> bool:
    """Return whether the job may end in one of ``states`` when the store applies ``outcome``.

    The store may choose another state than the outcome's: see ``Store.report``.
    """
    if outcome.state in states:
        return True
    if outcome.state is JobState.SUCCEEDED:
        # If the database refuses the output, the store builds a new outcome and asks again.
        return False
    # If an operator has asked to cancel the job, any outcome but a success cancels it.
    if JobState.CANCELLED in states:
        return True
    is_unroutable = isinstance(outcome.unroutable, UnroutableReason)
    return is_unroutable and JobState.QUARANTINED in states
