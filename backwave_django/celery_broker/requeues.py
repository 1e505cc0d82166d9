"""Makes the result of a requeued Celery task ``PENDING`` again.

When a task fails, a failure is also stored for the later steps of its chain and for the body of its
chord. A requeue deletes all of these, so that ``get()`` waits for the new run. This happens in the
transaction of the requeue. Any later, it could delete the new run's result.
"""

from collections.abc import Sequence
from contextlib import suppress
from typing import Any
from uuid import UUID

from celery import maybe_signature, states

from backwave_django.celery_broker.apps import primary_celery_app
from backwave_django.celery_broker.job_type import CeleryTaskJobType
from backwave_django.celery_broker.messages import Message
from backwave_django.celery_broker.task_attempts import task_ended_marker_key
from backwave_django.celery_broker.unreached import iter_unreached_tasks, list_body_steps
from backwave_django.core.celery_names import CELERY_JOB_PREFIX
from backwave_django.core.errors import UndecodablePayload
from backwave_django.core.strings import shorten_with_hash
from backwave_django.jobs.declare.registry import registry
from backwave_django.store import celery_results as tables


def forget_failures(job_ids: Sequence[UUID]) -> None:
    """Delete the stored failures of the Celery tasks among these requeued jobs."""
    for job_id, wire_name, payload in tables.list_payloads(CELERY_JOB_PREFIX, job_ids):
        try:
            message = Message.from_payload(payload)
        except UndecodablePayload:
            continue  # Without its ID, it has no result.
        job_type = registry.find(wire_name)
        if isinstance(job_type, CeleryTaskJobType):
            task = job_type.task
        else:  # A ``Request`` needs a task, so a built-in one stands in.
            task = primary_celery_app().tasks["celery.map"]
        _forget_failure_of_job(task, job_id, message)


def _forget_failure_of_job(task: Any, job_id: UUID, message: Message) -> None:
    if tables.read_stored_values([task_ended_marker_key(job_id)]):
        return  # The task will not run again, because other jobs have taken over from it.
    _forget_failure(task.backend, message.headers.get("id", str(job_id)))
    try:
        request = message.to_celery_request(task, job_id)
    except Exception:  # The message cannot be decoded, so no failure was stored for later steps.
        return
    fields = request.request_dict
    _reopen_chord(task.backend, request.id, group_id=fields.get("group"), body=fields.get("chord"))
    _forget_failures_of_steps(task.backend, (fields.get("chain") or ())[::-1])


def _forget_failures_of_steps(backend: Any, steps: Sequence[Any]) -> None:
    for request in iter_unreached_tasks(steps, backend.app):
        _forget_failure(backend, request.id)
        _reopen_chord(backend, request.id, group_id=request.group, body=request.chord)


def _reopen_chord(backend: Any, task_id: str, *, group_id: str | None, body: Any) -> None:
    """Make a chord wait for a failed member again. Does nothing with another result backend."""
    if not (group_id and body):
        return
    if tables.try_delete_failed_chord_part(shorten_with_hash(group_id), shorten_with_hash(task_id)):
        _forget_failures_of_steps(backend, list_body_steps(maybe_signature(body, app=backend.app)))


def _forget_failure(backend: Any, task_id: str) -> None:
    with suppress(NotImplementedError):  # The project stores no results.
        if backend.get_state(task_id) in states.PROPAGATE_STATES:
            backend.forget(task_id)
