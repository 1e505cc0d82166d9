"""The backend for Django's tasks, and its class of tasks. Imports no models.

The backend serves two *frameworks*: ``django.tasks``, and its *backport*, the ``django_tasks``
package. Each has its own classes, errors and signals. ``framework_of_backend`` returns the modules
of the one that has created a backend, so ``framework.base.Task`` is that framework's ``Task``.
"""

# Django's ``Task`` is generic only for type checkers.
from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass, fields
from datetime import timedelta
from functools import cache
from inspect import isfunction
from typing import Any

from django.apps import apps
from django.core import checks
from django.tasks.backends.base import BaseTaskBackend
from django.tasks.base import DEFAULT_TASK_QUEUE_NAME, Task, TaskResult

from backwave_django import api_suggestions, conf
from backwave_django.jobs import ports
from backwave_django.jobs.declare.registry import registry
from backwave_django.jobs.framework import framework_of_backend
from backwave_django.jobs.ids import parse_id_or_none
from backwave_django.jobs.payload.extended_types import MASK
from backwave_django.jobs.runtime.parameters import Call
from backwave_django.jobs.tasks import results
from backwave_django.jobs.tasks.adapter import declare_task_keywords, get_or_register_task_job
from backwave_django.jobs.tasks.job_type import DjangoTaskJobType


def _init_task(task: Any, base: Any, keywords: dict[str, Any]) -> None:
    """Initialize a task with the fields of ``base``, and declare other keywords as job options."""
    values = {each.name: keywords.pop(each.name) for each in fields(base) if each.name in keywords}
    if keywords and isfunction(values.get("func")):  # Django refuses anything else.
        queue = values.get("queue_name", DEFAULT_TASK_QUEUE_NAME)
        declare_task_keywords(values["func"], keywords, queue=queue)
    base.__init__(task, **values)


@api_suggestions.suggest_on_attribute_error(api_suggestions.TASK_ATTRIBUTE_SUGGESTIONS)
@dataclass(frozen=True, slots=True, kw_only=True, init=False)
class BackwaveTask(Task):  # type: ignore[type-arg]  # Django's own is not generic when it runs
    """A Django task whose function is a job type.

    Where ``@task`` passes further keywords on, it takes ``max_attempts`` and the options of
    ``job_options``.

    >>> result = double.enqueue(2)
    >>> attempts = harness.run_until_idle()
    >>> double.get_result(result.id).return_value
    4
    """

    def __init__(self, **keywords: Any) -> None:
        _init_task(self, Task, keywords)

    def __post_init__(self) -> None:
        """Validate the task, and declare its job type."""
        # By its name: a dataclass with slots is another class than the one that super() looks for.
        Task.__post_init__(self)
        get_or_register_task_job(self)


@cache
def _get_task_class(base: Any) -> type[Task[..., Any]]:
    """Return the task class for ``base``, the ``Task`` of Django or of the backport."""
    if base is Task:
        return BackwaveTask

    @api_suggestions.suggest_on_attribute_error(api_suggestions.TASK_ATTRIBUTE_SUGGESTIONS)
    @dataclass(frozen=True, slots=True, kw_only=True, init=False)
    class BackportTask(base):  # type: ignore[misc]  # known only now
        def __init__(self, **keywords: Any) -> None:
            _init_task(self, base, keywords)

        def __post_init__(self) -> None:
            base.__post_init__(self)
            get_or_register_task_job(self)

    return BackportTask


class _TaskClassDescriptor:
    """A descriptor for ``task_class``.

    That class differs between Django's tasks and the backport.
    """

    def __get__(self, backend: BaseTaskBackend | None, _owner: type) -> type[Task[..., Any]]:
        return _get_task_class(Task if backend is None else framework_of_backend(backend).base.Task)


class BackwaveBackend(BaseTaskBackend):
    """A backend for Django's ``TASKS`` that stores tasks as jobs, in the caller's transaction.

    Without ``QUEUES``, tasks may use the default queue and every queue that a worker group serves.
    The backend has no ``OPTIONS``. Use the ``BACKWAVE`` setting instead. ``run_after`` may also be
    a ``timedelta``. The backend also serves packages that still use ``django_tasks``.

    Arguments are stored as plain JSON, so tuples become lists and dict keys become strings.
    Return values may also be dates and the other types that jobs support.

    A result's ``attempts`` includes the running attempt, but not snoozes or releases, and a requeue
    doesn't reset it. ``errors`` has an entry for each failed attempt, or names another reason:
    ``Cancelled``, ``JobExpired``, ``JobLost`` or ``UnknownJobType``. Enqueuing a duplicate returns
    the existing job's ID, with the status ``READY`` until you call ``refresh()``.

    ``worker_ids`` names the pump of each attempt. ``task.run_after`` remains set until the first
    attempt begins.

    ``task_finished`` is sent just before the outcome is recorded. A receiver's exception is only
    logged. A task's failure is logged to both ``django.tasks`` and ``backwave.job``.

    A ``tasks`` module that imports Celery is skipped if Celery isn't installed.

    Workers import each app's ``tasks`` and ``jobs`` modules. They import any other task by its
    dotted path when its first job arrives, which doesn't work if it has a custom job name.

    >>> double.get_backend().__class__.__name__  # TASKS names the backend.
    'BackwaveBackend'
    """

    task_class = _TaskClassDescriptor()
    supports_defer = True
    supports_async_task = True
    supports_get_result = True
    supports_priority = True
    # ``job_type._with_our_backend`` recognizes our backends by this attribute.
    _stores_jobs = True
    # This is ``None`` if ``QUEUES`` is not set.
    _queues: set[str] | None

    def __init__(self, alias: str, params: dict[str, Any]) -> None:
        super().__init__(alias, params)
        if "QUEUES" not in params:
            self._queues = None

    @property
    def queues(self) -> set[str]:
        """The names of the valid queues.

        These are ``QUEUES`` if it is set. Otherwise they are the default queue and all queues that
        a worker group serves.
        """
        if self._queues is not None:
            return self._queues
        if conf.get_setting_problems():
            return set()  # The system checks report invalid settings, so no queue is refused.
        # The default queue is always valid, as with Django's own backends, because a third-party
        # app must not keep a project from starting.
        return {DEFAULT_TASK_QUEUE_NAME, *conf.get_config().queues}

    @queues.setter
    def queues(self, queues: set[str]) -> None:
        self._queues = queues

    def validate_task(self, task: Task[..., Any]) -> None:
        """Raise Django's ``InvalidTask`` for a task that cannot be stored."""
        run_after: object = task.run_after
        if isinstance(run_after, timedelta):
            # Django documents durations, but can only validate instants.
            task = results.copy_unvalidated(task, run_after=None)
        framework = framework_of_backend(self)
        if framework.base.Task is Task:
            super().validate_task(task)
        else:
            framework.backends.BaseTaskBackend.validate_task(self, task)

    def enqueue[**P, R](self, task: Task[P, R], args: Any, kwargs: Any) -> TaskResult[P, R]:
        """Insert a job for ``task``, in the caller's transaction on the jobs' database.

        Raises ``InvalidTask``, and ``TypeError`` for arguments that do not fit the function or that
        JSON cannot hold. No receiver of ``task_enqueued`` can undo the insert.
        """
        self.validate_task(task)
        args = results.json_round_trip(list(args))
        kwargs = results.json_round_trip(dict(kwargs))
        run_after: object = task.run_after
        due_option = "delay" if isinstance(run_after, timedelta) else "due_at"
        job_type = get_or_register_task_job(task)
        options: Any = {"queue": task.queue_name, "priority": task.priority, due_option: run_after}
        if job_type.overridden_by:
            # The settings take precedence over @task, but not over using().
            for option in ("queue", "priority"):
                if options[option] == getattr(job_type.code_declaration, option):
                    del options[option]
        handle = job_type.options(**options).enqueue(*args, **kwargs)
        if job_type.secret:
            call = Call(tuple(args), kwargs)
            args, kwargs = job_type.parameters.replace_arguments(
                call, job_type.secret, lambda *_: MASK
            )
        result = results.build_enqueued_result(task, handle, args, kwargs, backend=self.alias)
        framework_of_backend(self).signals.task_enqueued.send_robust(type(self), task_result=result)
        return result

    def get_result(self, result_id: str) -> TaskResult[..., Any]:
        """Return the task's current state from the database.

        Raises ``TaskResultDoesNotExist``, also for a job that is not a task.
        """
        job_id = parse_id_or_none(str(result_id))
        history = None if job_id is None else ports.get_ports().monitor.read_history(job_id)
        job_type = None if history is None else registry.find(history.record.wire_name)
        if history is None or not isinstance(job_type, DjangoTaskJobType):
            raise framework_of_backend(self).exceptions.TaskResultDoesNotExist(result_id)
        return results.result_from_history(job_type.task, history, backend=self.alias)

    def check(self, **_kwargs: Any) -> list[checks.CheckMessage]:
        """Report invalid values in ``TASKS``."""
        return list(self._iter_check_messages())

    def _iter_check_messages(self) -> Iterator[checks.CheckMessage]:
        setting_path = f'TASKS["{self.alias}"]'
        if not apps.is_installed("backwave_django"):
            yield checks.Error(
                f"{setting_path} stores tasks as jobs, but backwave_django is not installed.",
                hint='Add "backwave_django" to INSTALLED_APPS.',
                id="backwave.E041",
            )
        for option in sorted(self.options):
            yield checks.Error(
                f'{setting_path}["OPTIONS"] has {option!r}, but this backend has no options.',
                hint=(
                    "Remove it. Set BACKWAVE for all jobs, and use @job_options for individual "
                    "tasks."
                ),
                id="backwave.E042",
            )
        served_queues = self.queues if conf.get_setting_problems() else conf.get_config().queues
        for queue in sorted(self.queues - served_queues):
            hint = f'Add "{queue}" to the QUEUES of a group in BACKWAVE["GROUPS"].'
            if self._queues is None:
                source = f"{setting_path} has no QUEUES, so it allows {queue!r}"
                hint += f' Or list only served queues in {setting_path}["QUEUES"].'
            else:
                source = f'{setting_path}["QUEUES"] has {queue!r}'
            yield checks.Warning(
                f"{source}, but no group serves this queue.", hint=hint, id="backwave.W011"
            )
