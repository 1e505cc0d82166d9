"""Operator actions on jobs, singly or in bulk.

A *batch action* takes a batch of job IDs, and returns a result, or *answer*, for each. The store
provides the basic ones, and ``_build_batch_action`` wraps them in further steps. A *rerun* enqueues
a succeeded job again as a new job. A failed job is *outdated* if a newer failed job has its unique
key and newer arguments.
"""

from __future__ import annotations

import json
from collections import Counter
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import replace
from datetime import datetime
from functools import partial
from typing import TYPE_CHECKING, Any, Final, TypeAlias
from uuid import UUID

from django.db.models import F

from backwave_django import monitor
from backwave_django.conf import get_config
from backwave_django.core import bounds
from backwave_django.core.actions import (
    KEY_SUCCEEDED,
    MAY_BE_DONE,
    OUTDATED,
    OVERLAPS,
    ActionAnswer,
    ActionResult,
    Actor,
    join_details,
    list_warnings,
)
from backwave_django.core.errors import InvalidOption
from backwave_django.core.lifecycle.checkpoints import (
    CLEANUP_ADVICE,
    EVENT_TIMED_OUT,
    SKIPPED_STEPS_CHECKPOINT,
    event_key,
)
from backwave_django.core.lifecycle.states import (
    TERMINAL_JOB_STATES,
    JobState,
)
from backwave_django.core.settings.validators import validate_bool
from backwave_django.jobs.declare.registry import registry
from backwave_django.jobs.enqueue.options import check_priority
from backwave_django.jobs.enqueue.signatures import Signature
from backwave_django.jobs.handles import JobHandle
from backwave_django.jobs.ids import new_id, parse_id
from backwave_django.jobs.known_failures import note_state
from backwave_django.jobs.payload.values import encode_value
from backwave_django.jobs.records import JobHistory
from backwave_django.jobs.validators import check_key, check_wait_name
from backwave_django.logs import SafeLogger, warn_of_mistake
from backwave_django.models import Checkpoint, Job, Schedule
from backwave_django.operations.arguments import (
    OTHER_TENANT_WARNING,
    STATES,
    create_audit_log_entry,
    filter_current_tenant_jobs,
    find_started_at_most_once,
    iter_batches,
    put_lines_in_order,
    run_in_write_transaction,
    to_actor,
    to_time,
    validate_queue_name,
    warn_code_of_leftovers,
)
from backwave_django.store import default_store
from backwave_django.store.pooled import releases_pooled_connection

if TYPE_CHECKING:
    from backwave_django.operations.batches import BatchAction, SideEffects

_KEPT_FOR_REQUEUE: Final = "it is not waiting, and gets the event only if it is requeued"
_UNFINISHED_WARNING: Final = (
    "%s kept %d of its jobs, because they are unfinished: pass unfinished=True to cancel and "
    "delete them, or unfinished=False if you want this"
)

#: One job or several, each as a handle, a history or an ID.
Jobs: TypeAlias = (
    "JobHandle | JobHistory | UUID | str | Iterable[JobHandle | JobHistory | UUID | str]"
)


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
    job_ids: Jobs,
    *,
    with_parts: bool = False,
    actor: Actor | str,
    reason: str = "",
    now: datetime | None = None,
) -> tuple[ActionAnswer, ...]:
    """Cancel waiting jobs, and request running jobs to stop.

    ``job_ids`` is a handle or an ID, or several of them. Returns one result per job, in order.
    ``with_parts`` includes the jobs of their ``ctx.gather`` calls, here and in the other actions.

    >>> (answer,) = backwave.operations.cancel(add.enqueue(1, 2), actor="maria")
    >>> answer.state
    <JobState.CANCELLED: 'cancelled'>
    """
    actor = to_actor(actor, reason)
    now = to_time(now)
    return _act_on_listed_jobs("cancel", job_ids, with_parts=with_parts, actor=actor, now=now)


@releases_pooled_connection
def requeue(
    job_ids: Jobs,
    *,
    from_beginning: bool = False,
    from_step: str | None = None,
    repeat_succeeded: bool | None = None,
    drop_events: bool = False,
    with_parts: bool = False,
    actor: Actor | str,
    reason: str = "",
    now: datetime | None = None,
) -> tuple[ActionAnswer, ...]:
    """Requeue ended jobs that did not succeed, due now with all attempts available.

    Jobs continue from their saved positions, unless ``from_beginning`` or ``from_step``. Jobs that
    were cancelled because of them wait again: see the ``dependents`` of each result.
    A repeated wait gets the event that it got before, unless you pass ``drop_events``.

    A job whose unique key has succeeded since is a ``conflict``, unless ``repeat_succeeded``. By
    default, a single job is requeued with a warning, but its dependents are not.

    With ``debounce``, ``"replace"`` or ``"supersede"``, only a key's newest failed job is requeued.
    An older one runs, with a warning, if you requeue it alone, unless ``repeat_succeeded=False``.
    ``detail`` also warns if jobs of a schedule with ``no_overlap`` may now run at the same time,
    and if a job has ``at_most_once``, because its work may already be done.

    >>> failed = divide.enqueue(1, 0).wait(5)
    >>> backwave.operations.requeue([failed.id], actor="maria")[0].state
    <JobState.SCHEDULED: 'scheduled'>
    """
    actor = to_actor(actor, reason)
    now = to_time(now)
    requeue_options: dict[str, Any] = {"from_beginning": from_beginning, "from_step": from_step}
    requeue_options["repeat_succeeded"] = repeat_succeeded
    requeue_options |= {"drop_events": drop_events, "with_parts": with_parts}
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
    actor = to_actor(actor, reason)
    now = to_time(now)
    store = default_store()
    name = None if name is None else check_wait_name(name)
    if store.other_tenants_job_ids(pk=job_id):
        return _reject_other_tenant_job(job_id)
    return store.end_wait(job_id, name, actor=actor, now=now)


@releases_pooled_connection
def find_parts(job_ids: Iterable[UUID], *, action: str = "cancel") -> list[UUID]:
    """Find the ``ctx.gather`` jobs, at any depth, that ``with_parts`` would add to an action."""
    from backwave_django.operations.parts import group_parts  # noqa: PLC0415

    selected = set(job_ids)
    parts = {part.id for group in group_parts(action, selected).values() for part in group}
    return sorted(parts - selected)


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
    """Send an event to a job. The audit log keeps its name, but not its value.

    The response is that of ``JobHandle.send``.
    """
    actor = None if actor is None else to_actor(actor, reason)
    now = to_time(now)
    encoded_value = encode_value(value, wire_name=None, where="value")
    if default_store().other_tenants_job_ids(pk=job_id):
        return _reject_other_tenant_job(job_id)
    name = check_wait_name(name)
    answer = default_store().send_event(job_id, name, encoded_value, actor=actor, now=now)
    if answer.result.changed and answer.state in TERMINAL_JOB_STATES:
        answer = replace(answer, detail=_KEPT_FOR_REQUEUE)
        logger.warning("job %s is %s: %s", job_id, answer.state, answer.detail)
    if answer.result is ActionResult.GONE:
        return answer
    return replace(
        answer, accepted=answer.result.changed or _has_event(job_id, name, encoded_value)
    )


def _has_event(job_id: UUID, name: str, encoded_value: str) -> bool:
    """Return whether a job has already got the event ``name`` in time, with an equal value."""
    # The store has waited for the job's lock, so the event of a concurrent sender is committed.
    for event in default_store().read_checkpoints(job_id=job_id, names=[event_key(name)]):
        if event.value != EVENT_TIMED_OUT:
            # The import is late, because every process loads this module, and few need it.
            from backwave_django.jobs.payload import equality  # noqa: PLC0415

            return equality.are_encoded_values_equal(event.value, encoded_value)
    return False


@releases_pooled_connection
def count_dependents(job_ids: Iterable[UUID]) -> int:
    """Return how many dependent jobs a requeue of ``job_ids`` would include.

    This changes nothing.
    """
    return default_store().count_dependents(filter_current_tenant_jobs(job_ids))


@releases_pooled_connection
def find_repeats(job_ids: Iterable[UUID]) -> set[UUID]:
    """Return the jobs whose unique key has since succeeded in another job.

    This changes nothing.
    """
    return {
        job_id
        for batch in iter_batches(job_ids)
        for job_id in default_store().find_jobs_already_done(filter_current_tenant_jobs(batch))
    }


@releases_pooled_connection
def find_outdated(job_ids: Iterable[UUID]) -> set[UUID]:
    """Return the failed jobs that must leave their key to a failed job with newer arguments."""
    return {
        job_id
        for batch in iter_batches(job_ids)
        for job_id in default_store().find_outdated_failures(filter_current_tenant_jobs(batch))
    }


@releases_pooled_connection
def find_overlaps(job_ids: Iterable[UUID]) -> set[UUID]:
    """Return the jobs that, once requeued, may overlap others of a schedule with ``no_overlap``."""
    jobs = Job.objects.using(get_config().database).exclude(state=JobState.SUCCEEDED.value)
    no_overlap_schedules = Schedule.objects.filter(no_overlap=True).values("name")
    schedule_by_job: dict[UUID, str | None] = {}
    for batch in iter_batches(job_ids):
        rows = jobs.filter(
            pk__in=filter_current_tenant_jobs(batch), schedule__in=no_overlap_schedules
        )
        schedule_by_job.update(rows.values_list("pk", "schedule"))
    unfinished_states = sorted(state.value for state in frozenset(JobState) - TERMINAL_JOB_STATES)
    unfinished_jobs = jobs.filter(
        schedule__in=set(schedule_by_job.values()), state__in=unfinished_states
    )
    # Count the jobs of each schedule that would be unfinished after the requeue.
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


def _reject_other_tenant_job(job_id: UUID) -> ActionAnswer:
    logger.warning(OTHER_TENANT_WARNING, "job", job_id)
    return ActionAnswer(job_id=job_id, result=ActionResult.GONE, state=None)


def _apply_to_current_tenant_jobs(
    apply_action: BatchAction, batch: Sequence[UUID], **options: Any
) -> tuple[ActionAnswer, ...]:
    """Apply an action to the current tenant's jobs in a batch.

    The result for all other jobs is ``gone``.
    """
    answers = {
        answer.job_id: answer
        for answer in apply_action(filter_current_tenant_jobs(batch), **options)
    }
    return tuple(answers.get(job_id) or _reject_other_tenant_job(job_id) for job_id in batch)


@releases_pooled_connection
def run_now(
    job_ids: Jobs,
    *,
    with_parts: bool = False,
    actor: Actor | str,
    reason: str = "",
    now: datetime | None = None,
) -> tuple[ActionAnswer, ...]:
    """Make scheduled jobs due now.

    >>> later = add.options(delay=3600).enqueue(1, 2)
    >>> answers = backwave.operations.run_now(later, actor="maria")
    >>> harness.run_until_idle()
    1
    """
    actor = to_actor(actor, reason)
    now = to_time(now)
    return _act_on_listed_jobs("run_now", job_ids, with_parts=with_parts, actor=actor, now=now)


@releases_pooled_connection
def delete(
    jobs: Jobs,
    *,
    unfinished: bool | None = None,
    with_parts: bool = False,
    actor: Actor | str,
    reason: str = "",
    now: datetime | None = None,
) -> tuple[ActionAnswer, ...]:
    """Delete finished jobs with their arguments, outputs, attempts and log lines.

    Unfinished jobs are kept, with a warning unless you pass ``unfinished=False``. With ``True``,
    waiting jobs are cancelled and deleted too. So a job that needs their success is cancelled, and
    is listed in ``dependents``. The result is ``refused`` while unfinished jobs depend on the job,
    or belong to its workflow.

    A job can start until this call has locked it, which it does first. A running job is only asked
    to stop: its result is ``requested``, and you must call this again later.

    All cancellations share one transaction, so that the end of one job starts no other. On SQLite,
    workers wait for it, so pass no more than a few thousand jobs at a time, the newest first.

    >>> backwave.operations.delete(add.enqueue(1, 2), unfinished=True, actor="maria")[0].result
    <ActionResult.DONE: 'done'>
    """
    from backwave_django.operations import deletions  # noqa: PLC0415

    ids = _to_job_ids(jobs)
    options: dict[str, Any] = {"actor": to_actor(actor, reason), "now": to_time(now)}
    options["with_parts"] = with_parts
    cancelled: dict[UUID, ActionAnswer] = {}
    if unfinished is not None and validate_bool(unfinished, "unfinished"):
        cancelled = run_in_write_transaction(
            deletions.cancel_unfinished, ids, partial(cancel, **options)
        )
    answers = _act_on_listed_jobs("delete", ids, **options)
    # The states that can be cancelled are the unfinished ones.
    if unfinished is None and (kept := sum(each.state in STATES["cancel"] for each in answers)):
        warn_of_mistake(_UNFINISHED_WARNING, "operations.delete()", kept)
    return tuple(deletions.merge_answers(each, cancelled.get(each.job_id)) for each in answers)


def _act_on_listed_jobs(
    action: str, jobs: Jobs, *, actor: Actor, **options: Any
) -> tuple[ActionAnswer, ...]:
    """Act on each of the jobs once, and return the results in their order."""
    ids = _to_job_ids(jobs)
    ordered = put_lines_in_order(ids) if action == "requeue" else ids
    by_id = {answer.job_id: answer for answer in on_jobs(action, ordered, actor=actor, **options)}
    answers = tuple(by_id[job_id] for job_id in ids)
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
    with_parts: bool = False,
    **options: Any,
) -> Iterator[ActionAnswer]:
    """Act on any number of jobs, and yield a result for each. Raises ``InvalidOption``.

    ``action`` is ``cancel``, ``requeue``, ``rerun``, ``run_now``, ``move`` (with a ``queue`` or a
    ``priority``, high first) or ``delete``. Each batch of up to 500 jobs is one transaction. It is
    read from ``job_ids`` and run only when its first result is needed. An action on several jobs
    has a summary entry in the audit log, which counts the results and keeps the conditions
    ``chosen``.
    """
    from backwave_django.operations.batches import SideEffects  # noqa: PLC0415
    from backwave_django.operations.parts import ActionWithParts  # noqa: PLC0415

    actor = to_actor(actor, reason)
    now = to_time(now)
    if action == "move":
        options = _validate_move_options(**options)
    _validate_restart_point(options)
    # Parts get only these options, because one such as from_step is about the job's own steps.
    part_options = {name: options[name] for name in options.keys() & {"queue", "priority"}}
    if action == "requeue":
        part_options["repeat_succeeded"] = bool(options.get("repeat_succeeded"))

    def act_on_parts(name: str, ids: Sequence[UUID]) -> Iterator[ActionAnswer]:
        of_parts = SideEffects()
        apply_action = _build_batch_action(name, of_parts)
        return _run_in_batches(
            name, apply_action, of_parts, ids, actor=actor, now=now, **part_options
        )

    side_effects = SideEffects()
    apply_action = _build_batch_action(action, side_effects)
    if action != "rerun":  # A rerun gathers its own parts.
        apply_action = ActionWithParts(
            action, apply_action, act_on_parts, with_parts, side_effects.parts
        )
    if action == "requeue" and (with_parts or _repeats_steps(options)):
        # The job must not start before its parts and events are as the caller wants them.
        apply_action = partial(run_in_write_transaction, apply_action)
    for answer in _run_in_batches(
        action, apply_action, side_effects, job_ids, actor=actor, now=now, chosen=chosen, **options
    ):
        warn_code_of_leftovers(answer, subject=f"job {answer.job_id}", actor=actor)
        # The caller now knows which jobs have failed, and may read them without a warning.
        for each in (answer, *answer.dependents, *answer.parts):
            note_state(each.job_id, each.state)
        yield answer


def _build_batch_action(action: str, side_effects: SideEffects) -> BatchAction:
    """Return the store's method for ``action``, wrapped in the steps that go with that action.

    Each wrapper takes the function that it wraps as its first argument, so the wrapper that is
    added last runs first. A wrapper keeps the options that it names, and passes on the rest.
    """
    apply_action = partial(_apply_to_current_tenant_jobs, getattr(default_store(), action))
    if action == "requeue":
        apply_action = partial(_requeue_and_warn, apply_action)
        apply_action = partial(_requeue_and_check_steps, apply_action)
        return partial(_requeue_without_duplicates, apply_action, side_effects.dependents)
    if action == "cancel":
        return partial(_cancel_and_log_skipped_steps, apply_action)
    return partial(_rerun_and_warn, apply_action) if action == "rerun" else apply_action


def _rerun_and_warn(
    apply_action: BatchAction, batch: Sequence[UUID], **options: Any
) -> tuple[ActionAnswer, ...]:
    """Rerun a batch of jobs. Code sees no confirmation, so its warnings are logged."""
    from backwave_django.operations.reruns import plan_rerun  # noqa: PLC0415

    for warning in plan_rerun(batch).warnings if options["actor"].source == "code" else ():
        logger.warning("rerun: %s", warning)
    return apply_action(batch, new_id=new_id, **options)


def _run_in_batches(
    action: str,
    apply_action: BatchAction,
    side_effects: SideEffects,
    job_ids: Iterable[UUID],
    *,
    actor: Actor,
    now: datetime,
    chosen: Mapping[str, str] | None = None,
    **options: Any,
) -> Iterator[ActionAnswer]:
    from backwave_django.operations.batches import BulkAction  # noqa: PLC0415

    # Requeuing a job repeats work if another job with its unique key has succeeded since. The
    # caller can allow that (true), forbid it (false), or leave it to the default (``None``).
    repeat_succeeded = None
    if action == "requeue":
        repeat_succeeded = options.pop("repeat_succeeded", None)
        # The store wants the IDs of the jobs that may repeat work, or ``None`` for all jobs.
        options["may_repeat"] = None if repeat_succeeded else ()
    bulk = BulkAction(
        name=action,
        apply_action=apply_action,
        side_effects=side_effects,
        conditions=redact_conditions(chosen or {}, action=action),
        actor=actor,
        now=now,
    )
    for batch in iter_batches(job_ids):
        if bulk.summary is None and chosen is None and len(batch) == 1:
            # A single job that was chosen by its ID needs no summary in the audit log.
            if action == "requeue":
                # By default, such a job is requeued even if it repeats work or is outdated.
                if repeat_succeeded is None:
                    options["may_repeat"] = batch
                options["allows_outdated"] = repeat_succeeded is not False
            yield from apply_action(batch, actor=actor, now=now, **options)
        else:
            yield from bulk.run_batch(batch, **options)


def _cancel_and_log_skipped_steps(
    apply_action: BatchAction, batch: Sequence[UUID], **options: Any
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


def _repeats_steps(options: Mapping[str, Any]) -> bool:
    return bool(options.get("from_beginning") or options.get("from_step"))


def _validate_restart_point(options: Mapping[str, Any]) -> None:
    if (from_step := options.get("from_step")) is not None:
        check_key("from_step", from_step, cap=bounds.MAX_CHECKPOINT_NAME_CHARS)
        if options.get("from_beginning"):
            raise InvalidOption("from_step", from_step, "cannot be combined with from_beginning")
    if (drop_events := options.get("drop_events")) and not _repeats_steps(options):
        raise InvalidOption("drop_events", drop_events, "needs from_step or from_beginning")


def _requeue_and_check_steps(
    apply_action: BatchAction, batch: Sequence[UUID], *, drop_events: bool = False, **options: Any
) -> tuple[ActionAnswer, ...]:
    """Requeue a batch of jobs, and deal with the events and parts of the steps that they repeat."""
    from backwave_django.operations.parts import warn_of_old_parts  # noqa: PLC0415

    answers = apply_action(batch, **options)
    if not _repeats_steps(options):
        return answers
    requeued = [answer.job_id for answer in answers if answer.result.changed]
    kept = keep_or_drop_events(
        requeued, drop=drop_events, actor=options["actor"], now=options["now"]
    )
    return warn_of_old_parts(
        [replace(answer, kept_events=kept.get(answer.job_id, ())) for answer in answers]
    )


def keep_or_drop_events(
    job_ids: Sequence[UUID], *, drop: bool, actor: Actor, now: datetime
) -> dict[UUID, tuple[str, ...]]:
    """Drop the events for the waits that lie ahead of requeued jobs, or else return their names."""
    store = default_store()
    kept = {}
    for job_id in job_ids if monitor.has_any_events(job_ids) else ():
        names = store.find_events_ahead(job_id)
        if names and drop:
            store.drop_events(job_id, names, actor=actor, now=now)
        else:
            kept[job_id] = tuple(names)
    return kept


def _requeue_and_warn(
    apply_action: BatchAction,
    batch: Sequence[UUID],
    *,
    allows_outdated: bool = False,
    **options: Any,
) -> tuple[ActionAnswer, ...]:
    """Requeue a batch of jobs, and put a warning in the ``detail`` of those that need one."""
    outdated = find_outdated(batch)
    started = find_started_at_most_once(batch)
    answers = apply_action(batch, outdated=() if allows_outdated else outdated, **options)
    requeued_ids = {answer.job_id for answer in answers if answer.result.changed}
    ids_by_warning = {
        OUTDATED: requeued_ids & outdated,
        OVERLAPS: find_overlaps(requeued_ids),
        MAY_BE_DONE: requeued_ids & started,
    }

    def add_warnings(answer: ActionAnswer) -> ActionAnswer:
        warnings = (warning for warning, ids in ids_by_warning.items() if answer.job_id in ids)
        return replace(answer, detail=join_details(answer.detail, *warnings))

    return tuple(map(add_warnings, answers))


def _requeue_without_duplicates(
    apply_action: BatchAction,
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
        if list_warnings(job_answer.detail) and options["actor"].source in {"code", "trial"}:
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
    actor = to_actor(actor, reason)
    now = to_time(now)
    call = registry.get_schedulable(wire_name).s(*args, **kwargs)
    return enqueue_as_operator(call, actor=actor, now=now)


def enqueue_as_operator(call: Signature[Any], *, actor: Actor, now: datetime | None = None) -> UUID:
    """Enqueue one job, and name it in the audit log, which tells it from the jobs of the code."""
    at = to_time(now)

    def enqueue_and_log() -> UUID:
        handle = call.enqueue()
        after = {"job": str(handle.id), **({} if handle.created else {"duplicate": True})}
        create_audit_log_entry("run", "job_type", actor, at=at, target=call.wire_name, after=after)
        return handle.id

    return run_in_write_transaction(enqueue_and_log)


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


def _to_job_ids(jobs: Jobs) -> dict[UUID, None]:
    """Return the ID of each job once, in order. Raises ``InvalidOption``."""
    is_single = isinstance(jobs, str) or not isinstance(jobs, Iterable)
    listed: Any = [jobs] if is_single else jobs
    return dict.fromkeys(map(_to_job_id, listed))


def _to_job_id(job: object) -> UUID:
    if isinstance(job, JobHistory):
        return job.record.id
    return job.id if isinstance(job, JobHandle) else parse_id(job, option="job_ids")
