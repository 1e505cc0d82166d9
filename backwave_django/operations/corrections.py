"""Corrections: a failed job runs again as a new job, with some of its arguments changed.

The failed job stays as it is, because its attempts and its error belong to its own arguments. It is
dismissed in the transaction that enqueues the new job, and its lock lets only one correction pass.
"""

import json
from collections.abc import Iterator, Mapping
from contextlib import ExitStack, contextmanager, suppress
from datetime import datetime
from typing import Any
from uuid import UUID

from msgspec.structs import replace

from backwave_django.conf import get_config
from backwave_django.core.actions import OWNER_CLOSED, ActionAnswer, ActionResult, Actor
from backwave_django.core.celery_names import CELERY_JOB_PREFIX
from backwave_django.core.errors import (
    ConfigurationError,
    InvalidOption,
    UndecodablePayload,
    WrongArguments,
)
from backwave_django.core.lifecycle.checkpoints import ValueKind, checkpoint_kind
from backwave_django.core.lifecycle.items import ItemRecord
from backwave_django.core.lifecycle.job import IfDuplicate, NewJob
from backwave_django.core.lifecycle.owners import Exemption
from backwave_django.core.lifecycle.states import JobState, describe_state
from backwave_django.core.lifecycle.workflows import FAILED_STATES, REQUEUE_REST_JOB_TYPE
from backwave_django.core.signals import GiveUp
from backwave_django.jobs.declare.job_type import JobType
from backwave_django.jobs.declare.registry import registry
from backwave_django.jobs.enqueue.batches import add_batch_key
from backwave_django.jobs.enqueue.owners import NOBODY, owned_by
from backwave_django.jobs.project_errors import reporting_project_errors
from backwave_django.jobs.runtime.carried import apply_carried_values
from backwave_django.jobs.runtime.parameters import Call
from backwave_django.jobs.tags import CORRECTION_OF_TAG, RERUN_OF_TAG, ROW_RUN_TAG, encode_tags
from backwave_django.models import Dependency, Job
from backwave_django.models.owner import ClosedOwner
from backwave_django.operations.arguments import (
    create_audit_log_entry,
    filter_current_tenant_jobs,
    find_started_at_most_once,
    run_in_write_transaction,
)
from backwave_django.operations.bulk import reject_other_tenant_job
from backwave_django.store import default_store
from backwave_django.store.dismissals import Dismissal
from backwave_django.store.job_locks import LockedJob


class CorrectionRefused(Exception):
    """A job cannot be corrected. The argument says why, in a clause about "it"."""


def correct_job(
    job_id: UUID, arguments: Mapping[str, Any], *, repeat_work: bool, actor: Actor, now: datetime
) -> ActionAnswer:
    """Correct a job, and record that in the audit log; see ``JobHandle.correct``."""
    given: Any = arguments  # A caller may ignore the annotation.
    is_by_name = isinstance(given, Mapping) and all(isinstance(key, str) for key in given)
    if not (is_by_name and arguments):
        hint = 'must name the arguments to change, as in {"to": "ada@example.com"}'
        raise InvalidOption("arguments", "...", hint)
    if not filter_current_tenant_jobs([job_id]):
        return reject_other_tenant_job(job_id)

    def correct_and_log() -> ActionAnswer:
        locked = default_store().lock_jobs([job_id]).get(job_id)
        if locked is None:
            answer = ActionAnswer(job_id=job_id, result=ActionResult.GONE, state=None)
        else:
            answer = _correct_locked_job(
                locked, arguments, repeat_work=repeat_work, actor=actor, now=now
            )
        after = {}
        if answer.corrected_as is not None:
            after = {"corrected_as": str(answer.corrected_as), "arguments": sorted(arguments)}
        entry = {"target": str(job_id), "after": after, "result": answer.result.value}
        create_audit_log_entry("correct", "job", actor, at=now, **entry)
        return answer

    return run_in_write_transaction(correct_and_log)


def _correct_locked_job(
    locked: LockedJob,
    arguments: Mapping[str, Any],
    *,
    repeat_work: bool,
    actor: Actor,
    now: datetime,
) -> ActionAnswer:
    store = default_store()
    job = Job.objects.using(get_config().database).get(pk=locked.id)
    try:
        check_can_be_corrected(job, locked.state, store.read_dismissals([job.pk]).get(job.pk))
        job_type, call = read_stored_call(job)
        if not repeat_work:
            _check_no_work_is_repeated(job)
        correction = _build_correction(job, job_type, call, arguments)
        _check_owner_is_open(correction)
    except CorrectionRefused as refusal:
        return ActionAnswer(
            job_id=job.pk, result=ActionResult.REFUSED, state=locked.state, detail=str(refusal)
        )
    return store.enqueue_correction(locked, replace(correction, due_at=now), actor=actor, now=now)


def check_can_be_corrected(job: Job, state: JobState, dismissal: Dismissal | None) -> None:
    """Raise ``CorrectionRefused`` if no new job can take the place of this one."""
    if state not in FAILED_STATES:
        raise CorrectionRefused(f"a job that is {describe_state(state)} cannot be corrected")
    if dismissal is not None and dismissal.corrected_as is not None:
        raise CorrectionRefused(f"it has been corrected already, as job {dismissal.corrected_as}")
    _check_owner_is_open(job)
    if (items := ItemRecord.decode(job.item_record)) and items.done:
        raise CorrectionRefused("some of its items are done, and a new job would repeat them")
    edges = Dependency.objects.using(get_config().database).exclude(kind="line")
    if edges.filter(child_id=job.pk).exists():
        raise CorrectionRefused("it has parents or parts, whose outputs a new job would not get")
    dependents = edges.filter(parent_id=job.pk).exclude(child__wire_name=REQUEUE_REST_JOB_TYPE)
    if dependents.exists():
        raise CorrectionRefused("other jobs depend on it, and would not wait for a new job")
    if job.workflow is not None:
        raise CorrectionRefused("it is a step of a workflow, whose retry would run it unchanged")
    if ROW_RUN_TAG in job.tags:
        raise CorrectionRefused("it belongs to one row of a schedule: fix that row, and requeue it")


def _check_owner_is_open(job: Job | NewJob) -> None:
    if job.owner is None or job.exemption is not None:
        return
    if ClosedOwner.objects.using(get_config().database).filter(pk=job.owner).exists():
        raise CorrectionRefused(OWNER_CLOSED)


def _check_no_work_is_repeated(job: Job) -> None:
    if may_repeat_work(job):
        raise CorrectionRefused(
            "the new job may repeat work that is already done, which needs repeat_work"
        )


def may_repeat_work(job: Job) -> bool:
    """Return whether a job has saved progress, or has started with ``at_most_once``."""
    for row in default_store().read_checkpoints(job_id=job.pk):
        is_sent_event = row.is_from_outside and checkpoint_kind(row.name) is ValueKind.EVENT
        if not (is_sent_event or row.is_from_enqueue):
            return True
    return bool(find_started_at_most_once([job.pk]))


def read_stored_call(job: Job) -> tuple[JobType[..., Any], Call]:
    """Return a job's type, and its arguments as an attempt would get them.

    Raises ``CorrectionRefused``.
    """
    if job.wire_name.startswith(CELERY_JOB_PREFIX):
        raise CorrectionRefused("it is a Celery task, which only Celery can send")
    job_type = registry.find(job.wire_name)
    if job_type is None:
        raise CorrectionRefused("its job type is not declared in this process")
    try:
        with _in_context_of(job):
            call = job_type.decode(job.payload, job.payload_version)
    except UndecodablePayload, WrongArguments:
        raise CorrectionRefused("its stored arguments do not fit its function") from None
    except ConfigurationError:
        raise CorrectionRefused("this process cannot decrypt its secret arguments") from None
    if call.args and job_type.parameters.has_shifted_arguments:
        raise CorrectionRefused("a decorator shifts its arguments, so their names are unknown")
    return job_type, call


@contextmanager
def _in_context_of(job: Job) -> Iterator[None]:
    """Let the project's functions see the job's owner and carried values, not the operator's."""
    with ExitStack() as stack:
        try:
            stack.enter_context(apply_carried_values(json.dumps(job.tags)))
        except ConfigurationError, GiveUp:
            raise CorrectionRefused("a value that it carries can no longer be applied") from None
        with owned_by(job.owner or NOBODY):
            yield


def _build_correction(
    job: Job, job_type: JobType[..., Any], call: Call, arguments: Mapping[str, Any]
) -> NewJob:
    """Return the job that replaces ``job``. Raises what ``enqueue`` raises.

    What the job type computes from the arguments is computed again. All else is the old job's.
    """
    parameters = job_type.parameters
    positional = parameters.ordered[: len(call.args)]
    args, kwargs = parameters.replace_arguments(call, arguments, lambda name, _old: arguments[name])
    kwargs |= {name: value for name, value in arguments.items() if name not in positional}
    with _in_context_of(job):
        with reporting_project_errors(job_type.wire_name):
            declared = job_type.options().new_job(args, kwargs, include_carried_values=False)
        tags = _merge_tags(job, job_type, call, declared)

    is_owner_computed = callable(job_type.owner) and (declared.owner or declared.is_shared)
    owner = declared.owner if is_owner_computed else job.owner
    exemption = Exemption(job.exemption) if job.exemption else declared.exemption
    correction = replace(
        declared,
        queue=job.queue,
        priority=-job.priority,
        tags=encode_tags(tags),
        about=job.about if job_type.about is None else declared.about,
        owner=owner,
        exemption=None if owner is None else exemption,
        scheduled_for=job.scheduled_for,
        own_retry=job.own_retry,
        own_attempts=job.own_attempts,
        own_timeout_seconds=job.own_timeout_seconds,
        is_copy=True,
    )
    if not (job_type.unique and callable(job_type.unique.key)):
        correction = replace(correction, unique_key=job.unique_key)
    # The stored policy "debounce" is no ``IfDuplicate``, and only a job type can declare it.
    if job.if_duplicate and job.if_duplicate in IfDuplicate:
        correction = replace(correction, if_duplicate=IfDuplicate(job.if_duplicate), debounce=None)
    if job_type.batch is None:
        return correction
    return add_batch_key(correction, parameter=parameters.ordered[0])


def _merge_tags(
    job: Job, job_type: JobType[..., Any], old_call: Call, declared: NewJob
) -> dict[str, Any]:
    """Return the old job's tags, with new ones in place of those that came from its arguments."""
    tags = {name: value for name, value in job.tags.items() if name != RERUN_OF_TAG}
    if (compute_tags := job_type.tags_function) is not None:
        # The function may fail for the old arguments by now, if their row has been deleted.
        with suppress(WrongArguments), reporting_project_errors(job_type.wire_name):
            for name in job_type.parameters.evaluate_key_source(compute_tags, *old_call) or ():
                tags.pop(name, None)
        tags |= json.loads(declared.tags)
    return tags | {CORRECTION_OF_TAG: str(job.pk)}
