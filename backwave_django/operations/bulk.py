"""Applies an operator action to any number of jobs, in slices. Start with ``on_jobs``.

The store provides the basic slice actions (see ``slices``), and ``_build_slice_action`` wraps them
in further steps.
"""

from collections import Counter
from collections.abc import Iterable, Iterator, Mapping, Sequence
from datetime import datetime
from functools import partial
from typing import Any, Final
from uuid import UUID

from backwave_django import monitor
from backwave_django.core.actions import ActionAnswer, ActionResult, Actor
from backwave_django.core.errors import InvalidOption
from backwave_django.core.lifecycle.states import JobState
from backwave_django.jobs.enqueue.options import check_priority
from backwave_django.jobs.ids import new_id
from backwave_django.logs import SafeLogger
from backwave_django.operations.arguments import (
    OTHER_TENANT_WARNING,
    STATES,
    filter_current_tenant_jobs,
    iter_slices,
    run_in_write_transaction,
    to_actor,
    to_time,
    validate_queue_name,
    warn_code_of_leftovers,
)
from backwave_django.operations.requeues import (
    repeats_steps,
    requeue_and_check_steps,
    requeue_and_warn,
    requeue_without_duplicates,
    validate_restart_point,
)
from backwave_django.store import default_store
from backwave_django.store.pooled import releases_pooled_connection
lazy from backwave_django.operations import cancellations
lazy from backwave_django.operations.closed_owners import (
    STARTING_ACTIONS,
    skip_jobs_of_closed_owners,
)
lazy from backwave_django.operations.gatherers import RequeueWithGatherers
lazy from backwave_django.operations.parts import ACTIONS_WITH_PARTS, find_parts_by_root
lazy from backwave_django.operations.reruns import plan_rerun
lazy from backwave_django.operations.slices import BulkAction, SideEffects, SliceAction

logger = SafeLogger("backwave.job")

# Values of the store's ``may_repeat``: the jobs that it requeues even if that repeats work, because
# another job with their unique key has succeeded since.
_ALL_JOBS: Final = None
_NO_JOBS: Final = ()


def target_states(action: str, asked: JobState | None) -> frozenset[JobState]:
    """Return the states of the jobs that a bulk action applies to, limited to ``asked``.

    Cancelled jobs are requeued only if ``asked`` is that state, because they were ended on purpose.
    """
    if asked is not None:
        return STATES[action] & {asked}
    return STATES[action] - ({JobState.CANCELLED} if action == "requeue" else set())


@releases_pooled_connection
def find_parts(job_ids: Iterable[UUID], *, action: str = "cancel") -> list[UUID]:
    """Find the ``ctx.gather`` jobs, at any depth, that ``with_parts`` would add to an action."""
    selected = set(job_ids)
    parts = {part.id for found in find_parts_by_root(action, selected).values() for part in found}
    return sorted(parts - selected)


def reject_other_tenant_job(job_id: UUID) -> ActionAnswer:
    """Warn that a job belongs to another tenant, and return the result ``gone`` for it."""
    logger.warning(OTHER_TENANT_WARNING, "job", job_id)
    return ActionAnswer(job_id=job_id, result=ActionResult.GONE, state=None)


def _apply_to_current_tenant_jobs(
    apply_action: SliceAction, job_ids: Sequence[UUID], **options: Any
) -> tuple[ActionAnswer, ...]:
    """Apply an action to the current tenant's jobs in a slice.

    The result for all other jobs is ``gone``.
    """
    answers = {
        answer.job_id: answer
        for answer in apply_action(filter_current_tenant_jobs(job_ids), **options)
    }
    return tuple(answers.get(job_id) or reject_other_tenant_job(job_id) for job_id in job_ids)


@releases_pooled_connection
def on_jobs(
    action: str,
    job_ids: Iterable[UUID],
    *,
    actor: Actor | str,
    reason: str = "",
    now: datetime | None = None,
    chosen: Mapping[str, str] | None = None,
    with_parts: bool = False,
    with_gatherers: bool = False,
    **options: Any,
) -> Iterator[ActionAnswer]:
    """Act on any number of jobs, and yield a result for each. Raises ``InvalidOption``.

    ``action`` is ``cancel``, ``requeue``, ``rerun``, ``dismiss``, ``run_now``, ``move`` (with a
    ``queue`` or a ``priority``, high first) or ``delete``. Up to 500 jobs are changed in one
    transaction. They are read from ``job_ids`` and changed only when their first result is needed.
    An action on several jobs has a summary entry in the audit log, which counts the results and
    keeps the conditions ``chosen``.
    """
    actor = to_actor(actor, reason)
    now = to_time(now)
    if action == "move":
        options = _validate_move_options(**options)
    validate_restart_point(options)
    # Parts get only these options, because one such as from_step is about the job's own steps.
    part_options = {name: options[name] for name in options.keys() & {"queue", "priority"}}
    if action == "requeue":
        part_options["repeat_succeeded"] = bool(options.get("repeat_succeeded"))
        part_options["include_dismissed"] = bool(options.get("include_dismissed"))
        # Parts form a workflow, and requeues skip the jobs of a sealed one. The job that gathered
        # these parts runs again, so lift that seal.
        part_options["lifts_seals"] = True

    def act_on_parts(name: str, ids: Sequence[UUID], **changes: Any) -> Iterator[ActionAnswer]:
        part_effects = SideEffects()
        apply_action = _build_slice_action(name, part_effects)
        return _run_in_slices(
            name, apply_action, part_effects, ids, actor=actor, now=now, **part_options | changes
        )

    side_effects = SideEffects()
    apply_action = _build_slice_action(action, side_effects)
    if action_class := ACTIONS_WITH_PARTS.get(action):
        apply_action = action_class(
            action, apply_action, act_on_parts, with_parts, side_effects.parts
        )
    if action == "requeue":
        # A gatherer may have failed with its parts. Gatherers are requeued with the options of
        # parts, but the seals of their own workflows still apply.
        requeue_gatherers = partial(act_on_parts, "requeue", lifts_seals=False)
        apply_action = RequeueWithGatherers(
            apply_action, requeue_gatherers, with_gatherers, side_effects.parts
        )
    if action == "requeue" and (with_parts or with_gatherers or repeats_steps(options)):
        # The job must not start before its parts and events are as the caller wants them.
        apply_action = partial(run_in_write_transaction, apply_action)
    for answer in _run_in_slices(
        action, apply_action, side_effects, job_ids, actor=actor, now=now, chosen=chosen, **options
    ):
        warn_code_of_leftovers(answer, subject=f"job {answer.job_id}", actor=actor)
        yield answer


def _build_slice_action(action: str, side_effects: SideEffects) -> SliceAction:
    """Return the store's method for ``action``, wrapped in the steps that go with that action.

    Each wrapper takes the function that it wraps as its first argument, so the wrapper that is
    added last runs first. A wrapper keeps the options that it names, and passes on the rest.
    """
    apply_action: SliceAction = getattr(default_store(), action)
    if action in STARTING_ACTIONS:
        apply_action = partial(skip_jobs_of_closed_owners, action, apply_action)
    apply_action = partial(_apply_to_current_tenant_jobs, apply_action)
    if action == "requeue":
        apply_action = partial(requeue_and_warn, apply_action)
        apply_action = partial(requeue_and_check_steps, apply_action)
        return partial(requeue_without_duplicates, apply_action, side_effects.dependents)
    if action == "cancel":
        apply_action = partial(cancellations.cancel_and_report_dependents, apply_action)
        return partial(cancellations.cancel_and_log_skipped_steps, apply_action)
    return partial(_rerun_and_warn, apply_action) if action == "rerun" else apply_action


def _rerun_and_warn(
    apply_action: SliceAction, job_ids: Sequence[UUID], **options: Any
) -> tuple[ActionAnswer, ...]:
    """Rerun a slice of jobs. Code sees no confirmation, so its warnings are logged."""
    if options["actor"].source == "code":
        for warning in plan_rerun(job_ids).warnings:
            logger.warning("rerun: %s", warning)
    return apply_action(job_ids, new_id=new_id, **options)


def _run_in_slices(
    action: str,
    apply_action: SliceAction,
    side_effects: SideEffects,
    job_ids: Iterable[UUID],
    *,
    actor: Actor,
    now: datetime,
    chosen: Mapping[str, str] | None = None,
    **options: Any,
) -> Iterator[ActionAnswer]:
    """Yield the results of ``apply_action``, slice by slice, and keep the audit log's summary."""
    repeat_succeeded = None
    if action == "requeue":
        repeat_succeeded = options.pop("repeat_succeeded", None)
        options["may_repeat"] = _ALL_JOBS if repeat_succeeded else _NO_JOBS
    bulk = BulkAction(
        name=action,
        apply_action=apply_action,
        side_effects=side_effects,
        conditions=redact_conditions(chosen or {}, action=action),
        actor=actor,
        now=now,
    )
    for id_slice in iter_slices(job_ids):
        if bulk.summary is None and chosen is None and len(id_slice) == 1:
            # A single job that was chosen by its ID needs no summary in the audit log.
            if action == "requeue":
                options |= _options_for_single_requeue(id_slice, repeat_succeeded=repeat_succeeded)
            yield from apply_action(id_slice, actor=actor, now=now, **options)
        else:
            yield from bulk.run_slice(id_slice, **options)


def _options_for_single_requeue(
    job_ids: Sequence[UUID], *, repeat_succeeded: bool | None
) -> dict[str, Any]:
    """Return the options for the requeue of one job that was chosen by its ID.

    A bulk requeue skips a job if another with its unique key has succeeded since, or has failed
    with newer arguments. A single job runs anyway, unless ``repeat_succeeded`` is false.
    """
    if repeat_succeeded is not None:  # ``may_repeat`` already has the caller's decision.
        return {"allows_outdated": repeat_succeeded is not False}
    return {"allows_outdated": True, "may_repeat": job_ids}


def redact_conditions(chosen: Mapping[str, str], *, action: str) -> dict[str, str]:
    """Return a bulk action's job filters as the audit log keeps them, without personal data.

    The log outlasts the erasure of a customer's jobs, so it never has a business object, a search
    text or a tag's value. For a deletion, it keeps nothing that may reveal whose jobs they were.
    """
    return {name: _redact_condition(name, value, action=action) for name, value in chosen.items()}


def _redact_condition(name: str, value: str, *, action: str) -> str:
    job_filter = monitor.FILTERS.get(name)
    if job_filter and job_filter.redact:
        return job_filter.redact(value)
    is_personal = job_filter is None or job_filter.is_personal
    return "..." if is_personal and action == "delete" else value


def tally(answers: Iterable[ActionAnswer]) -> dict[ActionResult, int]:
    """Count the jobs by the result of the action."""
    return dict(Counter(answer.result for answer in answers))


def _validate_move_options(
    *, queue: str | None = None, priority: int | None = None
) -> dict[str, Any]:
    if queue is None and priority is None:
        raise InvalidOption("queue", queue, "choose a queue, a priority or both")
    return {
        "queue": None if queue is None else validate_queue_name(queue),
        "priority": None if priority is None else check_priority(priority),
    }
