"""Decides the outcome of a job from the state in which Celery's tracer has left its task.

===================================================  ===============================================
The task                                             Its attempt
===================================================  ===============================================
returns, replaces itself, or raises ``Ignore``       succeeds
raises an error, or ``Reject``                       fails, and the job is dead-lettered
stores ``FAILURE``, and raises ``Ignore``            fails, and the job is dead-lettered
raises ``Retry``, but has sent no retry              fails, and the job is dead-lettered
retries, even if it then returns or raises           fails, and the retry is the job's next attempt
retries under another ID, or in the last attempt     is cancelled, and the retry is a new job
raises ``Reject(requeue=True)``                      is snoozed
===================================================  ===============================================

*Held messages* are tasks that the attempt has sent, such as its retry, but that are enqueued only
when it ends.

``external_outcomes`` has the ends that the tracer does not see, such as a hard time limit.
"""

from types import TracebackType
from typing import Any, Final

from celery import states

from backwave_django.celery_broker.messages import Message
from backwave_django.celery_broker.retries import prepare_next_attempt, take_retry
from backwave_django.celery_broker.task_attempts import TaskAttempt
from backwave_django.core.signals import AttemptSignal, Cancelled, Snooze
from backwave_django.pumps.reporting.tracebacks import join_traceback, split_traceback

#: The tag with the number of the run whose failure Celery has already handled. It keeps the
#: observer in ``external_outcomes`` from reporting that failure to Celery again.
HANDLED_RUN_TAG: Final = "celery.handled"
#: The functions through which ``retry`` raises, with their modules.
_RETRY_FUNCTIONS: Final = {
    ("celery.app.task", "retry"),
    ("celery.utils.serialization", "raise_with_context"),
}
_UNSENT_RETRY_NOTE: Final = (
    "The task raised Retry, but no retry was sent. A task cannot retry if another task calls it as "
    "a function."
)


def finish_attempt(attempt: TaskAttempt, message: Message, info: Any) -> str | None:
    """Send an attempt's held messages, and then raise its error or return a note.

    ``info`` is the tracer's ``TraceInfo``, or ``None`` for a success. Its ``retval`` is the
    exception that the task has raised. Only a task that has replaced itself has a note.
    """
    state = states.SUCCESS if info is None else info.state
    if state == states.REJECTED and info.retval.requeue:
        raise Snooze(0) from info.retval
    if state == states.RETRY:
        raise _end_with_retry(attempt, message, info.retval)
    # The task has sent a retry, but has caught the ``Retry`` or has never raised it.
    if attempt.sent_retry is not None:
        raise _end_with_retry(attempt, message, attempt.sent_retry)
    if state in {states.FAILURE, states.REJECTED}:
        error = _drop_frames_of_retry(info.retval)
    elif state == states.IGNORED and attempt.has_stored_failure and not attempt.replacements:
        error = _find_cause(info.retval, given=attempt.stored_result)
    else:
        note = "replaced by another task" if attempt.replacements else None
        _send_held_messages(attempt, is_final=True)
        return note
    _send_held_messages(attempt, is_final=False)
    # Whether a rejection counts as a failure depends on the version of Celery.
    if state != states.REJECTED or attempt.has_reported_failure:
        _note_that_celery_knows(attempt)
    raise error


def _end_with_retry(attempt: TaskAttempt, message: Message, signal: Any) -> BaseException:
    """Return the exception that ends an attempt whose task has raised ``signal``, a ``Retry``.

    There are three cases:

    1. The retry can be this job's next attempt. The exception schedules that attempt.
    2. A retry was sent, but only as a new job. The exception cancels this job.
    3. No retry was sent. The exception is the task's own error, with a note.
    """
    # Celery keeps the original error in ``args[1]``. If the error cannot be pickled, ``signal.exc``
    # is only a stand-in for it.
    given = signal.args[1] if len(signal.args) > 1 else signal.exc
    error = _find_cause(signal, given=given)
    if (retry := take_retry(attempt)) is not None:
        _send_held_messages(attempt, is_final=False)
        return prepare_next_attempt(attempt, message, retry, error)
    _note_that_celery_knows(attempt)
    # ``sig`` is the retry that ``Task.retry`` has published, unless the task ran eagerly.
    if attempt.held_messages or (signal.sig is not None and not signal.is_eager):
        attempt.commit_result_and_messages()
        return Cancelled("retried as another job")
    error.add_note(_UNSENT_RETRY_NOTE)
    return error


def _send_held_messages(attempt: TaskAttempt, *, is_final: bool) -> None:
    """Enqueue the held messages and the task's replacement, if there are any.

    A job makes only one final commit. A failure is not final, because the job may run again.
    """
    if attempt.held_messages or attempt.replacements:
        attempt.commit_result_and_messages(is_final=is_final)


def _note_that_celery_knows(attempt: TaskAttempt) -> None:
    """Tag the job, so that the end of this run is not reported to Celery a second time."""
    attempt.ctx.add_tags({HANDLED_RUN_TAG: attempt.ctx.lease_token})


def _find_cause(signal: Exception, *, given: object) -> BaseException:
    """Return the error for which a task has raised ``signal``, a ``Retry`` or an ``Ignore``.

    That is ``given``, or else the error that the task was handling, or else ``signal`` itself.
    """
    error = next(
        candidate
        for candidate in (given, signal.__context__, signal)
        # Skip Backwave's control-flow exceptions, such as ``Snooze``, which are not failures.
        if isinstance(candidate, Exception) and not isinstance(candidate, AttemptSignal)
    )
    if error.__traceback__ is None:  # It has never been raised.
        BaseException.with_traceback(error, signal.__traceback__)
    return _drop_frames_of_retry(error)


def _drop_frames_of_retry(error: BaseException) -> BaseException:
    """Remove from a traceback what ``retry`` adds when it gives up and raises ``error`` again.

    The last failure of a task then has the same fingerprint as those before it.
    """
    entries = split_traceback(error.__traceback__)
    positions = [position for position, entry in enumerate(entries) if _is_in_retry(entry)]
    if positions:
        # The frames below are where the error was first raised. A new error has none.
        kept = entries[positions[-1] + 1 :] or entries[: positions[0]]
        BaseException.with_traceback(error, join_traceback(kept))
    return error


def _is_in_retry(entry: TracebackType) -> bool:
    frame = entry.tb_frame
    return (frame.f_globals.get("__name__"), frame.f_code.co_name) in _RETRY_FUNCTIONS
