"""Extends an action on jobs to their parts, or reports the parts that it leaves behind.

Parts can have parts of their own: the ``gatherer`` of a part is the job directly above it, and its
``root`` is the selected job at the top.
"""

from collections import Counter
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from dataclasses import replace
from typing import Any, Final, NamedTuple, override
from uuid import UUID

from django.db import transaction
from msgspec import Struct, field

from backwave_django import monitor
from backwave_django.conf import get_config
from backwave_django.core.actions import (
    OLD_PARTS,
    ActionAnswer,
    ActionResult,
    WorkflowAnswer,
    join_details,
)
from backwave_django.core.lifecycle.states import TERMINAL_JOB_STATES, Cause, JobState
from backwave_django.models import Dependency, Job
from backwave_django.operations.arguments import (
    STATES,
    create_audit_log_entry,
    filter_current_tenant_jobs,
    iter_slices,
    run_in_write_transaction,
)
from backwave_django.operations.slices import SliceAction
from backwave_django.store import default_store
lazy from backwave_django.store.parts import Part

_PARTS_REMAIN: Final = "some of its parts are still running, or unfinished jobs depend on them"
_SUPERSEDED: Final = "it is a part of a superseded job"


class _PartFilter(NamedTuple):
    """The parts that an action applies to: those in ``states``, and perhaps only current ones."""

    states: frozenset[JobState]
    is_current_only: bool = False


_PART_FILTERS: Final = {action: _PartFilter(states) for action, states in STATES.items()} | {
    "requeue": _PartFilter(STATES["requeue"], is_current_only=True),
    "delete": _PartFilter(frozenset(JobState)),  # A deletion cancels unfinished parts first.
}


def find_parts_by_root(action: str, job_ids: Iterable[UUID]) -> dict[UUID, list[Part]]:
    """Return the parts that ``action`` applies to, at any depth, for each job that has any."""
    part_filter = _PART_FILTERS[action]
    by_root: dict[UUID, list[Part]] = {}
    for id_slice in iter_slices(job_ids):
        parts = default_store().find_parts(filter_current_tenant_jobs(id_slice))
        if part_filter.is_current_only:
            parts = _select_current_parts(parts)
        for part in parts:
            if part.state in part_filter.states:
                by_root.setdefault(part.root, []).append(part)
    return by_root


def find_current_parts(job_ids: Sequence[UUID]) -> list[Part]:
    """Return the parts, at any depth, whose success these jobs would still wait for."""
    return _select_current_parts(default_store().find_parts(job_ids))


def _select_current_parts(parts: Sequence[Part]) -> list[Part]:
    """Leave out the parts of discarded gathers, and those of parts that have succeeded."""
    current = monitor.read_current_part_ids({part.gatherer for part in parts})
    # The jobs whose parts still matter: the roots, and each part that has been selected.
    gatherers = {part.root for part in parts}
    selected = []
    for part in parts:  # Each part comes after its gatherer.
        if (
            part.gatherer in gatherers
            and part.id.hex in current
            and part.state is not JobState.SUCCEEDED
        ):
            gatherers.add(part.id)
            selected.append(part)
    return selected


def warn_of_old_parts(answers: Sequence[ActionAnswer]) -> tuple[ActionAnswer, ...]:
    """Add a warning for each requeued job that has discarded a gather with unfinished parts."""
    parts = default_store().find_parts(
        [answer.job_id for answer in answers if answer.result.changed]
    )
    discarded = set(parts) - set(_select_current_parts(parts))
    jobs = {part.root for part in discarded if part.state not in TERMINAL_JOB_STATES}
    warned = []
    for answer in answers:
        if answer.job_id in jobs:
            warned.append(replace(answer, detail=join_details(answer.detail, OLD_PARTS)))
        else:
            warned.append(answer)
    return tuple(warned)


class ActionWithParts(Struct):
    """One action on slices of jobs, which includes their parts if ``with_parts`` is set.

    ``apply_action`` acts on a slice. ``act_on_parts`` takes the name of an action and any number
    of IDs.
    """

    action: str
    apply_action: SliceAction
    act_on_parts: Callable[[str, Sequence[UUID]], Iterable[ActionAnswer]]
    with_parts: bool
    #: The results for the jobs that were changed as parts. The operator may have selected such a
    #: job too. It then gets this result, and is not acted on a second time.
    changed: dict[UUID, ActionAnswer]

    def __call__(self, job_ids: Sequence[UUID], **options: Any) -> tuple[ActionAnswer, ...]:
        """Act on a slice, and return a result for each of its jobs."""
        pending = [job_id for job_id in job_ids if job_id not in self.changed]
        answers = {answer.job_id: answer for answer in self._act(pending, **options)}
        return tuple(answers.get(job_id) or self.changed[job_id] for job_id in job_ids)

    def _choose_roots(self, answers: Iterable[ActionAnswer]) -> list[UUID]:
        """Return the jobs whose parts are included.

        Even a job that this action has not changed is among them, so that an operator can repeat
        the action with ``with_parts``.
        """
        return [answer.job_id for answer in answers]

    def _act(self, job_ids: Sequence[UUID], **options: Any) -> list[ActionAnswer]:
        """Act on the jobs, and then on their parts, or else list those in ``parts_left``."""
        answers = self.apply_action(job_ids, **options)
        roots = self._choose_roots(answers)
        parts = _to_ids(find_parts_by_root(self.action, roots), besides=set(job_ids))
        if not self.with_parts:
            return [replace(answer, parts_left=parts.get(answer.job_id, ())) for answer in answers]
        all_ids = [part for ids in parts.values() for part in ids]
        results = {answer.job_id: answer for answer in self.act_on_parts(self.action, all_ids)}
        self.changed |= {part: answer for part, answer in results.items() if answer.result.changed}
        return [
            replace(answer, parts=tuple(results[part] for part in parts.get(answer.job_id, ())))
            for answer in answers
        ]


class _RequeueWithParts(ActionWithParts):
    """A requeue, which starts no part whose result is no longer wanted."""

    @override
    def __call__(self, job_ids: Sequence[UUID], **options: Any) -> tuple[ActionAnswer, ...]:
        refused = {}
        # In a bulk action, the actor's ``part_of`` is the ID of the summary in the audit log.
        if options["actor"].part_of:
            refused = _refuse_superseded_parts([job for job in job_ids if job not in self.changed])
        allowed = [job_id for job_id in job_ids if job_id not in refused]
        answers = dict(zip(allowed, super().__call__(allowed, **options), strict=True))
        # A refused job may since have been requeued as a part of another.
        return tuple(
            answers.get(job_id) or self.changed.get(job_id) or refused[job_id] for job_id in job_ids
        )

    @override
    def _choose_roots(self, answers: Iterable[ActionAnswer]) -> list[UUID]:
        """Leave out the jobs that stay ended."""
        return [answer.job_id for answer in answers if answer.state not in TERMINAL_JOB_STATES]


class _DeleteWithParts(ActionWithParts):
    """A deletion, which removes a job and all its parts together."""

    @override
    def _act(self, job_ids: Sequence[UUID], **options: Any) -> list[ActionAnswer]:
        """Delete the jobs with their parts, or else list those in ``parts_left``."""
        # Find the parts first, because deleting a job also deletes its links to them.
        by_root = find_parts_by_root("delete", job_ids)
        if not self.with_parts:
            answers = self.apply_action(job_ids, **options)
            deleted = {answer.job_id for answer in answers if answer.result.changed}
            left = _to_ids({job: by_root[job] for job in deleted & by_root.keys()}, besides=deleted)
            return [replace(answer, parts_left=left.get(answer.job_id, ())) for answer in answers]
        # Each ended job that has parts is deleted in a transaction of its own. For all other jobs,
        # the plain action is enough.
        ended = (
            Job.objects.using(get_config().database)
            .filter(pk__in=by_root)
            .exclude(terminal_at=None)
        )
        results = {}
        for job_id in sorted(ended.values_list("pk", flat=True)):
            if job_id not in self.changed:
                results[job_id] = self._delete_with_all_parts(job_id, **options)
        others = [
            job_id for job_id in job_ids if job_id not in results and job_id not in self.changed
        ]
        return [*results.values(), *self.apply_action(others, **options)]

    def _delete_with_all_parts(self, job_id: UUID, **options: Any) -> ActionAnswer:
        """Delete a job and its parts, or none of them, so that a later try still finds them all."""
        parts = default_store().find_parts([job_id])
        unfinished = [part.id for part in parts if part.state not in TERMINAL_JOB_STATES]
        tuple(self.act_on_parts("cancel", unfinished))  # The action runs only as it is iterated.

        def delete_all_or_none() -> ActionAnswer:
            (answer,) = self.apply_action([job_id], **options)
            if answer.result.changed:
                results = tuple(self.act_on_parts("delete", [part.id for part in parts]))
                answer = replace(answer, parts=results)
                if not _are_all_gone(results):
                    transaction.set_rollback(True, using=get_config().database)
            return answer

        answer = run_in_write_transaction(delete_all_or_none)
        if _are_all_gone(answer.parts):
            self.changed |= {result.job_id: result for result in answer.parts}
            return answer
        # The rollback has also undone the entry in the audit log, so record the refusal now.
        actor = options["actor"]
        refused = ActionResult.REFUSED
        entry = {"target": str(job_id), "result": refused.value, "part_of_id": actor.part_of}
        create_audit_log_entry("delete", "job", actor, at=options["now"], **entry)
        record = monitor.read_record(job_id)
        state = record.state if record else None
        return replace(answer, result=refused, state=state, parts=(), detail=_PARTS_REMAIN)


#: The class that extends each action to parts. A rerun has none, because it gathers its own parts.
ACTIONS_WITH_PARTS: Final[Mapping[str, type[ActionWithParts]]] = {
    "cancel": ActionWithParts,
    "run_now": ActionWithParts,
    "move": ActionWithParts,
    "requeue": _RequeueWithParts,
    "delete": _DeleteWithParts,
}


def _are_all_gone(results: Iterable[ActionAnswer]) -> bool:
    """Return whether none of the jobs exists any longer, and so none has a state."""
    return all(result.state is None for result in results)


def _refuse_superseded_parts(job_ids: Sequence[UUID]) -> dict[UUID, ActionAnswer]:
    """Return refusals for the parts of outdated jobs, which would undo the newer job's work."""
    edges = Dependency.objects.using(get_config().database).filter(
        parent_id__in=job_ids, kind="gather", parent__cause=Cause.SUPERSEDED.value
    )
    return {
        part: ActionAnswer(
            job_id=part, result=ActionResult.CONFLICT, state=JobState.CANCELLED, detail=_SUPERSEDED
        )
        for part in edges.values_list("parent_id", flat=True)
    }


def _to_ids(
    by_root: dict[UUID, list[Part]], *, besides: Collection[UUID]
) -> dict[UUID, tuple[UUID, ...]]:
    """Return the IDs of each job's parts, without those in ``besides``."""
    return {
        job_id: tuple(part.id for part in parts if part.id not in besides)
        for job_id, parts in by_root.items()
    }


class GatherersSummary(Struct):
    """What a requeue of many parts has done to the gatherers that had failed because of them."""

    requeued: set[UUID] = field(default_factory=set)
    # One result may leave a gatherer behind that another result changes. So ``left`` subtracts
    # those that were requeued, or were selected and changed themselves.
    _left: set[UUID] = field(default_factory=set)
    _selected: set[UUID] = field(default_factory=set)

    def add(self, answer: ActionAnswer) -> None:
        """Include the result for one job."""
        self.requeued.update(each.job_id for each in answer.gatherers if each.result.changed)
        self._left.update(answer.gatherers_left)
        if answer.result.changed:
            self._selected.add(answer.job_id)

    @property
    def left(self) -> set[UUID]:
        """The gatherers that stay dead-lettered."""
        return self._left - self._selected - self.requeued


class PartsSummary(Struct):
    """What an action on many jobs has done to their parts, except those that were selected too."""

    gatherers: GatherersSummary = field(default_factory=GatherersSummary)
    _results: dict[UUID, ActionResult] = field(default_factory=dict)
    _left: set[UUID] = field(default_factory=set)
    _selected: set[UUID] = field(default_factory=set)

    def add(self, answer: ActionAnswer | WorkflowAnswer) -> None:
        """Include the result for one job or workflow."""
        self._results |= {part.job_id: part.result for part in answer.parts}
        self._left.update(answer.parts_left)
        if isinstance(answer, ActionAnswer):
            self.gatherers.add(answer)
        if isinstance(answer, ActionAnswer) and answer.result.changed:
            self._selected.add(answer.job_id)

    @property
    def counts(self) -> Counter[ActionResult]:
        """The number of parts with each result."""
        return Counter(
            result for part, result in self._results.items() if part not in self._selected
        )

    @property
    def left(self) -> set[UUID]:
        """The parts that were left behind."""
        return self._left - self._selected

    def find_workflows_left(self) -> list[UUID]:
        """Return the workflows of the parts left behind, by which operators can select them."""
        jobs = Job.objects.using(get_config().database).values_list("workflow", flat=True)
        return sorted(
            {
                flow
                for id_slice in iter_slices(self.left)
                for flow in jobs.filter(pk__in=id_slice)
                if flow
            }
        )
