"""Operator actions on jobs, singly or in bulk."""

from __future__ import annotations

import json
from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from dataclasses import replace
from datetime import datetime
from functools import partial
from itertools import islice
from typing import TYPE_CHECKING, Any, Final, TypeAlias
from uuid import UUID

from django.db import transaction
from django.db.models import F

from backwave_django import monitor
from backwave_django.conf import get_config
from backwave_django.core import bounds
from backwave_django.core.actions import (
    KEY_SUCCEEDED,
    OUTDATED,
    OVERLAPS,
    REQUEUE_WARNINGS,
    ActionAnswer,
    ActionResult,
    Actor,
)
from backwave_django.core.errors import InvalidOption
from backwave_django.core.lifecycle.checkpoints import CLEANUP_ADVICE, SKIPPED_STEPS_CHECKPOINT
from backwave_django.core.lifecycle.states import (
    CANCELLABLE_STATES,
    REQUEUEABLE_STATES,
    TERMINAL_JOB_STATES,
    JobState,
)
from backwave_django.jobs.declare.registry import registry
from backwave_django.jobs.enqueue.options import check_priority
from backwave_django.jobs.handles import JobHandle
from backwave_django.jobs.ids import parse_id
from backwave_django.jobs.payload.values import encode_value
from backwave_django.jobs.validators import check_key, check_wait_name
from backwave_django.logs import SafeLogger
from backwave_django.models import Checkpoint, Job, OperatorAction, Schedule
from backwave_django.operations.arguments import (
    OTHER_TENANT_WARNING,
    create_audit_log_entry,
    to_actor,
    to_time,
    validate_queue_name,
)
from backwave_django.store import default_store
from backwave_django.store.pooled import releases_pooled_connection
from backwave_django.store.sql.write_lock import yield_to_other_writers

if TYPE_CHECKING:
    pass

#: One job or several, each as a handle or an ID.
Jobs: TypeAlias = "JobHandle | UUID | str | Iterable[JobHandle | UUID | str]"

#: The states of jobs that each action on jobs applies to.
STATES: Final = {
    "cancel": frozenset(JobState) - TERMINAL_JOB_STATES,
    "requeue": REQUEUEABLE_STATES,
    "run_now": frozenset({JobState.SCHEDULED}),
    "move": CANCELLABLE_STATES,
    "delete": TERMINAL_JOB_STATES,
}


def target_states(action: str, asked: JobState | None) -> frozenset[JobState]:
    """Return the states of the jobs that a bulk action applies to, limited to ``asked``.

    Cancelled jobs are requeued only if ``asked`` is that state, because they were ended on purpose.
    """
    if asked is not None:
        return STATES[action] & {asked}
    return STATES[action] - ({JobState.CANCELLED} if action == "requeue" else set())


logger = SafeLogger("backwave.job")


@releases_pooled_connection
def cancel(
    job_ids: Jobs, *, actor: Actor | str, reason: str = "", now: datetime | None = None
) -> tuple[ActionAnswer, ...]:
    """Cancel waiting jobs, and request running jobs to stop.

    ``job_ids`` is a handle or an ID, or several of them. Returns one result per job, in order.

    >>> (answer,) = backwave.operations.cancel(add.enqueue(1, 2), actor="maria")
    >>> answer.state
    <JobState.CANCELLED: 'cancelled'>
    """
    actor, now = to_actor(actor, reason), to_time(now)
    return _act_on_listed_jobs("cancel", job_ids, actor=actor, now=now)


@releases_pooled_connection
def requeue(
    job_ids: Jobs,
    *,
    from_beginning: bool = False,
    from_step: str | None = None,
    repeat_succeeded: bool | None = None,
    actor: Actor | str,
    reason: str = "",
    now: datetime | None = None,
) -> tuple[ActionAnswer, ...]:
    """Requeue ended jobs that did not succeed, due now with all attempts available.

    Jobs continue from their saved positions, unless ``from_beginning`` or ``from_step``. Jobs that
    were cancelled because of them wait again: see the ``dependents`` of each result.

    A job whose unique key has succeeded since is a ``conflict``, unless ``repeat_succeeded``. By
    default, a single job is requeued with a warning, but its dependents are not.

    Of failed jobs with one debounce key, only the newest is requeued. An older one runs, with a
    warning, only if you requeue it alone and ``repeat_succeeded`` is not false. ``detail`` also
    warns if jobs of a schedule with ``no_overlap`` may now run at the same time.

    >>> failed = divide.enqueue(1, 0).wait(5)
    >>> backwave.operations.requeue([failed.id], actor="maria")[0].state
    <JobState.SCHEDULED: 'scheduled'>
    """
    actor, now = to_actor(actor, reason), to_time(now)
    requeue_options: dict[str, Any] = {"from_beginning": from_beginning, "from_step": from_step}
    requeue_options["repeat_succeeded"] = repeat_succeeded
    return _act_on_listed_jobs("requeue", job_ids, actor=actor, now=now, **requeue_options)


@releases_pooled_connection
def end_wait(
    job_id: UUID,
    name: str | None,
    *,
    actor: Actor | str,
    reason: str = "",
    now: datetime | None = None,
) -> ActionAnswer:
    """End a job's snooze, or time out its wait for an event.

    Without ``name``, this ends the job's only wait.
    """
    actor, now = to_actor(actor, reason), to_time(now)
    store = default_store()
    name = None if name is None else check_wait_name(name)
    if store.other_tenants_job_ids(pk=job_id):
        return _reject_other_tenant_job(job_id)
    return store.end_wait(job_id, name, actor=actor, now=now)


@releases_pooled_connection
def find_parts(job_ids: Iterable[UUID]) -> list[UUID]:
    """Find the unfinished ``ctx.gather`` jobs, at any depth, that only ``job_ids`` wait for."""
    return default_store().find_unfinished_gathered_jobs(_filter_current_tenant_jobs(job_ids))


@releases_pooled_connection
def send_event(
    job_id: UUID,
    name: str,
    value: object,
    *,
    actor: Actor | str | None = None,
    reason: str = "",
    now: datetime | None = None,
) -> ActionAnswer:
    """Send an event to a job. The audit log keeps its name, but not its value."""
    actor = None if actor is None else to_actor(actor, reason)
    now = to_time(now)
    encoded_value = encode_value(value, wire_name=None, where="value")
    if default_store().other_tenants_job_ids(pk=job_id):
        return _reject_other_tenant_job(job_id)
    return default_store().send_event(
        job_id, check_wait_name(name), encoded_value, actor=actor, now=now
    )


@releases_pooled_connection
def count_dependents(job_ids: Iterable[UUID]) -> int:
    """Return how many dependent jobs a requeue of ``job_ids`` would include.

    This changes nothing.
    """
    return default_store().count_dependents(_filter_current_tenant_jobs(job_ids))


@releases_pooled_connection
def find_repeats(job_ids: Iterable[UUID]) -> set[UUID]:
    """Return the jobs whose unique key has since succeeded in another job.

    This changes nothing.
    """
    return {
        job_id
        for batch in _iter_batches(job_ids)
        for job_id in default_store().find_jobs_already_done(_filter_current_tenant_jobs(batch))
    }


@releases_pooled_connection
def find_outdated(job_ids: Iterable[UUID]) -> set[UUID]:
    """Return the debounced jobs whose key has a failed job with newer arguments."""
    return {
        job_id
        for batch in _iter_batches(job_ids)
        for job_id in default_store().find_outdated_debounced_jobs(
            _filter_current_tenant_jobs(batch)
        )
    }


@releases_pooled_connection
def find_overlaps(job_ids: Iterable[UUID]) -> set[UUID]:
    """Return the jobs that, once requeued, may overlap others of a schedule with ``no_overlap``."""
    jobs = Job.objects.using(get_config().database).exclude(state=JobState.SUCCEEDED.value)
    no_overlap_schedules = Schedule.objects.filter(no_overlap=True).values("name")
    schedule_by_job: dict[UUID, str | None] = {}
    for batch in _iter_batches(job_ids):
        rows = jobs.filter(
            pk__in=_filter_current_tenant_jobs(batch), schedule__in=no_overlap_schedules
        )
        schedule_by_job.update(rows.values_list("pk", "schedule"))
    unfinished_states = sorted(state.value for state in frozenset(JobState) - TERMINAL_JOB_STATES)
    unfinished_jobs = jobs.filter(
        schedule__in=set(schedule_by_job.values()), state__in=unfinished_states
    )
    counts = Counter(
        (dict(unfinished_jobs.values_list("pk", "schedule")) | schedule_by_job).values()
    )
    return {job_id for job_id, name in schedule_by_job.items() if counts[name] > 1}


@releases_pooled_connection
def left_out(answers: Iterable[ActionAnswer]) -> set[UUID]:
    """Return the jobs that a requeue skipped because their unique key has succeeded since."""
    all_answers = (job_answer for answer in answers for job_answer in (answer, *answer.dependents))
    return {
        candidate.job_id
        for candidate in all_answers
        if candidate.detail == KEY_SUCCEEDED and not candidate.result.changed
    }


def _filter_current_tenant_jobs(job_ids: Iterable[UUID]) -> list[UUID]:
    foreign = default_store().other_tenants_job_ids(pk__in=(ids := list(job_ids)))
    return [job_id for job_id in ids if job_id not in foreign]


def _reject_other_tenant_job(job_id: UUID) -> ActionAnswer:
    logger.warning(OTHER_TENANT_WARNING, "job", job_id)
    return ActionAnswer(job_id=job_id, result=ActionResult.GONE, state=None)


def _apply_to_current_tenant_jobs(
    apply_action: Callable[..., tuple[ActionAnswer, ...]], batch: Sequence[UUID], **options: Any
) -> tuple[ActionAnswer, ...]:
    """Apply an action to the current tenant's jobs in a batch.

    The result for all other jobs is ``gone``.
    """
    answers = {
        answer.job_id: answer
        for answer in apply_action(_filter_current_tenant_jobs(batch), **options)
    }
    return tuple(answers.get(job_id) or _reject_other_tenant_job(job_id) for job_id in batch)


@releases_pooled_connection
def run_now(
    job_ids: Jobs, *, actor: Actor | str, reason: str = "", now: datetime | None = None
) -> tuple[ActionAnswer, ...]:
    """Make scheduled jobs due now.

    >>> later = add.options(delay=3600).enqueue(1, 2)
    >>> answers = backwave.operations.run_now(later, actor="maria")
    >>> harness.run_until_idle()
    1
    """
    actor, now = to_actor(actor, reason), to_time(now)
    return _act_on_listed_jobs("run_now", job_ids, actor=actor, now=now)


def _act_on_listed_jobs(
    action: str, jobs: Jobs, *, actor: Actor, **options: Any
) -> tuple[ActionAnswer, ...]:
    answers = tuple(on_jobs(action, _to_job_ids(jobs), actor=actor, **options))
    default_store().warn_of_other_ids(answers, actor)
    return answers


@releases_pooled_connection
def on_jobs(
    action: str,
    job_ids: Iterable[UUID],
    *,
    actor: Actor | str,
    reason: str = "",
    now: datetime | None = None,
    chosen: Mapping[str, str] | None = None,
    **options: Any,
) -> Iterator[ActionAnswer]:
    """Act on any number of jobs, and yield a result for each. Raises ``InvalidOption``.

    ``action`` is ``cancel``, ``requeue``, ``run_now``, ``move`` (with a ``queue`` or a
    ``priority``, high first) or ``delete``. Each batch of up to 500 jobs is one transaction. It is
    read from ``job_ids`` and run only when its first result is needed. An action on several jobs
    has a summary entry in the audit log, which counts the results and keeps the conditions
    ``chosen``.
    """
    actor, now = to_actor(actor, reason), to_time(now)
    if action == "move":
        options = _validate_move_options(**options)
    apply_action: Callable[..., tuple[ActionAnswer, ...]] = partial(
        _apply_to_current_tenant_jobs, getattr(default_store(), action)
    )
    repeat_succeeded = options.pop("repeat_succeeded", None) if action == "requeue" else True
    if action == "requeue":
        _validate_restart_point(**options)
        options["may_repeat"] = None if repeat_succeeded else ()
        apply_action = partial(
            _requeue_without_duplicates, partial(_requeue_and_warn, apply_action), {}
        )
    if action == "cancel":
        apply_action = partial(_cancel_and_log_skipped_steps, apply_action)
    conditions = redact_conditions(chosen or {}, action=action)
    summary_entry: OperatorAction | None = None
    counts: Counter[ActionResult] = Counter()
    for batch in _iter_batches(job_ids):
        if summary_entry is None and chosen is None and len(batch) == 1:
            options |= {"may_repeat": batch} if repeat_succeeded is None else {}
            options |= (
                {"allows_outdated": repeat_succeeded is not False} if action == "requeue" else {}
            )
            yield from apply_action(batch, actor=actor, now=now, **options)
            continue
        if summary_entry is not None:
            yield_to_other_writers(default_store())
        with transaction.atomic(using=get_config().database):
            summary_entry = summary_entry or create_audit_log_entry(
                action, "jobs", actor, at=now, before=conditions
            )
            answers = apply_action(
                batch, actor=replace(actor, part_of=summary_entry.pk), now=now, **options
            )
            counts.update(answer.result for answer in answers)
            summary_entry.after = counts
            summary_entry.result = max(counts, key=lambda result: (result.changed, counts[result]))
            summary_entry.save(update_fields=["after", "result"])
        yield from answers


def _cancel_and_log_skipped_steps(
    apply_action: Callable[..., tuple[ActionAnswer, ...]], batch: Sequence[UUID], **options: Any
) -> tuple[ActionAnswer, ...]:
    """Cancel a batch of jobs, and log the steps that waiting jobs will skip.

    For running jobs, the pumps log this.
    """
    answers = apply_action(batch, **options)
    cancelled_ids = [answer.job_id for answer in answers if answer.result is ActionResult.DONE]
    rows = Checkpoint.objects.using(get_config().database).filter(
        job_id__in=cancelled_ids, name=SKIPPED_STEPS_CHECKPOINT
    )
    for job_id, value in rows.filter(run=F("job__run")).values_list("job_id", "value"):
        step_names = json.loads(value)
        message = "job %s was cancelled, so step %s will not run: %s"
        logger.warning(message, job_id, ", ".join(map(repr, step_names)), CLEANUP_ADVICE)
    return answers


def _validate_restart_point(*, from_beginning: bool = False, from_step: str | None = None) -> None:
    if from_step is not None:
        check_key("from_step", from_step, cap=bounds.MAX_CHECKPOINT_NAME_CHARS)
        if from_beginning:
            raise InvalidOption("from_step", from_step, "cannot be combined with from_beginning")


def _requeue_and_warn(
    apply_action: Callable[..., tuple[ActionAnswer, ...]],
    batch: Sequence[UUID],
    *,
    allows_outdated: bool = False,
    **options: Any,
) -> tuple[ActionAnswer, ...]:
    """Requeue a batch of jobs, and put a warning in the ``detail`` of those that need one."""
    outdated = find_outdated(batch)
    answers = apply_action(batch, outdated=() if allows_outdated else outdated, **options)
    requeued_ids = {
        answer.job_id for answer in answers if answer.result.changed and not answer.detail
    }
    warnings = dict.fromkeys(find_overlaps(requeued_ids), OVERLAPS)
    warnings |= dict.fromkeys(requeued_ids & outdated, OUTDATED)
    return tuple(
        replace(answer, detail=warnings.get(answer.job_id, answer.detail)) for answer in answers
    )


def _requeue_without_duplicates(
    apply_action: Callable[..., tuple[ActionAnswer, ...]],
    requeued_dependents: dict[UUID, ActionAnswer],
    batch: Sequence[UUID],
    **options: Any,
) -> tuple[ActionAnswer, ...]:
    """Requeue a batch of jobs, skipping those that are already requeued.

    ``requeued_dependents`` holds the results for jobs that earlier batches requeued as dependents.
    """
    answers = apply_action(
        [job_id for job_id in batch if job_id not in requeued_dependents], **options
    )
    requeued_dependents |= {
        job_answer.job_id: job_answer
        for job_answer in dependents_of(answers)
        if job_answer.result.changed
    }
    for job_answer in (*answers, *dependents_of(answers)):
        if job_answer.detail in REQUEUE_WARNINGS and options["actor"].source in {"code", "trial"}:
            verb_phrase = (
                "was requeued, although"
                if job_answer.result.changed
                else "was not requeued, because"
            )
            logger.warning("job %s %s %s", job_answer.job_id, verb_phrase, job_answer.detail)
    by_id = {answer.job_id: answer for answer in answers}
    return tuple(by_id.get(job_id) or requeued_dependents[job_id] for job_id in batch)


def dependents_of(answers: Iterable[ActionAnswer]) -> list[ActionAnswer]:
    """Return the results for the dependent jobs that a requeue included automatically."""
    answers_by_id = {answer.job_id: answer for answer in answers}
    return [
        dependent
        for parent in answers_by_id.values()
        for dependent in parent.dependents
        if dependent.job_id not in answers_by_id
    ]


@releases_pooled_connection
def run_job_type(
    wire_name: str,
    args: Sequence[Any],
    kwargs: Mapping[str, Any],
    *,
    actor: Actor | str,
    reason: str = "",
    now: datetime | None = None,
) -> UUID:
    """Enqueue one job of a type that users may run, and return its ID.

    The audit log names the job, but not its arguments. Raises ``UnknownJobType`` if the job type
    does not exist or is not ``schedulable``, and what ``enqueue`` raises.
    """
    actor, now = to_actor(actor, reason), to_time(now)
    job_type = registry.get_schedulable(wire_name)
    with transaction.atomic(using=get_config().database):
        job_id = job_type.enqueue(*args, **kwargs).id
        create_audit_log_entry(
            "run", "job_type", actor, at=now, target=wire_name, after={"job": str(job_id)}
        )
    return job_id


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


def _iter_batches(job_ids: Iterable[UUID]) -> Iterator[Sequence[UUID]]:
    remaining = iter(job_ids)
    while batch := tuple(islice(remaining, bounds.MAX_BATCH)):
        yield batch


def _validate_move_options(
    *, queue: str | None = None, priority: int | None = None
) -> dict[str, Any]:
    if queue is None and priority is None:
        raise InvalidOption("queue", queue, "choose a queue, a priority or both")
    return {
        "queue": None if queue is None else validate_queue_name(queue),
        "priority": None if priority is None else check_priority(priority),
    }


def _to_job_ids(jobs: Jobs) -> dict[UUID, None]:
    """Return the ID of each job once, in order. Raises ``InvalidOption``."""
    is_single = isinstance(jobs, str) or not isinstance(jobs, Iterable)
    listed: Any = [jobs] if is_single else jobs
    return dict.fromkeys(
        job.id if isinstance(job, JobHandle) else parse_id(job, option="job_ids") for job in listed
    )
