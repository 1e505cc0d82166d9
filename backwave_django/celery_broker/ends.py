"""The ends of tasks that Celery's tracer never sees: cancelled, expired, timed out or lost.

An observer tells Celery of them as a worker's main process would, so that results, errbacks and
chords follow.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from billiard.einfo import ExceptionInfo
from celery import exceptions, states
from celery.backends.base import DisabledBackend

from backwave_django.celery_broker.apps import main_app
from backwave_django.celery_broker.job_type import CeleryJob
from backwave_django.celery_broker.messages import Message, revocation
from backwave_django.celery_broker.steps import end_mark, has_next_steps
from backwave_django.core.errors import BackwaveError, UndecodablePayload
from backwave_django.core.jobs.states import Cause, JobState
from backwave_django.jobs import ports
from backwave_django.jobs.declare.registry import registry
from backwave_django.store import celery as tables

if TYPE_CHECKING:
    from backwave_django.core.jobs.observers import OutcomeEvent


def settle(event: OutcomeEvent) -> None:
    """Tell Celery how the job of a task has ended."""
    history = ports.get_ports().monitor.read_history(event.job_id)
    is_requeued = history is not None and history.record.state is not event.state
    if history is None or is_requeued or tables.read([end_mark(event.job_id)]):
        return
    try:
        message = Message.from_payload(history.payload)
    except UndecodablePayload:
        return  # Without its ID, there is no result to store.
    job_type = registry.find(event.wire_name)
    is_known = isinstance(job_type, CeleryJob)
    task = job_type.task if isinstance(job_type, CeleryJob) else main_app().tasks["celery.map"]
    try:
        request = message.request(task, event.job_id)
    except Exception as error:  # Its body is refused, so only the headers say what it was.
        task.backend.mark_as_failure(message.headers.get("id", str(event.job_id)), error)
        return
    if event.state is JobState.CANCELLED or event.cause is Cause.EXPIRED:
        _revoke(request, event)
    elif not is_known:
        unknown = exceptions.NotRegistered(request.name)
        task.backend.mark_as_failure(request.id, unknown, request=request._context)  # noqa: SLF001 - as a worker does
    elif event.cause is Cause.TIMED_OUT:
        request.on_timeout(False, request.time_limits[0] or task.time_limit)  # noqa: FBT003 - Celery's
    else:
        _fail(request, event)


def _revoke(request: Any, event: OutcomeEvent) -> None:
    is_expired = event.cause is Cause.EXPIRED
    is_terminated = event.cause is Cause.OPERATOR and event.run is not None
    reason = "expired" if is_expired else "terminated" if is_terminated else "revoked"
    request._announce_revoked(reason, is_terminated, None, is_expired)  # noqa: SLF001 - as a worker does
    tables.delete(revocation(request.id))  # Without this, nobody could requeue the job.


def _fail(request: Any, event: OutcomeEvent) -> None:
    task, backend = request.task, request.task.backend
    has_results = not isinstance(backend, DisabledBackend)
    state = backend.get_state(request.id) if has_results else states.PENDING
    if event.error_class == "celery.exceptions.Reject" and state == states.FAILURE:
        return  # Newer versions of Celery fail a rejected task themselves.
    if state == states.SUCCESS and not has_next_steps(request):
        return  # Only the job's outcome was lost.
    is_lost = event.cause in {Cause.INTERRUPTED, Cause.LAPSED, Cause.CRASHED}
    text = f"{event.error_class}: {event.message}" if event.error_class else f"job {event.cause}"
    error: Exception = BackwaveError(text)
    if is_lost:
        error = exceptions.WorkerLostError(f"Worker exited prematurely: job {event.job_id}.")
    if task.acks_late or state == states.SUCCESS:  # A worker would requeue it, or let it be.
        context = request._context  # noqa: SLF001 - as a worker does
        backend.mark_as_failure(request.id, error, None, context, request.store_errors)
        return
    try:
        raise error  # noqa: TRY301 - Celery needs a traceback.
    except Exception:
        request.on_failure(ExceptionInfo())
