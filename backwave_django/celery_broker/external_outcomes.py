"""Tells Celery about tasks that end outside its tracer: cancelled, expired, timed out or lost.

An observer calls the same methods of the task's ``Request`` as a worker's main process. So Celery
itself decides, by the task's options, about results, hooks, errbacks, chords and another run.

A task's marker is the row under ``task_ended_marker_key``, which exists once the task's end has
been handled.
"""

import signal
from collections.abc import Callable
from typing import Any, Final

from billiard.einfo import ExceptionInfo
from celery import exceptions, signals, states
from celery.backends.base import DisabledBackend
from msgspec.structs import replace

from backwave_django import telemetry
from backwave_django.celery_broker.apps import BrokerOptions, primary_celery_app
from backwave_django.celery_broker.job_type import CeleryTaskJobType
from backwave_django.celery_broker.messages import Message, revocation_key, termination_signal_key
from backwave_django.celery_broker.publishing import publish
from backwave_django.celery_broker.results import patch_result_backend
from backwave_django.celery_broker.retries import count_retries
from backwave_django.celery_broker.task_attempts import (
    TaskAttempt,
    current_task_attempt,
    has_follow_up_tasks,
    insert_jobs,
    task_ended_marker_key,
)
from backwave_django.celery_broker.time_limits import get_time_limits
from backwave_django.core.errors import BackwaveError, UndecodablePayload
from backwave_django.core.lifecycle.observers import OutcomeEvent
from backwave_django.core.lifecycle.states import Cause, JobState
from backwave_django.jobs import ports
from backwave_django.jobs.declare.registry import registry
from backwave_django.jobs.records import JobHistory
from backwave_django.jobs.runtime.context import current
from backwave_django.logs import SafeLogger
from backwave_django.store import celery_results as tables
lazy from backwave_django.sentry.events import add_traceback_to_scope

logger = SafeLogger("backwave.job")

#: The errors that end a process of Celery's pool.
_PROCESS_EXIT_ERRORS: Final = {"SystemExit", "KeyboardInterrupt"}


def report_outcome_to_celery(event: OutcomeEvent) -> None:
    """Report a job that ended outside Celery's tracer (as by a timeout) to Celery's handlers."""
    history = ports.get_ports().monitor.read_history(event.job_id)
    if history is None or history.record.state is not event.state:
        return  # The job has been deleted or requeued since it ended.
    if tables.read_stored_values([task_ended_marker_key(event.job_id)]):
        return  # Celery already knows how the task has ended.
    try:
        message = Message.from_payload(history.payload)
    except UndecodablePayload:
        return  # Without its ID, there is no result to store.
    job_type = registry.find(event.wire_name)
    is_known = isinstance(job_type, CeleryTaskJobType)
    if isinstance(job_type, CeleryTaskJobType):
        task = job_type.task
    else:
        # A ``Request`` needs a task. This process lacks the real one, so a built-in task stands in.
        task = primary_celery_app().tasks["celery.map"]
    # Each attempt before the last one counts as a retry. A job that never started has had none.
    retries = count_retries(message, attempts=max(event.attempt - 1, 0))
    try:
        request = message.to_celery_request(task, event.job_id, retries=retries)
    except Exception as error:  # Its body is refused, so only the headers say what it was.
        task.backend.mark_as_failure(message.headers.get("id", str(event.job_id)), error)
        return
    report: Callable[[Any, OutcomeEvent], None]
    if event.state is JobState.CANCELLED or event.cause is Cause.EXPIRED:
        report = _report_revoked
    elif not is_known:
        report = _report_unregistered_task
    elif event.cause is Cause.TIMED_OUT:
        report = _report_time_limit
    else:
        report = _report_failure
    _show_stack_in_sentry(history)
    # Celery may ask for this message to be sent again. It then needs an ID, a task name and the
    # current number of retries.
    headers = {"id": request.id, "task": task.name} | message.headers | {"retries": retries}
    _report_and_enqueue_follow_ups(report, request, event, replace(message, headers=headers))


def _report_and_enqueue_follow_ups(
    report: Callable[[Any, OutcomeEvent], None], request: Any, event: OutcomeEvent, message: Message
) -> None:
    """Call ``report`` to tell Celery how a task ended.

    The messages that Celery sends meanwhile, such as errbacks or a retry, are held back. They are
    then enqueued together with the task's marker, so that a second report cannot repeat them.
    """

    def on_reject(_logger: object, _errors: object, requeue: bool) -> None:  # noqa: FBT001 - Celery's
        if requeue:
            redelivery = replace(
                message, delivery_info=message.delivery_info | {"redelivered": True}
            )
            publish(
                redelivery,
                event.queue,
                BrokerOptions.from_transport_options(request.app.conf.broker_transport_options),
            )

    ctx = current()
    assert ctx is not None, "an observer has a context"
    patch_result_backend(request.task.backend)
    attempt = TaskAttempt(ctx, request)
    request.on_reject = on_reject
    token = current_task_attempt.set(attempt)
    try:
        report(request, event)
    except Exception:
        if not attempt.has_reported_failure:
            raise
        # Only the project's hooks run this late. Another attempt would call the errbacks again.
        logger.exception("a failure hook of task %s failed", request.id)
    finally:
        current_task_attempt.reset(token)
        if attempt.held_messages:
            with tables.transaction():
                if tables.try_create_marker(task_ended_marker_key(event.job_id)):
                    insert_jobs([job for job, _message in attempt.held_messages])


def _show_stack_in_sentry(history: JobHistory) -> None:
    """Add the task's last stack to the event that Celery's own log line causes."""
    failure = history.attempts[-1].failure if history.attempts else None
    if failure and failure.traceback and telemetry.reports_to_sentry():
        add_traceback_to_scope(failure.traceback)


def _report_revoked(request: Any, event: OutcomeEvent) -> None:
    """Report a job that has expired or was cancelled.

    Celery calls a task *terminated* if it was stopped while it was running.
    """
    is_expired = event.cause is Cause.EXPIRED
    is_terminated = event.cause is Cause.OPERATOR and event.run is not None
    if is_expired:
        reason = "expired"
    elif is_terminated:
        reason = "terminated"
    else:
        reason = "revoked"
    signum = _read_termination_signal(event) if is_terminated else None
    request._announce_revoked(reason, is_terminated, signum, is_expired)  # noqa: SLF001 - as a worker does
    tables.delete_value(revocation_key(request.id))  # Without this, nobody could requeue the job.
    if is_terminated:
        request.on_failure(_make_exception_info(exceptions.Terminated(signum)))


def _read_termination_signal(event: OutcomeEvent) -> int:
    """Return the signal that terminated a task.

    As in Celery, it is an enum member if there is one for its number.
    """
    name = termination_signal_key(event.job_id)
    stored = tables.read_stored_values([name]).get(name)
    # The value is the signal's number, followed by the ID of the request to terminate.
    number = signal.SIGTERM if stored is None else int(stored.split()[0])
    return next((member for member in signal.Signals if member == number), number)


def _report_unregistered_task(request: Any, _event: OutcomeEvent) -> None:
    error = exceptions.NotRegistered(request.type)
    request.task.backend.mark_as_failure(request.id, error, request=request._context)  # noqa: SLF001 - as a worker does


def _report_time_limit(request: Any, _event: OutcomeEvent) -> None:
    seconds = get_time_limits(request.task, request.time_limits).hard
    info = _make_exception_info(exceptions.TimeLimitExceeded(seconds))
    # A Celery worker makes both of these calls, and each stores the failure. So the errbacks are
    # called twice, here as in a worker.
    request.on_failure(info, return_ok=True)
    request.on_timeout(False, seconds)  # noqa: FBT003 - Celery's


def _report_failure(request: Any, event: OutcomeEvent) -> None:
    """Report a task's failure to Celery.

    A lost task with ``acks_late`` is not sent again.
    """
    is_lost = event.cause in {Cause.INTERRUPTED, Cause.LAPSED, Cause.CRASHED}
    task = request.task
    backend = request.task.backend
    has_results = not isinstance(backend, DisabledBackend)
    state = backend.get_state(request.id) if has_results else states.PENDING
    if state == states.SUCCESS and not has_follow_up_tasks(request):
        return  # Only the job's outcome was lost.
    text = f"{event.error_class}: {event.message}" if event.error_class else f"job {event.cause}"
    error: Exception = BackwaveError(text)
    if is_lost or event.error_class in _PROCESS_EXIT_ERRORS:
        error = exceptions.WorkerLostError(f"Worker exited prematurely: job {event.job_id}.")
    # Two cases bypass ``on_failure``. It might send a lost task with ``acks_late`` again and again.
    # And it may ignore a task that has stored its success, although this task has not sent the
    # tasks that follow it.
    if (is_lost and task.acks_late) or state == states.SUCCESS:
        context = request._context  # noqa: SLF001 - as a worker does
        backend.mark_as_failure(request.id, error, None, context, request.store_errors)
        _send_task_failure_signal(request, error, _make_exception_info(error))
    else:
        request.on_failure(_make_exception_info(error))


def _send_task_failure_signal(request: Any, error: Exception, info: Any) -> None:
    task_details = {"task_id": request.id, "args": request.args, "kwargs": request.kwargs}
    signals.task_failure.send(
        sender=request.task, exception=error, traceback=info.traceback, einfo=info, **task_details
    )


def _make_exception_info(error: Exception) -> Any:
    try:
        raise error  # noqa: TRY301 - Celery needs a traceback.
    except Exception:
        return ExceptionInfo()
