"""Builds the ``TaskResult`` of a Django task from its job.

No result is stored. One is built after an enqueue, at the start of an attempt, and from the job's
history for ``get_result``. Jobs have more states and ways to fail than tasks do, so the tables
below translate them.
"""

import json
from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import asdict, fields
from datetime import datetime
from typing import Any, Final

from django.tasks.base import Task, TaskError, TaskResult, TaskResultStatus
from django.utils.json import normalize_json

from backwave_django.core.bounds import UNTIL_RESUMED
from backwave_django.core.lifecycle.interruptions import INTERRUPTION_ERROR_CLASS
from backwave_django.core.lifecycle.outcomes import ATTEMPT_USING_KINDS, Failure, OutcomeKind
from backwave_django.core.lifecycle.states import Cause, JobState
from backwave_django.jobs.framework import framework_of_task
from backwave_django.jobs.handles import JobHandle
from backwave_django.jobs.payload.codec import decode, decode_call_as_passed
from backwave_django.jobs.payload.extended_types import Secret
from backwave_django.jobs.records import JobHistory, JobRecord, PastAttempt
from backwave_django.jobs.runtime.context import JobContext

#: Any other state maps to ``FAILED``, the only other status that tasks have.
_TASK_STATUS_BY_JOB_STATE: Final = {
    JobState.SCHEDULED: TaskResultStatus.READY,
    JobState.AWAITING: TaskResultStatus.READY,
    JobState.LEASED: TaskResultStatus.RUNNING,
    JobState.SUCCEEDED: TaskResultStatus.SUCCESSFUL,
}
#: The outcomes that count as attempts of the task. Snoozes and releases don't.
_COUNTED_OUTCOME_KINDS: Final = ATTEMPT_USING_KINDS | {
    OutcomeKind.SUCCEEDED,
    OutcomeKind.CANCELLED,
    OutcomeKind.LAPSED,
}
#: The errors to report for attempts that end with neither an exception nor success.
_ERRORS_BY_OUTCOME_KIND: Final = {
    # An attempt has lapsed if its lease ended without a report. Earlier releases stored no failure
    # for such an attempt.
    OutcomeKind.LAPSED: ("JobLost", "the attempt ended with its process"),
    OutcomeKind.CANCELLED: ("Cancelled", "the attempt was cancelled"),
}
#: The error to report for a failed task if none of its attempts has one, as when it never ran, or
#: the history of attempts is switched off.
_ERRORS_BY_CAUSE: Final = {
    Cause.FAILED: ("BackwaveError", "no attempts left"),
    Cause.GAVE_UP: ("GiveUp", "its failure is not retried"),
    Cause.TIMED_OUT: ("JobTimedOut", "it ran longer than its timeout"),
    Cause.CRASHED: ("JobCrashed", "it killed its own process"),
    Cause.LAPSED: ("JobLost", "its process was lost too often"),
    Cause.INTERRUPTED: ("JobLost", "it was interrupted, and must not start twice"),
    Cause.OUTPUT_REFUSED: ("UnserializableValue", "its output could not be stored"),
    Cause.EXPIRED: ("JobExpired", "its deadline passed"),
    Cause.UNDECODABLE: ("BackwaveError", "its payload cannot be decoded"),
    Cause.UNROUTABLE: ("UnknownJobType", "no pump could run it"),
    Cause.OPERATOR: ("Cancelled", "cancelled by an operator, or superseded while it was running"),
    Cause.PARENT: ("Cancelled", "a job that it waited for did not succeed"),
    Cause.SUPERSEDED: ("Cancelled", "a job with the same unique key replaced it"),
    Cause.JOB: ("Cancelled", "cancelled by the task itself"),
}


def build_enqueued_result[**P, R](
    task: Task[P, R],
    handle: JobHandle,
    args: Sequence[Any],
    kwargs: Mapping[str, Any],
    *,
    backend: str,
) -> TaskResult[P, R]:
    """Return the ``TaskResult`` of a task that was just enqueued through ``backend``."""
    return _build_task_result(
        task,
        backend=backend,
        id=str(handle.id),
        status=TaskResultStatus.READY,
        enqueued_at=handle.created_at,
        args=list(args),
        kwargs=dict(kwargs),
    )


def result_from_history(
    task: Task[..., Any], history: JobHistory, *, backend: str
) -> TaskResult[..., Any]:
    """Build a task's ``TaskResult`` from its job's ``history``.

    ``backend`` is the alias of the task backend.
    """
    record = history.record
    status = _TASK_STATUS_BY_JOB_STATE.get(record.state, TaskResultStatus.FAILED)
    attempts = [attempt for attempt in history.attempts if attempt.kind in _COUNTED_OUTCOME_KINDS]
    start_times = [attempt.started_at for attempt in attempts]
    start_times += [] if history.leased_at is None else [history.leased_at]
    args, kwargs = decode_call_as_passed(history.payload)
    result = _build_task_result(
        _copy_task_as_enqueued(task, record, backend=backend),
        backend=backend,
        id=str(record.id),
        status=status,
        enqueued_at=record.created_at,
        started_at=start_times[0] if start_times else None,
        last_attempted_at=start_times[-1] if start_times else None,
        finished_at=_get_finish_time(attempts, record),
        args=_coerce_to_json_types(args),
        kwargs=_coerce_to_json_types(kwargs),
        errors=_list_task_errors(attempts, history, status),
        worker_ids=_list_worker_ids(attempts, history),
    )
    if record.output is not None and status is TaskResultStatus.SUCCESSFUL:
        set_return_value(result, decode(record.output))
    return result


def build_attempt_result(
    task: Task[..., Any],
    ctx: JobContext,
    args: Sequence[Any],
    kwargs: Mapping[str, Any],
    *,
    at: datetime,
) -> TaskResult[..., Any]:
    """Return the ``TaskResult`` for an attempt that begins now, without a query.

    Earlier attempts are counted, but not described: that would need the database.
    """
    job = ctx.leased
    return _build_task_result(
        # A leased job has the stored priority, which is negated.
        copy_unvalidated(task, queue_name=job.queue, priority=-job.priority),
        backend=task.backend,
        id=str(job.job_id),
        status=TaskResultStatus.RUNNING,
        enqueued_at=job.created_at,
        started_at=at,
        last_attempted_at=at,
        args=_coerce_to_json_types(list(args)),
        kwargs=_coerce_to_json_types(dict(kwargs)),
        worker_ids=[*([""] * job.spent), str(ctx.pump_id or "")],
    )


def mark_result_finished(
    result: TaskResult[..., Any], *, status: TaskResultStatus, at: datetime
) -> None:
    """Set the status and the end time in the result of an attempt."""
    # Results are frozen for their readers. Django's own backends write them this way.
    object.__setattr__(result, "status", type(result.status)(status))
    object.__setattr__(result, "finished_at", at)


def json_round_trip(value: object) -> Any:
    """Return ``value`` as it would come back from JSON.

    Raises the same errors as ``normalize_json``.
    """
    return _simulate_json_round_trip(normalize_json(value))


def _simulate_json_round_trip(value: Any) -> Any:
    if isinstance(value, dict):
        return {_to_json_key(key): _simulate_json_round_trip(item) for key, item in value.items()}
    if isinstance(value, list):
        return [_simulate_json_round_trip(item) for item in value]
    if value is None or type(value) in {bool, int, float, str, Secret}:
        return value
    return json.loads(json.dumps(value))  # a subclass, such as that of choices


def _to_json_key(key: object) -> str:
    return str.__str__(key) if isinstance(key, str) else json.dumps(key)


def set_return_value(result: TaskResult[..., Any], value: object) -> None:
    """Set the return value of ``result``.

    The value is converted to JSON types if possible, and otherwise left unchanged.
    """
    with suppress(TypeError, ValueError):  # of a date, which jobs can keep and JSON cannot
        value = json_round_trip(value)
    object.__setattr__(result, "_return_value", value)


def _build_task_result[**P, R](
    task: Task[P, R], *, status: TaskResultStatus, errors: Sequence[TaskError] = (), **values: Any
) -> TaskResult[P, R]:
    """Build a ``TaskResult`` with the classes of the task's framework.

    That is either Django's or the backport.
    """
    base = framework_of_task(task).base
    unset_times = dict.fromkeys(("started_at", "last_attempted_at", "finished_at"))
    result: TaskResult[P, R] = base.TaskResult(
        task=task,
        status=base.TaskResultStatus(status),
        errors=[base.TaskError(**asdict(error)) for error in errors],
        **{**unset_times, "worker_ids": [], **values},
    )
    return result


def _copy_task_as_enqueued(
    task: Task[..., Any], record: JobRecord, *, backend: str
) -> Task[..., Any]:
    # A retry changes the due time, so only a job that never started still has the requested one.
    is_delayed = record.run == 0 and record.due_at not in {record.created_at, UNTIL_RESUMED}
    return copy_unvalidated(
        task,
        backend=backend,
        queue_name=record.queue,
        priority=record.priority,
        run_after=record.due_at if is_delayed else None,
    )


def copy_unvalidated[**P, R](task: Task[P, R], **changes: object) -> Task[P, R]:
    """Copy a task with ``changes``, without validating it.

    Validation could fail, because the task's queue may no longer be served.
    """
    copy: Task[P, R] = object.__new__(type(task))
    for field in fields(task):
        value = changes.get(field.name, getattr(task, field.name))
        object.__setattr__(copy, field.name, value)
    return copy


def _get_finish_time(attempts: Sequence[PastAttempt], record: JobRecord) -> datetime | None:
    if record.terminal_at is None or not attempts:
        return record.terminal_at
    # The job ends by the clock of the database, an attempt by that of its pump.
    return max(record.terminal_at, attempts[-1].finished_at)


def _list_worker_ids(attempts: Sequence[PastAttempt], history: JobHistory) -> list[str]:
    """Return the pump ID of each attempt, or ``""`` for an attempt that has no record."""
    record = history.record
    ids = [str(attempt.pump_id or "") for attempt in attempts]
    # ``spent`` counts only the failed attempts, so a success adds one.
    ended_count = record.spent + (record.state is JobState.SUCCEEDED)
    unknown_ids = [""] * (ended_count - len(ids))
    running_ids = [str(history.pump_id or "")] if record.state is JobState.LEASED else []
    return [*unknown_ids, *ids, *running_ids]


def _list_task_errors(
    attempts: Sequence[PastAttempt], history: JobHistory, status: TaskResultStatus
) -> list[TaskError]:
    errors = [error for attempt in attempts if (error := _get_attempt_error(attempt)) is not None]
    if errors or status is not TaskResultStatus.FAILED:
        return errors
    # Callers read the last error of a task that has failed, so there must be one.
    last_error = _get_attempt_error(history.attempts[-1]) if history.attempts else None
    cause = history.record.cause
    assert cause is not None, "terminal-stamped: a job that ended has a cause"
    if last_error is None and history.is_interrupted_too_often:
        return [_build_synthetic_error("JobLost", "it was interrupted too often")]
    return [last_error or _build_synthetic_error(*_ERRORS_BY_CAUSE[cause])]


def _get_attempt_error(attempt: PastAttempt) -> TaskError | None:
    if attempt.failure is None:
        name_and_message = _ERRORS_BY_OUTCOME_KIND.get(attempt.kind)
        return None if name_and_message is None else _build_synthetic_error(*name_and_message)
    return failure_to_task_error(attempt.failure)


def failure_to_task_error(failure: Failure) -> TaskError:
    """Return the failure of an attempt as an entry of a result's ``errors``."""
    name = failure.error_class
    if name == INTERRUPTION_ERROR_CLASS:  # A task's error needs a class that can be imported.
        return _build_synthetic_error("JobLost", failure.message)
    return TaskError(
        exception_class_path=name if "." in name else f"builtins.{name}",
        traceback=failure.traceback or f"{name}: {failure.message}",
    )


def _build_synthetic_error(class_name: str, message: str) -> TaskError:
    path = f"backwave_django.{class_name}"
    return TaskError(exception_class_path=path, traceback=f"{path}: {message}")


def _coerce_to_json_types(value: Any) -> Any:
    """Convert arguments to JSON types, as a ``TaskResult`` requires.

    Values without a JSON type become strings.
    """
    if isinstance(value, dict):
        return {key: _coerce_to_json_types(item) for key, item in value.items()}
    if isinstance(value, list | tuple):
        return [_coerce_to_json_types(item) for item in value]
    try:
        return normalize_json(value)
    except TypeError, ValueError:
        return str(value)
