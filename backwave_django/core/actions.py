"""The actor of an operator action, and the store's results for actions."""

import re
from collections import Counter
from collections.abc import Iterable
from dataclasses import dataclass, field, fields
from enum import StrEnum
from uuid import UUID

from msgspec import Struct

from backwave_django.core.lifecycle.states import JobState
from backwave_django.core.lifecycle.workflow_seals import WORKFLOW_CANCELLED, WORKFLOW_RESTARTED

#: The ``detail`` of a requeue that repeats finished work, or leaves a job out for that reason.
KEY_SUCCEEDED = "another job with its unique key has succeeded since"
#: The ``detail`` of a requeue that runs outdated arguments, or leaves a job out for that reason.
OUTDATED = "another failed job with its unique key has newer arguments"
#: The ``detail`` of a requeue after which a schedule with ``no_overlap`` has several jobs.
OVERLAPS = "it may run at the same time as another job of its schedule, which has no_overlap"
#: The ``detail`` of a requeue that repeats a gather whose jobs have not all ended.
OLD_PARTS = "it gathers new parts, while its earlier parts are unfinished"
#: The ``detail`` of a requeue that starts an ``at_most_once`` job a second time.
MAY_BE_DONE = "it has at_most_once, and its work may already be done"
#: The ``detail`` of an action that leaves out a job, because a pump would only cancel it.
OWNER_CLOSED = "its owner is closed, and must be reopened first"
#: The ``detail`` of a requeue that leaves out a dismissed job.
DISMISSED = "it was dismissed"
#: The ``detail`` of a deletion that leaves an ended job alone.
STILL_NEEDED = "unfinished jobs depend on it, or belong to its workflow"
#: The details of a requeue that the operator must hear of, even if it was done.
REQUEUE_WARNINGS = (
    KEY_SUCCEEDED,
    OUTDATED,
    OVERLAPS,
    OLD_PARTS,
    MAY_BE_DONE,
    DISMISSED,
    OWNER_CLOSED,
    WORKFLOW_CANCELLED,
    WORKFLOW_RESTARTED,
)
_IDS = r"[0-9a-f-]{36}(?:, [0-9a-f-]{36})*"


def join_details(*details: str) -> str:
    """Return one ``detail`` that has all of these, so that no warning hides another."""
    return "; ".join(filter(None, details))


def list_warnings(detail: str) -> list[str]:
    """Return the ``REQUEUE_WARNINGS`` that a ``detail`` has."""
    return [warning for warning in REQUEUE_WARNINGS if warning in detail]


def count_reasons(details: Iterable[str]) -> dict[str, int]:
    """Count the ``detail`` texts of results, the commonest first.

    Texts that differ only in their IDs count as one, which has an ellipsis in place of the IDs.
    """
    texts_by_pattern: dict[str, Counter[str]] = {}
    for detail in details:
        texts_by_pattern.setdefault(re.sub(_IDS, "…", detail), Counter())[detail] += 1
    counts = Counter[str]()
    for pattern, texts in texts_by_pattern.items():
        reason = pattern if len(texts) > 1 else next(iter(texts))
        counts[reason] = texts.total()
    return dict(counts.most_common())


@dataclass(frozen=True, slots=True, kw_only=True)
class Actor:
    """The person or program that requested an operator action, and where the request came from.

    ``source`` is ``admin``, ``command``, ``api``, ``code`` or ``trial``; ``user_id`` is the key of
    a user as a string, when there is one. ``part_of`` is the audit log entry that summarizes an
    action on many jobs.

    >>> from backwave_django import operations
    >>> actor = backwave.Actor(name="billing", reason="the provider is down")
    >>> operations.pause("default", actor=actor)
    """

    name: str
    source: str = "code"
    user_id: str | None = None
    reason: str = ""
    part_of: int | None = None


class ActionResult(StrEnum):
    """The result of an operator action on one job.

    >>> add.enqueue(1, 2).wait(5).cancel(actor="maria").result
    <ActionResult.REFUSED: 'refused'>
    """

    DONE = "done"
    #: The job is running. Its function was asked to stop, and decides when it does.
    REQUESTED = "requested"
    #: The job is in a state that the action does not apply to.
    REFUSED = "refused"
    #: An unfinished job holds the same unique key, or that key has succeeded since.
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

    After a requeue, ``dependents`` has the results for the jobs that were requeued with this one.
    After a cancellation or a deletion, it has the jobs that were waiting for this one's success,
    and are cancelled too.
    ``kept_events`` names the events that the job has already received for waits that lie ahead.
    After a rerun, ``rerun_as`` is the ID of the new job. After a correction, ``corrected_as`` is.

    After ``JobHandle.send``, ``accepted`` says whether the job has this event with an equal value,
    and got it in time, now or earlier. It is false for other actions, and ``==`` ignores it.
    It needs READ COMMITTED. At a stricter level, a transaction can't see an event that was sent
    after it began, so ``accepted`` may be false for the second of two simultaneous clicks.

    With ``with_parts``, ``parts`` has the results for the jobs of its ``ctx.gather`` calls.
    Otherwise, ``parts_left`` has the IDs of those that the action would have included.

    After the requeue of a part, ``gatherers_left`` has the IDs of the jobs that died of it, and
    stay dead-lettered. With ``with_gatherers``, ``gatherers`` has the results of their requeue.

    >>> answer = add.enqueue(1, 2).cancel(actor="maria")
    >>> answer.result, answer.state
    (<ActionResult.DONE: 'done'>, <JobState.CANCELLED: 'cancelled'>)
    """

    job_id: UUID
    result: ActionResult
    state: JobState | None
    detail: str = ""
    dependents: tuple[ActionAnswer, ...] = ()
    parts: tuple[ActionAnswer, ...] = ()
    parts_left: tuple[UUID, ...] = ()
    kept_events: tuple[str, ...] = ()
    rerun_as: UUID | None = None
    # These must stay behind the older fields. A pickle lists the values in this order, and earlier
    # releases ignore the ones that they have no field for.
    accepted: bool = field(default=False, compare=False, repr=False)
    gatherers: tuple[ActionAnswer, ...] = ()
    gatherers_left: tuple[UUID, ...] = ()
    corrected_as: UUID | None = None

    def __setstate__(self, values: list[object]) -> None:
        """Fill an unpickled answer. The fields that an earlier release lacked get defaults."""
        for position, each in enumerate(fields(self)):
            value = values[position] if position < len(values) else each.default
            object.__setattr__(self, each.name, value)


class ScheduleActionResult(Struct, frozen=True, kw_only=True):
    """The result of an operator action on one schedule, with a sentence for the operator."""

    name: str
    result: ActionResult
    detail: str = ""
    job_id: UUID | None = None


@dataclass(frozen=True, slots=True, kw_only=True)
class WorkflowAnswer:
    """The result of an operator action on one workflow, with a sentence for the operator.

    ``jobs`` are the jobs that the action changed or created. After a restart, ``restarted_as`` is
    the ID of the new workflow. ``parts``, ``parts_left`` and ``kept_events`` are as in
    ``ActionAnswer``.

    >>> flow = backwave.chain(add.s(1, 2), add.s(3, 4)).enqueue()
    >>> len(flow.cancel(actor="maria").jobs)
    2
    """

    workflow_id: UUID
    result: ActionResult
    detail: str = ""
    jobs: tuple[UUID, ...] = ()
    restarted_as: UUID | None = None
    parts: tuple[ActionAnswer, ...] = ()
    parts_left: tuple[UUID, ...] = ()
    kept_events: tuple[str, ...] = ()
