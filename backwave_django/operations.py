"""Operator actions, one function each.

The admin, the management commands and handles call these and nothing else. Each action is a
compare-and-set on the state of its target, and records the actor, time, reason and result in the
same transaction. So an action that comes twice, or too late, changes nothing and reports that. The
caller must check permissions. In a tenant of django-tenants, all other jobs are ``gone``.

``now`` is the database's time, ``monitor.database_clock()``. Jobs that an action makes due are due
at that time.
"""

from __future__ import annotations

import json
from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from dataclasses import replace
from datetime import datetime
from functools import partial
from itertools import islice
from typing import TYPE_CHECKING, Any, Final, Unpack
from uuid import UUID

from django.db import transaction
from django.db.models import F, QuerySet

from backwave_django.compat import deprecation
from backwave_django.compat.limits import old_setter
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
    ScheduleAnswer,
    WorkflowAnswer,
)
from backwave_django.core.errors import InvalidOption
from backwave_django.core.lifecycle.checkpoints import CLEANUP_ADVICE, HELD_BACK
from backwave_django.core.lifecycle.states import CANCELLABLE, REQUEUEABLE, TERMINAL, JobState
from backwave_django.core.lifecycle.workflows import RetryScope
from backwave_django.core.limits.keys import PATTERN, Cap, CapChange, Limits, queue_key, queue_of
from backwave_django.core.limits.rates import Rate, is_strict, stored_rate
from backwave_django.core.schedules.schedule import ScheduleSpec
from backwave_django.core.texts import trim
from backwave_django.jobs.declare.registry import declared_limits, registry
from backwave_django.jobs.enqueue.options import check_priority
from backwave_django.jobs.ids import new_id
from backwave_django.jobs.payload.codec import encode
from backwave_django.jobs.validators import check_key, check_wait_name, validate_instant
from backwave_django.logs import SafeLogger
from backwave_django.models import (
    Checkpoint,
    FailureGroup,
    Job,
    Limit,
    OperatorAction,
    Queue,
    Schedule,
)
from backwave_django.store import default_store
from backwave_django.store.pooled import returns_connection
from backwave_django.store.sql.pauses import give_way

if TYPE_CHECKING:
    from django.contrib.auth.base_user import AbstractBaseUser
    from django.contrib.auth.models import AnonymousUser

    from backwave_django.store.store import DatabaseStore


#: The states of jobs that each action on jobs applies to.
STATES: Final = {
    "cancel": frozenset(JobState) - TERMINAL,
    "requeue": REQUEUEABLE,
    "run_now": frozenset({JobState.SCHEDULED}),
    "move": CANCELLABLE,
    "delete": TERMINAL,
}

#: Conditions whose values never identify a customer.
_IMPERSONAL: Final = frozenset({"state", "type", "queue", "error", "timing", "since", "until"})


def target_states(action: str, asked: JobState | None) -> frozenset[JobState]:
    """Return the states of the jobs that a bulk action applies to, limited to ``asked``.

    Cancelled jobs are requeued only if ``asked`` is that state, because they were ended on purpose.
    """
    if asked is not None:
        return STATES[action] & {asked}
    return STATES[action] - ({JobState.CANCELLED} if action == "requeue" else set())


def actor_for(
    user: AbstractBaseUser | AnonymousUser, *, reason: str = "", source: str = "admin"
) -> Actor:
    """Return the actor for a logged-in user."""
    return Actor(
        name=user.get_username()[: bounds.MAX_ACTOR_CHARS],
        source=source,
        user_id=None if user.pk is None else str(user.pk),
        reason=reason.strip(),
    )


logger = SafeLogger("backwave.job")
_FOREIGN: Final = "%s %s was not changed, because it is not this tenant's: use the public schema"


@returns_connection
def cancel(job_ids: Iterable[UUID], *, actor: Actor, now: datetime) -> tuple[ActionAnswer, ...]:
    """Cancel waiting jobs and request running jobs to stop. One answer per job, in order."""
    return tuple(on_jobs("cancel", dict.fromkeys(job_ids), actor=actor, now=now))


@returns_connection
def requeue(
    job_ids: Iterable[UUID],
    *,
    from_beginning: bool = False,
    from_step: str | None = None,
    repeat_succeeded: bool | None = None,
    actor: Actor,
    now: datetime,
) -> tuple[ActionAnswer, ...]:
    """Requeue ended jobs that did not succeed, due now with all attempts available.

    Jobs continue from their saved positions, unless ``from_beginning`` or ``from_step``. Jobs that
    were cancelled because of them wait again: see the ``dependents`` of each answer.

    A job whose unique key has succeeded since is a ``conflict``, unless ``repeat_succeeded``. By
    default, a single job is requeued with a warning, but its dependents are not.

    Of failed jobs with one debounce key, only the newest is requeued. An older one runs, with a
    warning, only if you requeue it alone and ``repeat_succeeded`` is not false. ``detail`` also
    warns if jobs of a schedule with ``no_overlap`` may now run at the same time.
    """
    start: dict[str, Any] = {"from_beginning": from_beginning, "from_step": from_step}
    start["repeat_succeeded"] = repeat_succeeded
    return tuple(on_jobs("requeue", dict.fromkeys(job_ids), actor=actor, now=now, **start))


@returns_connection
def end_wait(job_id: UUID, name: str | None, *, actor: Actor, now: datetime) -> ActionAnswer:
    """End a job's snooze, or time out its wait for an event. Without ``name``, its only wait."""
    store = _store_for(actor)
    name = None if name is None else check_wait_name(name)
    if store.foreign_jobs(pk=job_id):
        return _gone(job_id)
    return store.end_wait(job_id, name, actor=actor, now=now)


@returns_connection
def find_parts(job_ids: Iterable[UUID]) -> list[UUID]:
    """Find the unfinished ``ctx.gather`` jobs, at any depth, that only ``job_ids`` wait for."""
    return default_store().find_parts(_own(job_ids))


@returns_connection
def send_event(
    job_id: UUID, name: str, value: object, *, actor: Actor | None, now: datetime
) -> ActionAnswer:
    """Send an event to a job. The operator log keeps its name, but not its value."""
    if actor is not None:
        _check_reason(actor)
    text = encode(value, where="value", limit=bounds.MAX_OUTPUT_BYTES)
    if default_store().foreign_jobs(pk=job_id):
        return _gone(job_id)
    return default_store().send_event(job_id, check_wait_name(name), text, actor=actor, now=now)


@returns_connection
def count_dependents(job_ids: Iterable[UUID]) -> int:
    """Return how many dependent jobs a requeue of ``job_ids`` would include. Changes nothing."""
    return default_store().count_dependents(_own(job_ids))


@returns_connection
def find_repeats(job_ids: Iterable[UUID]) -> set[UUID]:
    """Return the jobs whose unique key has since succeeded in another job. Changes nothing."""
    return {x for batch in _batches(job_ids) for x in default_store().find_repeats(_own(batch))}


@returns_connection
def find_outdated(job_ids: Iterable[UUID]) -> set[UUID]:
    """Return the debounced jobs whose key has a failed job with newer arguments."""
    return {x for batch in _batches(job_ids) for x in default_store().find_outdated(_own(batch))}


@returns_connection
def find_overlaps(job_ids: Iterable[UUID]) -> set[UUID]:
    """Return the jobs that, once requeued, may overlap others of a schedule with ``no_overlap``."""
    jobs = Job.objects.using(get_config().database).exclude(state=JobState.SUCCEEDED.value)
    exclusive = Schedule.objects.filter(no_overlap=True).values("name")
    chosen: dict[UUID, str | None] = {}
    for batch in _batches(job_ids):
        rows = jobs.filter(pk__in=_own(batch), schedule__in=exclusive)
        chosen.update(rows.values_list("pk", "schedule"))
    unfinished = sorted(state.value for state in frozenset(JobState) - TERMINAL)
    others = jobs.filter(schedule__in=set(chosen.values()), state__in=unfinished)
    counts = Counter((dict(others.values_list("pk", "schedule")) | chosen).values())
    return {job_id for job_id, name in chosen.items() if counts[name] > 1}


@returns_connection
def left_out(answers: Iterable[ActionAnswer]) -> set[UUID]:
    """Return the jobs that a requeue skipped because their unique key has succeeded since."""
    every = (each for answer in answers for each in (answer, *answer.dependents))
    return {x.job_id for x in every if x.detail == KEY_SUCCEEDED and not x.result.changed}


def _own(job_ids: Iterable[UUID]) -> list[UUID]:
    foreign = default_store().foreign_jobs(pk__in=(ids := list(job_ids)))
    return [job_id for job_id in ids if job_id not in foreign]


def _gone(job_id: UUID) -> ActionAnswer:
    logger.warning(_FOREIGN, "job", job_id)
    return ActionAnswer(job_id=job_id, result=ActionResult.GONE, state=None)


def _in_tenant(
    act: Callable[..., tuple[ActionAnswer, ...]], batch: Sequence[UUID], **options: Any
) -> tuple[ActionAnswer, ...]:
    """Act on the current tenant's jobs in a batch, and answer ``gone`` for all other jobs."""
    answers = {answer.job_id: answer for answer in act(_own(batch), **options)}
    return tuple(answers.get(job_id) or _gone(job_id) for job_id in batch)


@returns_connection
def run_now(job_ids: Iterable[UUID], *, actor: Actor, now: datetime) -> tuple[ActionAnswer, ...]:
    """Make scheduled jobs due now."""
    return tuple(on_jobs("run_now", dict.fromkeys(job_ids), actor=actor, now=now))


@returns_connection
def on_jobs(
    action: str,
    job_ids: Iterable[UUID],
    *,
    actor: Actor,
    now: datetime,
    chosen: Mapping[str, str] | None = None,
    **options: Any,
) -> Iterator[ActionAnswer]:
    """Act on any number of jobs, and yield an answer for each. Raises ``InvalidOption``.

    ``action`` is ``cancel``, ``requeue``, ``run_now``, ``move`` (with a ``queue`` or a
    ``priority``, high first) or ``delete``. Each batch of up to 500 jobs is one transaction. It is
    read from ``job_ids`` and run only when its first answer is needed. An action on several jobs
    has a summary entry in the operator log, which counts the results and keeps the conditions
    ``chosen``.
    """
    store = _store_for(actor)
    if action == "move":
        options = _read_move(**options)
    act: Callable[..., tuple[ActionAnswer, ...]] = partial(_in_tenant, getattr(store, action))
    repeat = options.pop("repeat_succeeded", None) if action == "requeue" else True
    if action == "requeue":
        _check_start(**options)
        options["may_repeat"] = None if repeat else ()
        act = partial(_requeue_once, partial(_requeue_and_warn, act), {})
    if action == "cancel":
        act = partial(_cancel_and_warn, act)
    conditions = redact_conditions(chosen or {}, action=action)
    whole: OperatorAction | None = None
    counts: Counter[ActionResult] = Counter()
    for batch in _batches(job_ids):
        if whole is None and chosen is None and len(batch) == 1:
            options |= {"may_repeat": batch} if repeat is None else {}
            options |= {"allows_outdated": repeat is not False} if action == "requeue" else {}
            yield from act(batch, actor=actor, now=now, **options)
            continue
        if whole is not None:
            give_way(store)
        with transaction.atomic(using=get_config().database):
            whole = whole or _log(action, "jobs", actor, at=now, before=conditions)
            answers = act(batch, actor=replace(actor, part_of=whole.pk), now=now, **options)
            counts.update(answer.result for answer in answers)
            whole.after = counts
            whole.result = max(counts, key=lambda result: (result.changed, counts[result]))
            whole.save(update_fields=["after", "result"])
        yield from answers


def _cancel_and_warn(
    act: Callable[..., tuple[ActionAnswer, ...]], batch: Sequence[UUID], **options: Any
) -> tuple[ActionAnswer, ...]:
    """Cancel a batch, and log the steps that waiting jobs will skip. Pumps log running jobs."""
    answers = act(batch, **options)
    ended = [answer.job_id for answer in answers if answer.result is ActionResult.DONE]
    rows = Checkpoint.objects.using(get_config().database).filter(job_id__in=ended, name=HELD_BACK)
    for job_id, value in rows.filter(run=F("job__run")).values_list("job_id", "value"):
        names = json.loads(value)
        text = "job %s was cancelled, so step %s will not run: %s"
        logger.warning(text, job_id, ", ".join(map(repr, names)), CLEANUP_ADVICE)
    return answers


def _check_start(*, from_beginning: bool = False, from_step: str | None = None) -> None:
    if from_step is not None:
        check_key("from_step", from_step, cap=bounds.MAX_ANSWER_NAME_CHARS)
        if from_beginning:
            raise InvalidOption("from_step", from_step, "cannot be combined with from_beginning")


def _requeue_and_warn(
    act: Callable[..., tuple[ActionAnswer, ...]],
    batch: Sequence[UUID],
    *,
    allows_outdated: bool = False,
    **options: Any,
) -> tuple[ActionAnswer, ...]:
    """Requeue a batch of jobs, and put a warning in the ``detail`` of those that need one."""
    outdated = find_outdated(batch)
    answers = act(batch, outdated=() if allows_outdated else outdated, **options)
    done = {each.job_id for each in answers if each.result.changed and not each.detail}
    warnings = dict.fromkeys(find_overlaps(done), OVERLAPS)
    warnings |= dict.fromkeys(done & outdated, OUTDATED)
    return tuple(replace(each, detail=warnings.get(each.job_id, each.detail)) for each in answers)


def _requeue_once(
    act: Callable[..., tuple[ActionAnswer, ...]],
    taken: dict[UUID, ActionAnswer],
    batch: Sequence[UUID],
    **options: Any,
) -> tuple[ActionAnswer, ...]:
    """Requeue a batch of jobs. ``taken`` has those that earlier batches requeued as dependents."""
    answers = act([job_id for job_id in batch if job_id not in taken], **options)
    taken |= {each.job_id: each for each in dependents_of(answers) if each.result.changed}
    for each in (*answers, *dependents_of(answers)):
        if each.detail in REQUEUE_WARNINGS and options["actor"].source in {"code", "trial"}:
            what = "was requeued, although" if each.result.changed else "was not requeued, because"
            logger.warning("job %s %s %s", each.job_id, what, each.detail)
    by_id = {answer.job_id: answer for answer in answers}
    return tuple(by_id.get(job_id) or taken[job_id] for job_id in batch)


def dependents_of(answers: Iterable[ActionAnswer]) -> list[ActionAnswer]:
    """Return the results for the dependent jobs that a requeue included automatically."""
    every = {answer.job_id: answer for answer in answers}
    return [each for one in every.values() for each in one.dependents if each.job_id not in every]


def _log(action: str, kind: str, actor: Actor, **fields: Any) -> OperatorAction:
    """Create an entry of the operator log. By default, its result is ``done``."""
    who = {"actor_name": actor.name, "actor_id": actor.user_id, "source": actor.source}
    row = {"action": action, "target_kind": kind, "reason": actor.reason, "result": "done"}
    return OperatorAction.objects.using(get_config().database).create(**who | row | fields)


@returns_connection
def pause(queue: str, *, until: datetime | None = None, actor: Actor, now: datetime) -> None:
    """Pause ``queue`` until the time ``until``, or until it is resumed."""
    _pause(_read_queue(queue), until=until, actor=actor, now=now)


@returns_connection
def pause_all(*, until: datetime | None = None, actor: Actor, now: datetime) -> None:
    """Pause all queues and schedules, including those that appear later."""
    _pause(bounds.ALL_QUEUES, until=until, actor=actor, now=now)


@returns_connection
def resume_all(*, actor: Actor, now: datetime) -> None:
    """End the pause of ``pause_all``. Queues and schedules with a pause of their own keep it."""
    _store_for(actor).resume(bounds.ALL_QUEUES, actor=actor, now=now)


@returns_connection
def adopt(*, actor: Actor, now: datetime) -> str | None:
    """Give the database to this process's ``ENVIRONMENT``, and pause everything.

    Returns the environment that it belonged to. If that was this one or none, the result is
    ``None`` and nothing changes. Raises ``ConfigurationError`` if its pumps may still be running.
    """
    return _store_for(actor).adopt(get_config().environment, actor=actor, now=now)


def _pause(queue: str, *, until: datetime | None, actor: Actor, now: datetime) -> None:
    _store_for(actor).pause(queue, until=_read_end(until, now=now), actor=actor, now=now)


def _read_end(until: datetime | None, *, now: datetime) -> datetime | None:
    until = None if until is None else validate_instant("until", until)
    if until is not None and until <= now:
        raise InvalidOption("until", until.isoformat(), "must be in the future")
    return until


@returns_connection
def resume(queue: str, *, actor: Actor, now: datetime) -> None:
    """Resume a paused queue."""
    queue = _read_queue(queue, stored=Queue.objects.filter(pk=queue, paused=True))
    _store_for(actor).resume(queue, actor=actor, now=now)


@returns_connection
def pause_job_type(
    name: str, *, until: datetime | None = None, actor: Actor, now: datetime
) -> bool:
    """Pause the job type ``name`` and its aliases in all queues, until ``until`` or a resume.

    Returns false if the type is already paused for longer, in which case that pause stays.
    """
    store, end = _store_for(actor), _read_end(until, now=now)
    with transaction.atomic(using=get_config().database):
        changed = [
            store.pause_job_type(each, until=end, actor=actor, now=now)
            for each in _read_job_names(name)
        ]
    return any(changed)


@returns_connection
def resume_job_type(name: str, *, actor: Actor, now: datetime) -> bool:
    """Resume the job type ``name`` and its aliases. Returns false if it was not paused."""
    store = _store_for(actor)
    with transaction.atomic(using=get_config().database):
        changed = [
            store.resume_job_type(each, actor=actor, now=now) for each in _read_job_names(name)
        ]
    return any(changed)


def _read_job_names(text: str) -> list[str]:
    name = trim(text)
    if not name or len(name) > bounds.MAX_WIRE_NAME_CHARS:
        hint = f"must be a job's name, with 1 to {bounds.MAX_WIRE_NAME_CHARS} characters"
        raise InvalidOption("name", text, hint)
    if name.endswith("*"):
        raise InvalidOption("name", text, "must name one job type, not a prefix")
    return registry.names_of(name)


@returns_connection
def set_limit(key: str, *, actor: Actor, now: datetime, **change: Unpack[CapChange]) -> None:
    """Limit how many jobs run at the same time (``number``), start in a period (``rate``), or both.

    ``key`` is ``queue_key(name)`` for a queue, a limit key, or a pattern like ``tenant:*``. A
    value that is not given does not change. ``None`` removes the operators' limit: the declared
    one applies again, if any.

    ``strict`` says whether the operators' rate is strict. Raises ``InvalidOption`` if there is no
    such rate, and for ``strict=False`` if it overrides a strict rate.
    """
    key = _read_key(key, undo=all(value is None for value in change.values()))
    _check_inherited_strictness(key, change)
    _store_for(actor).set_limit(key, actor=actor, now=now, **change)


@returns_connection
def lift_hold(key: str, *, actor: Actor, now: datetime) -> bool:
    """End the hold on a limit key, so that its jobs can start. Return whether it was on hold."""
    return _store_for(actor).lift_hold(_read_key(key, undo=True), actor=actor, now=now)


limit_queue = old_setter(set_limit, "limit_queue")
rate_queue = old_setter(set_limit, "rate_queue")
limit_key = old_setter(set_limit, "limit_key")
rate_key = old_setter(set_limit, "rate_key")


def _old_input_function(name: str) -> Callable[..., Any]:
    """Return a deprecated function that calls ``name`` in ``store.inputs``."""

    def call(*args: Any, **kwargs: Any) -> Any:
        from backwave_django.store import inputs  # noqa: PLC0415 - not needed at startup

        deprecation.warn(f"operations.{name}()", "keep large values in your own models")
        return getattr(inputs, name)(*args, **kwargs)

    return call


store_input = _old_input_function("store_input")
read_input = _old_input_function("read_input")


@returns_connection
def open_queue(queue: str, window: str | None, *, actor: Actor, now: datetime) -> None:
    """Set the hours in which ``queue`` is open: a window, or ``always``.

    ``None`` removes the operators' window: the settings apply again. Running jobs continue.
    """
    own = Queue.objects.filter(pk=queue, window__isnull=False)
    queue = _read_queue(queue, stored=own if window is None else None)
    _store_for(actor).set_window(queue, window, actor=actor, now=now)


@returns_connection
def drain(pump_id: UUID, *, actor: Actor, now: datetime) -> bool:
    """Request a pump to shut down gracefully; return false when it is not running."""
    return _store_for(actor).request_drain(pump_id, actor=actor, now=now)


@returns_connection
def pause_schedule(name: str, *, actor: Actor, now: datetime) -> ScheduleAnswer:
    """Pause a schedule until it is resumed."""
    return _store_for(actor).pause_schedule(name, actor=actor, now=now)


@returns_connection
def resume_schedule(name: str, *, actor: Actor, now: datetime) -> ScheduleAnswer:
    """Resume a paused schedule from now on."""
    return _store_for(actor).resume_schedule(name, actor=actor, now=now)


@returns_connection
def trigger_schedule(name: str, *, actor: Actor, now: datetime) -> ScheduleAnswer:
    """Enqueue one job of a schedule, due now. The next runs do not change."""
    return _store_for(actor).trigger_schedule(name, actor=actor, now=now)


@returns_connection
def acknowledge_schedule(name: str, *, actor: Actor, now: datetime) -> ScheduleAnswer:
    """End the alert about a run that a schedule has skipped."""
    return _store_for(actor).acknowledge_schedule(name, actor=actor, now=now)


@returns_connection
def save_schedule(spec: ScheduleSpec, *, actor: Actor, now: datetime) -> ScheduleAnswer:
    """Create or change a schedule that code does not declare."""
    return _store_for(actor).save_schedule(spec, actor=actor, now=now)


@returns_connection
def delete_schedule(name: str, *, actor: Actor, now: datetime) -> ScheduleAnswer:
    """Delete a schedule that code does not declare, or that is retired. Its jobs remain."""
    return _store_for(actor).delete_schedule(name, actor=actor, now=now)


@returns_connection
def acknowledge_failure(key: str, *, actor: Actor, now: datetime) -> bool:
    """Acknowledge a failure. Return false if the failure no longer exists.

    ``key`` is ``monitor.FailureRow.key``. The actor's reason becomes a note for other operators.
    The acknowledgement lasts until the failure comes back.
    """
    _check_reason(actor)
    alias = get_config().database
    with transaction.atomic(using=alias):
        known = {"acknowledged_at": now, "acknowledged_by": actor.name, "note": actor.reason}
        groups = FailureGroup.objects.using(alias).filter(pk=key)
        if not groups.update(**known):
            return False
        before = groups.values("wire_name", "error_class").get()
        _log("acknowledge", "failure", actor, at=now, target=key, before=before)
    return True


@returns_connection
def run_job_type(
    wire_name: str, args: Sequence[Any], kwargs: Mapping[str, Any], *, actor: Actor, now: datetime
) -> UUID:
    """Enqueue one job of a type that users may run, and return its ID.

    The operator log names the job, but not its arguments. Raises ``UnknownJobType`` if the job type
    does not exist or is not ``schedulable``, and what ``enqueue`` raises.
    """
    _check_reason(actor)
    job_type = registry.get_schedulable(wire_name)
    with transaction.atomic(using=get_config().database):
        job_id = job_type.enqueue(*args, **kwargs).id
        _log("run", "job_type", actor, at=now, target=wire_name, after={"job": str(job_id)})
    return job_id


@returns_connection
def purge(*, now: datetime) -> int:
    """Delete all rows past their retention, in batches, and return their number."""
    return sum(purge_steps(now=now))


@returns_connection
def purge_steps(*, now: datetime) -> Iterator[int]:
    """Purge lazily, one batch at a time, and yield the number of rows of each."""
    store = default_store()
    while True:
        answer = store.purge(limit=bounds.PURGE_BATCH, now=now)
        yield answer.count
        if not answer.full:
            return


@returns_connection
def cancel_workflow(workflow_id: UUID, *, actor: Actor, now: datetime) -> WorkflowAnswer:
    """Cancel the waiting jobs of a workflow and request its running jobs to stop."""
    return _on_workflow(_store_for(actor).cancel_workflow, workflow_id, actor=actor, now=now)


@returns_connection
def retry_workflow(
    workflow_id: UUID,
    *,
    scope: RetryScope,
    repeat_succeeded: bool = False,
    actor: Actor,
    now: datetime,
) -> WorkflowAnswer:
    """Requeue the failed jobs of a workflow, all together; see ``RetryScope``."""
    retry = partial(_store_for(actor).retry_workflow, scope=scope)
    return _on_workflow(retry, workflow_id, repeat_succeeded=repeat_succeeded, actor=actor, now=now)


@returns_connection
def restart_workflow(
    workflow_id: UUID, *, repeat_succeeded: bool = False, actor: Actor, now: datetime
) -> WorkflowAnswer:
    """Enqueue all jobs of an ended workflow again, as a new workflow with new IDs."""
    act = partial(_store_for(actor).restart_workflow, new_id=new_id)
    return _on_workflow(act, workflow_id, repeat_succeeded=repeat_succeeded, actor=actor, now=now)


def _on_workflow(act: Callable[..., WorkflowAnswer], flow: UUID, **by: Any) -> WorkflowAnswer:
    if not default_store().foreign_jobs(workflow=flow):
        return act(flow, **by)
    logger.warning(_FOREIGN, "workflow", flow)
    return WorkflowAnswer(workflow_id=flow, result=ActionResult.GONE)


def redact_conditions(chosen: Mapping[str, str], *, action: str) -> dict[str, str]:
    """Return a bulk action's job filters as the operator log keeps them, without personal data.

    The log outlasts the erasure of a customer's jobs, so it never has a business object, a search
    text or a tag's value. For a deletion, it keeps nothing that may reveal whose jobs they were.
    """
    return {name: _redact(name, text, action=action) for name, text in chosen.items()}


def _redact(name: str, text: str, *, action: str) -> str:
    if name in {"about", "search"}:
        return "..."
    if name == "tag":
        return text.partition("=")[0]
    return text if action != "delete" or name in _IMPERSONAL else "..."


def tally(answers: Iterable[ActionAnswer]) -> dict[ActionResult, int]:
    """Count the answers by result."""
    return dict(Counter(answer.result for answer in answers))


def _batches(job_ids: Iterable[UUID]) -> Iterator[Sequence[UUID]]:
    left = iter(job_ids)
    while batch := tuple(islice(left, bounds.MAX_BATCH)):
        yield batch


def _read_move(*, queue: str | None = None, priority: int | None = None) -> dict[str, Any]:
    if queue is None and priority is None:
        raise InvalidOption("queue", queue, "choose a queue, a priority or both")
    return {
        "queue": None if queue is None else _read_queue(queue),
        "priority": None if priority is None else check_priority(priority),
    }


def _read_queue(text: str, *, stored: QuerySet[Any] | None = None) -> str:
    """Return a queue's name stripped of spaces, unless ``stored`` has a row for the exact text."""
    name = trim(text)
    if name != text and stored is not None and stored.using(get_config().database).exists():
        return text
    if not name or len(name) > bounds.MAX_QUEUE_CHARS:
        raise InvalidOption("queue", text, f"must have 1 to {bounds.MAX_QUEUE_CHARS} characters")
    return name


def _read_key(key: str, *, undo: bool) -> str:
    queue = queue_of(key)
    if queue is not None:
        queue = _read_queue(queue, stored=Limit.objects.filter(pk=key) if undo else None)
        if queue.endswith("*"):
            raise InvalidOption("queue", queue, "must name one queue: * matches limit keys only")
        return queue_key(queue)
    if not key or len(key) > bounds.MAX_LIMIT_KEY_CHARS:
        raise InvalidOption("key", key, f"must have 1 to {bounds.MAX_LIMIT_KEY_CHARS} characters")
    return key


def _check_inherited_strictness(key: str, change: CapChange) -> None:
    """Raise ``InvalidOption`` if a change to a limit conflicts with a strict rate it overrides."""
    rate, strict = change.get("rate"), change.get("strict")
    if (rate is None and strict is not False) or (reason := _why_strict(key)) is None:
        return
    if strict is False:
        raise InvalidOption("strict", strict, reason)
    Rate.parse(str(rate), strict=True)  # Not every fraction can be strict.


def _why_strict(key: str) -> str | None:
    """Return why any operator's rate for ``key`` is strict and how to change that, or ``None``."""
    declared = declared_limits().limits
    for name in declared.concerning(key):
        if is_strict(declared.caps[name].rate):
            if queue_of(key) is None:
                return f"the code declares a strict rate for {name}: remove strict=True there"
            return 'BACKWAVE["LIMITS"] declares a strict rate: remove "STRICT" there'
    rows = Limit.objects.using(get_config().database).filter(source=PATTERN).exclude(pk=key)
    patterns = Limits({row.key: Cap(row.limit, stored_rate(row.rate)) for row in rows})
    for name in patterns.concerning(key):
        if is_strict(patterns.caps[name].rate):
            return f"the pattern {name} makes this rate strict: change the rate of the pattern"
    return None


def _store_for(actor: Actor) -> DatabaseStore:
    """Return the store for an action. Raises ``InvalidOption`` if the reason is too long."""
    _check_reason(actor)
    return default_store()


def _check_reason(actor: Actor) -> None:
    if len(actor.reason) > bounds.MAX_REASON_CHARS:
        hint = f"must have at most {bounds.MAX_REASON_CHARS:,} characters"
        raise InvalidOption("reason", f"{actor.reason[:20]}…", hint)
