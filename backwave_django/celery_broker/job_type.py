"""Celery's tasks as job types."""

import inspect
from collections.abc import Callable, Mapping
from contextlib import suppress
from datetime import timedelta
from fractions import Fraction
from typing import Any, Final

from celery.utils.time import rate
from msgspec.structs import replace

from backwave_django.celery_broker.apps import backwave_celery_apps, backwave_queue_name
from backwave_django.celery_broker.messages import Message, task_wire_name
from backwave_django.celery_broker.time_limits import get_time_limits
from backwave_django.celery_broker.tracing import CeleryTaskRunner
from backwave_django.core.errors import UndecodablePayload
from backwave_django.core.lifecycle.job import TYPED_PAYLOAD_END
from backwave_django.core.lifecycle.retries import MAX_ATTEMPTS, Retry
from backwave_django.jobs.declare.job_type import Declaration, JobType
from backwave_django.jobs.declare.options import build_declaration
from backwave_django.jobs.declare.registry import registry
from backwave_django.jobs.enqueue.limits import Limit
from backwave_django.jobs.payload.annotations import get_function_parameters
from backwave_django.jobs.runtime.context import current
from backwave_django.jobs.runtime.parameters import Call

_SECONDS_PER_DAY: Final = 86_400
#: Celery counts a task's retries and chooses their delays. The backoff applies only after a crash.
_RETRY_POLICY: Final = Retry(max_attempts=MAX_ATTEMPTS, initial=1)


class CeleryTaskJobType(JobType[..., Any]):
    """The job type that runs one Celery task."""

    _takes_typed_values = False
    _kind_without_batches = "a task of Celery"

    def __init__(self, task: Any) -> None:
        super().__init__(_make_job_function(task), _build_task_declaration(task))
        self.task: Final = task

    def apply_settings(self, declaration: Declaration, overridden_by: Mapping[str, str]) -> None:
        """Apply ``JOB_OPTIONS``, except for a retry policy, which would limit Celery's retries."""
        super().apply_settings(replace(declaration, retry=_RETRY_POLICY), overridden_by)

    def decode(self, payload: str, version: int) -> Call:  # noqa: ARG002 - messages have none
        """Return a call with the job's Celery message.

        Celery itself checks the arguments. Raises ``UndecodablePayload`` for typed values, which
        the Celery bridge of version 1 could store, and which a task would get as plain data.
        """
        if payload.endswith(TYPED_PAYLOAD_END):
            raise UndecodablePayload(
                "a Celery task cannot take a dataclass, an enum or a model: declare the function "
                f"with @backwave.job({self.task.name!r}), and requeue the job"
            )
        return Call((Message.from_payload(payload),), {})

    def _get_job_timeout(self, payload: Callable[[], str]) -> timedelta | None:
        """Return a task's timeout: the hard time limit, or else the soft one, or ``None``.

        The health check asks this, to tell whether a job is hung. The job type's ``timeout`` is the
        hard limit. A call may have its own soft limit, so that is read from the job's message.
        """
        if self.timeout is not None:
            return self.timeout
        limits = get_time_limits(
            self.task, Message.from_payload(payload()).headers.get("timelimit")
        )
        return timedelta(seconds=limits.soft or 0) or None

    def _expects(self, error: BaseException) -> bool:
        """Return whether the task's ``throws`` has this error."""
        with suppress(TypeError):  # Celery has already failed the task for such a ``throws``.
            return isinstance(error, self.task.throws)
        return False

    def retries(self, kind: type[BaseException]) -> bool:  # noqa: ARG002 - as for any job type
        """Return false for any exception.

        Celery has already stored the failure and called the errbacks.
        """
        return False


_job_types_by_task_name: Final[dict[str, CeleryTaskJobType]] = {}


def get_task_job_type(task_name: str) -> CeleryTaskJobType | None:
    """Return the job type of a Celery task that this process has imported, or ``None``."""
    if task_name in _job_types_by_task_name:
        return _job_types_by_task_name[task_name]
    task = next(
        (app.tasks[task_name] for app in backwave_celery_apps() if task_name in app.tasks), None
    )
    if task is None:
        return None
    job_type = CeleryTaskJobType(task)
    registry.add(job_type)
    _job_types_by_task_name[task_name] = job_type
    return job_type


def routed_queue(app: Any, task_name: str, options: dict[str, Any]) -> str:
    """Return the queue to which Celery routes a task.

    Returns ``default`` if the router needs the task's arguments.
    """
    task = app.tasks.get(task_name)
    task_options = {} if task is None else task._get_exec_options()  # noqa: SLF001 - as apply_async does
    try:
        queue = app.amqp.router.route(task_options | options, task_name, (), {}, task)["queue"]
    except Exception:  # A project's router may need the arguments.
        return "default"
    return backwave_queue_name(app, queue.name)


def _make_job_function(task: Any) -> Callable[..., Any]:
    """Return a job function that runs ``task``, with the task's name and parameters."""
    tracer = CeleryTaskRunner(task)

    def run(message: Message) -> str | None:
        ctx = current()
        assert ctx is not None, "a job function has a context"
        return tracer.run(message, ctx)

    task_class = type(task)
    run.__module__ = task_class.__module__
    run.__doc__ = task_class.__doc__
    run.__name__ = run.__qualname__ = task_class.__name__
    # These make ``inspect`` report the task's own function and parameters.
    vars(run).update(
        __wrapped__=task.run, __signature__=inspect.Signature(get_function_parameters(task.run))
    )
    return run


def _build_task_declaration(task: Any) -> Declaration:
    name = task_wire_name(task.name)
    return build_declaration(
        name,
        queue=routed_queue(task.app, task.name, {}),
        retry=_RETRY_POLICY,
        retry_on=(),
        at_most_once=not task.acks_late,
        timeout=get_time_limits(task).hard,
        timeout_mode="raise",
        limit=_convert_rate_limit(task, name),
        schedulable=not task.name.startswith("celery."),
    )


def _convert_rate_limit(task: Any, key: str) -> Limit | None:
    per_second = 0 if task.app.conf.worker_disable_rate_limits else rate(task.rate_limit)
    if not per_second:
        return None
    # Celery gives the rate as a float, so find the fraction that it stands for, with a period of up
    # to a year. That is in lowest terms, which spreads the starts evenly, as Celery does: "10/m" is
    # one in 6 seconds.
    starts = Fraction(per_second).limit_denominator(366 * _SECONDS_PER_DAY)
    return Limit(key, rate=f"{starts.numerator}/{starts.denominator} seconds", strict=False)
