"""A bridge for modules that were written for Celery. New projects use ``backwave://`` instead.

If you import ``shared_task`` from here, tasks become jobs with Celery's names. A task still runs
once, unless it asks for more: by ``autoretry_for``, ``max_retries``, ``acks_late`` or
``self.retry``. Features that jobs lack are refused, and the error says what to use instead.
"""

from __future__ import annotations

import functools
import inspect
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from contextvars import ContextVar
from dataclasses import dataclass
from datetime import datetime, timedelta
from typing import Any, Final, NoReturn

from django.conf import settings

import backwave_django as backwave
from backwave_django.core.durations import MAX_DURATION, as_delay
from backwave_django.core.lifecycle.retries import MAX_ATTEMPTS
from backwave_django.jobs import ports
from backwave_django.jobs.enqueue.enqueue import call_on_commit
from backwave_django.jobs.ids import new_id
from backwave_django.jobs.payload.codec import encode
from backwave_django.jobs.runtime.injection import get_function_parameters
from backwave_django.jobs.validators import validate_instant
from backwave_django.logs import SafeLogger

SoftTimeLimitExceeded = backwave.JobTimedOut  #: Unlike Celery's, it is not an ``Exception``.
#: The options that a task may declare. The last four only change what Celery reports.
TASK_OPTIONS: Final = (
    *("name", "bind", "queue", "priority", "expires", "soft_time_limit", "time_limit", "acks_late"),
    *("max_retries", "default_retry_delay", "autoretry_for", "dont_autoretry_for", "retry_kwargs"),
    *("retry_backoff", "retry_backoff_max", "retry_jitter", "ignore_result"),
    *("throws", "trail", "track_started", "send_events"),
)
CALL_OPTIONS: Final = ("countdown", "eta", "expires", "queue", "priority")
_CANVAS_ADVICE: Final = (
    "use backwave.chain or a workflow, whose steps read results with ctx.output_of"
)
_ADVICE_BY_UNSUPPORTED_NAME: Final = {
    **dict.fromkeys(("chain", "chord", "group", "signature", "s", "si", "subtask"), _CANVAS_ADVICE),
    **dict.fromkeys(("base", "Task", "link", "link_error"), "use @backwave.on_outcome"),
    "rate_limit": "use @backwave.job with limit=",
    "task_id": "Backwave assigns job IDs; use task.job.options(unique=...)",
    "update_state": "use backwave.current().progress(done, total, message)",
    "revoke": "use result.handle.cancel(actor=...)",
    "conf": "set BACKWAVE, and declare schedules with backwave.add_schedule",
}
_log: Final = SafeLogger("backwave.job")
_CELERY_STATE_BY_JOB_STATE: Final = {
    "scheduled": "PENDING",
    "awaiting": "PENDING",
    "leased": "STARTED",
    "succeeded": "SUCCESS",
    "cancelled": "REVOKED",
    "expired": "REVOKED",
}


def _unsupported_feature_message(name: str) -> str:
    return (
        "not supported; "
        f"{_ADVICE_BY_UNSUPPORTED_NAME.get(name, 'see the Migrating from Celery guide')}"
    )


def _reject_unknown_options(options: Mapping[str, object], known: Sequence[str]) -> None:
    for name in options.keys() - set(known):
        raise backwave.InvalidOption(name, options[name], _unsupported_feature_message(name))


def __getattr__(name: str) -> NoReturn:
    # The message of an AttributeError would not reach the module that imports the name.
    error_class = ImportError if name in _ADVICE_BY_UNSUPPORTED_NAME else AttributeError
    raise error_class(f"backwave_django.celery.{name}: {_unsupported_feature_message(name)}")


class _CeleryStandIn:
    """A base class for stand-ins of Celery's objects.

    Accessing a missing attribute raises an error that says what to use instead.
    """

    def __getattr__(self, name: str) -> NoReturn:
        raise AttributeError(f"{type(self).__name__}.{name}: {_unsupported_feature_message(name)}")


class MaxRetriesExceededError(backwave.BackwaveError):
    """``self.retry()`` was called without ``exc``, and no retries are left.

    >>> from backwave_django.celery import MaxRetriesExceededError, shared_task
    >>> @shared_task(name="poll", bind=True, max_retries=0)
    ... def poll(self):
    ...     try:
    ...         self.retry()
    ...     except MaxRetriesExceededError:
    ...         return "gave up"
    >>> poll.delay().get(5)
    'gave up'
    """


class AsyncResult(_CeleryStandIn):
    """A job with the interface of Celery's results. Each access reads the database.

    >>> from backwave_django.celery import AsyncResult
    >>> AsyncResult(str(add.enqueue(1, 2).id)).get(5)
    3
    """

    def __init__(self, task_id: str | backwave.JobHandle, *, end: tuple[str, Any] | None = None):
        self.handle = backwave.JobHandle(task_id) if isinstance(task_id, str) else task_id
        self.id = str(self.handle.id)
        self._eager_result = end

    def _read_state_and_result(self) -> tuple[str, Any]:
        if self._eager_result is not None:  # The task ran eagerly, in the calling thread.
            return self._eager_result
        try:
            state = _CELERY_STATE_BY_JOB_STATE.get(self.handle.refresh().state, "FAILURE")
        except backwave.JobGone:
            return "PENDING", None
        if state in {"FAILURE", "REVOKED"}:
            return state, backwave.BackwaveError(self.handle.explain()[0].text)
        return state, self.handle.output

    state = status = property(lambda self: self._read_state_and_result()[0])
    #: The task's return value, or an exception if it failed. ``None`` until it has ended.
    result = property(lambda self: self._read_state_and_result()[1])

    def ready(self) -> bool:
        """Return whether the task has finished."""
        return self.state in {"SUCCESS", "FAILURE", "REVOKED"}

    def successful(self) -> bool:
        """Return whether the task has succeeded."""
        return self._read_state_and_result()[0] == "SUCCESS"

    def failed(self) -> bool:
        """Return whether the task has failed."""
        return self._read_state_and_result()[0] == "FAILURE"

    def get(self, timeout: float | None = None) -> Any:
        """Wait up to ``timeout`` seconds for the task to finish, and return or raise its result."""
        if not self.ready():
            self.handle.wait(MAX_DURATION if timeout is None else timeout)
        if isinstance(result := self.result, Exception):
            raise result
        return result


@dataclass(frozen=True, kw_only=True)
class Request(_CeleryStandIn):
    """Information about a task's current attempt. ``retries`` counts the earlier attempts.

    >>> from backwave_django.celery import shared_task
    >>> @shared_task(name="count", bind=True)
    ... def count(self):
    ...     return self.request.retries
    >>> count.delay().get(5)
    0
    """

    id: str | None = None
    retries: int = 0
    called_directly: bool = False
    is_eager: bool = False


_DIRECT_CALL_REQUEST: Final = Request(called_directly=True)
_current_request: Final[ContextVar[Request]] = ContextVar(
    "backwave_celery_request", default=_DIRECT_CALL_REQUEST
)


class Task(_CeleryStandIn):
    """A Celery task. ``job`` is its job type, which has the full Backwave API.

    >>> from backwave_django.celery import shared_task
    >>> shared_task(name="negate")(lambda x: -x).job.wire_name
    'negate'
    """

    #: The ``Request`` of the attempt that is running.
    request = property(lambda _: _current_request.get())

    def __init__(self, function: Callable[..., Any], options: Mapping[str, Any]) -> None:
        _reject_unknown_options(options, TASK_OPTIONS)
        functools.update_wrapper(self, function)
        self.run = function
        self.name = options.get("name") or f"{function.__module__}.{function.__name__}"
        retry_kwargs = options.get("retry_kwargs", {})
        _reject_unknown_options(retry_kwargs, ("max_retries", "countdown"))
        self._options = {**options, **retry_kwargs}
        self._policy = self._build_retry_policy()
        retry_on = tuple(options.get("autoretry_for", ()))
        # In Celery, a timeout is an ``Exception``, so a task that retries on those retries on it.
        timeouts = (backwave.JobTimedOut,) if Exception in retry_on else ()
        self.job: backwave.JobType[..., Any] = backwave.job(
            self.name,
            queue=options.get("queue") or "default",
            priority=_convert_celery_priority(options.get("priority")) or 0,
            retry=self._policy,
            at_most_once=self._policy.max_attempts == 1,
            retry_on=retry_on + timeouts,
            give_up_on=tuple(options.get("dont_autoretry_for", ())),
            timeout=options.get("soft_time_limit") or options.get("time_limit"),
            timeout_mode="raise",
            schedulable=True,  # as every task is in the admin of django-celery-beat
        )(self._build_job_function())

    def _build_retry_policy(self) -> backwave.Retry:
        options = self._options
        retries = options.get("max_retries", 3)
        self.max_retries = MAX_ATTEMPTS - 1 if retries is None else retries
        self.default_retry_delay = options.get("countdown", options.get("default_retry_delay", 180))
        wants_retries = {"autoretry_for", "max_retries"} & options.keys() or options.get(
            "acks_late"
        )
        # ``co_names`` has the names that the function uses, so it shows a call of ``self.retry``.
        if not wants_retries and "retry" not in inspect.unwrap(self.run).__code__.co_names:
            return backwave.Retry(max_attempts=1)
        backoff = options.get("retry_backoff")
        max_delay = options.get("retry_backoff_max", 600) if backoff else self.default_retry_delay
        return backwave.Retry(
            max_attempts=self.max_retries + 1,
            initial=timedelta(seconds=min(backoff or max_delay, max_delay)),
            multiplier=2,
            maximum=timedelta(seconds=max_delay),
            jitter=0.5 if backoff and options.get("retry_jitter", True) else 0,
        )

    def _build_job_function(self) -> Callable[..., Any]:
        @functools.wraps(self.run)
        def body(*args: Any, **kwargs: Any) -> Any:
            ctx = backwave.current()
            assert ctx is not None, "a job function has a context"
            output = self._run_with_request(
                Request(id=str(ctx.job_id), retries=ctx.attempt - 1), args, kwargs
            )
            if self._options.get("ignore_result"):
                return None
            try:
                with suppress(backwave.PayloadTooLarge):  # the pump refuses it, as for any job
                    encode(output, where="output")
            except backwave.UnserializableValue as error:  # which Celery accepts without a backend
                _log.warning("%s: dropped the return value, %s", self.name, error)
                return None
            return output

        parameters = get_function_parameters(self.run)
        # With ``bind``, the first parameter is the task itself, and not an argument of the job.
        first_argument = 1 if self._options.get("bind") else 0
        vars(body)["__signature__"] = inspect.Signature(parameters[first_argument:])
        return body

    def _run_with_request(
        self, request: Request, args: Sequence[Any], kwargs: Mapping[str, Any]
    ) -> Any:
        token = _current_request.set(request)
        try:
            return self.run(*([self] if self._options.get("bind") else []), *args, **kwargs)
        finally:
            _current_request.reset(token)

    def __call__(self, *args: Any, **kwargs: Any) -> Any:
        """Run the function directly, without a job."""
        return self._run_with_request(_DIRECT_CALL_REQUEST, args, kwargs)

    def retry(
        self, *, exc: Exception | None = None, countdown: Any = None, max_retries: Any = None
    ) -> NoReturn:
        """End this attempt and try again later; with no retries left, raise ``exc``."""
        limit = self.max_retries if max_retries is None else max_retries
        # The job's attempts were fixed when the task was declared, so a call cannot ask for more.
        if limit >= self._policy.max_attempts:
            raise backwave.InvalidOption("max_retries", limit, "declare it with @shared_task")
        if self.request.called_directly or self.request.retries >= limit:
            raise exc or MaxRetriesExceededError(f"{self.name} has no retries left")
        delay = self.default_retry_delay if countdown is None else countdown
        raise backwave.RetryAfter(delay, f"{type(exc).__name__}: {exc}" if exc else "") from exc

    def delay(self, *args: Any, **kwargs: Any) -> AsyncResult:
        """Enqueue one job in the current transaction."""
        return self.apply_async(args, kwargs)

    def delay_on_commit(self, *args: Any, **kwargs: Any) -> None:
        """Enqueue one job when the current transaction commits."""
        if getattr(settings, "CELERY_TASK_ALWAYS_EAGER", False):
            call_on_commit(functools.partial(self.delay, *args, **kwargs))
        else:  # The job is made now, because the tenant may be another at the commit.
            self._bind_call_options({}).on_commit(*args, **kwargs)

    def apply_async(self, args: Any = None, kwargs: Any = None, **options: Any) -> AsyncResult:
        """Enqueue one job with Celery's options.

        Raises ``InvalidOption`` for an unsupported option.
        """
        _reject_unknown_options(options, CALL_OPTIONS)
        if getattr(settings, "CELERY_TASK_ALWAYS_EAGER", False):
            return self.apply(args, kwargs)
        return AsyncResult(
            self._bind_call_options(options).enqueue(*(args or ()), **(kwargs or {}))
        )

    def _bind_call_options(self, options: Mapping[str, Any]) -> backwave.BoundOptions[..., Any]:
        delay = options.get("countdown")
        due_at = options.get("eta")
        deadline = options.get("expires", self._options.get("expires"))
        if deadline is not None:
            now = ports.get_ports().now()
            if not isinstance(deadline, datetime):  # counted from the call, not from the due time
                deadline = now + as_delay(deadline, option="expires")
            deadline = validate_instant("expires", deadline)
            due = due_at or now + as_delay(delay or 0, option="countdown")
            if deadline <= validate_instant("eta", due):
                # Celery revokes a task that expires before it is due, so the job expires at once.
                delay = None
                due_at = None
                deadline = now - timedelta(seconds=1)
        return self.job.options(
            delay=delay,
            due_at=due_at,
            deadline=deadline,
            queue=options.get("queue"),
            priority=_convert_celery_priority(options.get("priority")),
        )

    def apply(self, args: Any = None, kwargs: Any = None) -> AsyncResult:
        """Run the task once in this thread. The result holds its return value or exception."""
        call = (tuple(args or ()), dict(kwargs or {}))
        task_id = str(new_id())
        if not self.job.parameters.is_signature_uncertain:
            # This raises an error if the arguments do not fit the function.
            self.job.parameters.bind(self.name, *call)
        try:
            state_and_result = (
                "SUCCESS",
                self._run_with_request(Request(id=task_id, is_eager=True), *call),
            )
        except Exception as error:
            if getattr(settings, "CELERY_TASK_EAGER_PROPAGATES", False):
                raise
            state_and_result = "FAILURE", error
        return AsyncResult(task_id, end=state_and_result)


def shared_task(function: Callable[..., Any] | None = None, /, **options: Any) -> Any:
    """Declare a task: ``@shared_task`` or ``@shared_task(bind=True, ...)``.

    >>> from backwave_django.celery import shared_task
    >>> @shared_task(name="triple")
    ... def triple(x):
    ...     return 3 * x
    >>> triple.delay(2).get(5)
    6
    """
    return Task(function, options) if function else lambda body: Task(body, options)


class Celery(_CeleryStandIn):
    """A stand-in for ``app = Celery("project")``. Jobs need no app, so it holds no state.

    >>> from backwave_django.celery import Celery
    >>> Celery("shop").task(name="absolute")(lambda x: abs(x)).delay(-2).get(5)
    2
    """

    task = staticmethod(shared_task)

    def __init__(self, main: str = "") -> None:
        self.main = main

    def config_from_object(self, source: object, namespace: str = "") -> None:
        """Do nothing, because the ``BACKWAVE`` setting configures jobs."""

    def autodiscover_tasks(self, packages: Callable[[], object] | None = None) -> None:
        """Do nothing, because the ``tasks`` modules of all apps are imported anyway."""
        if packages is not None and not callable(packages):
            raise backwave.InvalidOption("packages", packages, "add them to INSTALLED_APPS")


def _convert_celery_priority(celery_priority: int | None) -> int | None:
    """Convert a Celery priority to a job priority.

    The direction depends on the broker: Redis runs low numbers first, and RabbitMQ high ones.
    """
    if celery_priority is None:
        return None
    broker = str(getattr(settings, "CELERY_BROKER_URL", getattr(settings, "BROKER_URL", "")))
    direction = {"redis": -1, "rediss": -1, "amqp": 1, "amqps": 1}.get(broker.partition(":")[0])
    if direction is None:
        raise backwave.InvalidOption(
            "priority", celery_priority, "unclear without CELERY_BROKER_URL"
        )
    return celery_priority * direction
