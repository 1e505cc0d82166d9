"""The job type that runs the function of a Django task, and sends the task's signals.

Each framework of tasks has its own classes and signals, which ``framework_of_task`` finds.
"""

from collections.abc import Mapping
from contextlib import suppress
from dataclasses import asdict
from datetime import datetime
from typing import Any

from django.tasks.base import Task, TaskContext, TaskResult, TaskResultStatus

from backwave_django.core.errors import UnserializableValue
from backwave_django.core.lifecycle.outcomes import Failure
from backwave_django.jobs import ports
from backwave_django.jobs.declare.job_type import Declaration, JobType
from backwave_django.jobs.framework import framework_of_task
from backwave_django.jobs.payload.codec import decode_call_as_passed, encode_output
from backwave_django.jobs.runtime.context import JobContext
from backwave_django.jobs.tasks.results import (
    build_attempt_result,
    copy_unvalidated,
    failure_to_task_error,
    json_round_trip,
    mark_result_finished,
    result_from_history,
    set_return_value,
)
from backwave_django.jobs.tasks.signal_logging import send_task_signal


class DjangoTaskJobType[**P, R](JobType[P, R]):
    """A job type that runs the function of ``task``.

    If the task takes a context, that is filled in, and callers do not pass it.
    """

    _stores_positions = True
    _takes_typed_values = False
    _kind_without_batches = "a task of Django"

    def __init__(self, task: Task[P, R], declaration: Declaration) -> None:
        first_argument = self._build_task_context if task.takes_context else None
        super().__init__(task.func, declaration, first=first_argument)
        self.task = task
        self.listener = TaskSignalSender(task)

    def encode_output(self, value: object) -> str | None:
        """Encode an output as for any job, but without typed values.

        If that fails, this first applies Django's conversion to JSON types.
        """
        try:
            return encode_output(value)
        except UnserializableValue:
            with suppress(TypeError, ValueError, RecursionError):
                value = json_round_trip(value)
        return encode_output(value)

    def _build_task_context(
        self, ctx: JobContext, args: tuple[Any, ...], kwargs: Mapping[str, Any]
    ) -> TaskContext[..., Any]:
        # ``on_start`` sets ``ctx.task_result``, but it does not run for a function that is called
        # directly.
        result = ctx.task_result or build_attempt_result(
            _with_our_backend(self.task), ctx, args, kwargs, at=ctx.due_at
        )
        context: TaskContext[..., Any] = framework_of_task(self.task).base.TaskContext(
            task_result=result
        )
        return context


class TaskSignalSender:
    """The listener that sends ``task_started`` and ``task_finished``.

    Errors in receivers are only logged.
    """

    def __init__(self, task: Task[..., Any]) -> None:
        self._task = task
        self._signals = framework_of_task(task).signals

    def on_start(self, ctx: JobContext, *, at: datetime) -> None:
        """Send ``task_started``, for each attempt."""
        ctx.task_result = self._build_running_result(ctx, at=at)
        send_task_signal(self._signals.task_started, ctx)

    def on_success(self, ctx: JobContext, value: object, *, at: datetime) -> None:
        """Send ``task_finished``."""
        if ctx.task_result is not None:
            set_return_value(ctx.task_result, value)
            mark_result_finished(ctx.task_result, status=TaskResultStatus.SUCCESSFUL, at=at)
            send_task_signal(self._signals.task_finished, ctx)

    def on_final_failure(self, ctx: JobContext, failure: Failure, *, at: datetime) -> None:
        """Send ``task_finished`` for a failed task.

        Receivers find the exception in ``sys.exc_info()``.
        """
        if ctx.task_result is not None:
            error = asdict(failure_to_task_error(failure))
            ctx.task_result.errors.append(framework_of_task(self._task).base.TaskError(**error))
            mark_result_finished(ctx.task_result, status=TaskResultStatus.FAILED, at=at)
            send_task_signal(self._signals.task_finished, ctx)

    def _build_running_result(self, ctx: JobContext, *, at: datetime) -> TaskResult[..., Any]:
        # The claimed job has everything that describes a first attempt. Earlier attempts need a
        # query, which is only worth making for a task that can see them through its context.
        task = _with_our_backend(self._task)
        if task.takes_context and ctx.leased.run > 1:
            history = ports.get_ports().monitor.read_history(ctx.job_id)
            if history is not None:
                return result_from_history(task, history, backend=task.backend)
        return build_attempt_result(task, ctx, *decode_call_as_passed(ctx.leased.payload), at=at)


def _with_our_backend[**P, R](task: Task[P, R]) -> Task[P, R]:
    """Return ``task`` with an alias of our backend, although it may be declared for another one.

    A job doesn't store the alias that ``using()`` chose, but all of our aliases share their jobs.
    """
    backends = framework_of_task(task).task_backends
    declared_first = sorted(backends, key=lambda alias: alias != task.backend)
    ours = (alias for alias in declared_first if hasattr(backends[alias], "_stores_jobs"))
    return copy_unvalidated(task, backend=next(ours, task.backend))
