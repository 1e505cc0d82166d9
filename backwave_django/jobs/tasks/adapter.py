"""Adapts Django's tasks: declares job options on them, and finds their job types.

This module needs no task framework. Only a project that has tasks loads one.
"""

# Django's ``Task`` is generic only for type checkers.
from __future__ import annotations

import dataclasses
import sys
from collections.abc import Callable, Mapping
from importlib import import_module
from typing import Any, Final, Unpack

from msgspec.structs import replace
lazy from django.tasks.base import Task

from backwave_django import conf
from backwave_django.core.errors import InvalidDeclaration, InvalidOption
from backwave_django.core.lifecycle.retries import Retry
from backwave_django.jobs.declare.job_type import Declaration, JobType
from backwave_django.jobs.declare.options import TaskOptions, build_declaration
from backwave_django.jobs.declare.registry import registry
from backwave_django.jobs.validators import (
    DECLARATION_ATTRIBUTE,
    check_attempts,
    is_task,
    task_name_and_aliases,
)
lazy from backwave_django.jobs.tasks.job_type import DjangoTaskJobType

#: Where a task's function keeps its options as they were passed.
_OPTIONS_ATTRIBUTE: Final = "backwave_options"


def job_options[Function: Callable[..., Any]](
    wire_name: str | None = None, /, **options: Unpack[TaskOptions]
) -> Callable[[Function], Function]:
    """Declare the options that ``@task`` lacks. Put this below ``@task``, on the function.

    Takes the job name and the options of ``@backwave.job``, except ``queue`` and ``priority``,
    which ``@task`` has. Raises the same errors as ``@backwave.job``.

    >>> @task
    ... @backwave.job_options("reports.build", timeout=600)
    ... def build(): ...
    >>> backwave.job_of(build).timeout
    datetime.timedelta(seconds=600)
    """
    declaration = _build_task_declaration(wire_name, options)

    def declare(function: Function) -> Function:
        if is_task(function):
            raise InvalidDeclaration("@job_options goes below @task, on the function")
        setattr(function, DECLARATION_ATTRIBUTE, declaration)
        setattr(function, _OPTIONS_ATTRIBUTE, options)
        return function

    return declare


def declare_task_keywords(
    function: Callable[..., Any], keywords: Mapping[str, Any], *, queue: str
) -> None:
    """Add the extra keywords of ``@task`` to the options that ``@job_options`` has declared.

    Like those, they stay on the function, so that each copy of the task has them.
    """
    options = dict(keywords)
    if (attempts := options.pop("max_attempts", None)) is not None:
        if "retry" in options:
            hint = "cannot be combined with retry: pass retry=backwave.Retry(max_attempts=...)"
            raise InvalidOption("max_attempts", attempts, hint)
        options["retry"] = dataclasses.replace(
            _get_retry_of_queue(queue), max_attempts=check_attempts(attempts)
        )
    earlier = getattr(function, _OPTIONS_ATTRIBUTE, {})
    for name in options.keys() & earlier.keys():
        if options[name] != earlier[name]:
            keyword = name if name in keywords else "max_attempts"
            hint = f"the function already has another {name}=: set it in one place"
            raise InvalidOption(keyword, keywords[keyword], hint)
    wire_name = getattr(function, DECLARATION_ATTRIBUTE, Declaration()).wire_name
    declaration = _build_task_declaration(wire_name, earlier | options)
    registered = registry.declared(wire_name or f"{function.__module__}.{function.__qualname__}")
    # The function's job type is already registered, so new options would not reach it.
    if options.keys() - earlier.keys() and getattr(registered, "__wrapped__", None) is function:
        raise InvalidDeclaration(
            f"{function.__qualname__} is already a task with other options: use another function"
        )
    setattr(function, DECLARATION_ATTRIBUTE, declaration)
    setattr(function, _OPTIONS_ATTRIBUTE, earlier | options)


def _build_task_declaration(wire_name: str | None, options: Mapping[str, Any]) -> Declaration:
    for option, task_option in (("queue", "queue_name"), ("priority", "priority")):
        if option in options:
            raise InvalidOption(option, options[option], f"set it with @task({task_option}=...)")
    if options.get("batch") is not None:
        raise InvalidOption("batch", options["batch"], "does not work on a task: use @backwave.job")
    return build_declaration(wire_name, **options)


def _get_retry_of_queue(queue: str) -> Retry:
    """Return the retry policy that the settings give to the jobs of a queue."""
    if conf.get_setting_problems():  # The system checks report them.
        return Retry()
    groups = conf.get_config().groups.values()
    # Use the first group that serves the queue, or else the first group of all.
    return next((group for group in groups if queue in group.queues), next(iter(groups))).retry


def job_of[**P, R](task: Task[P, R]) -> JobType[P, R]:
    """Return the ``JobType`` of a Django task, which has Backwave's options and methods.

    For example: ``job_of(charge).options(deadline="1 hour").enqueue(42)``. Raises
    ``InvalidOption`` for a task that ``using()`` has changed. Pass such options to ``options()``
    instead.

    >>> @task
    ... def build(): ...
    >>> backwave.job_of(build).options(delay=60).enqueue().state
    <JobState.SCHEDULED: 'scheduled'>
    """
    if not is_task(task):
        raise InvalidDeclaration(f"{task!r} is not a task: decorate a function with @task")
    job_type = get_or_register_task_job(task)
    for option, value, default in (
        ("queue", task.queue_name, job_type.code_declaration.queue),
        ("priority", task.priority, job_type.code_declaration.priority),
        ("due_at", task.run_after, None),
    ):
        if value != default:
            hint = f"pass it to job_of(task).options({option}=...) instead of task.using(...)"
            raise InvalidOption(option, value, hint)
    return job_type


def get_or_register_task_job[**P, R](task: Task[P, R]) -> JobType[P, R]:
    """Return the job type of a Django task, and register it if necessary.

    Changes from ``using()`` are ignored.
    """
    wire_name = task_name_and_aliases(task)[0]
    registered = registry.declared(wire_name)
    if isinstance(registered, DjangoTaskJobType) and registered.task.func is task.func:
        return registered
    original_task = _find_original_task(task)
    declaration = replace(
        getattr(task.func, DECLARATION_ATTRIBUTE, None) or Declaration(),
        wire_name=wire_name,
        queue=original_task.queue_name,
        priority=int(original_task.priority),
    )
    job_type: DjangoTaskJobType[P, R] = DjangoTaskJobType(original_task, declaration)
    registry.add(job_type)
    return job_type


def _find_original_task[**P, R](task: Task[P, R]) -> Task[P, R]:
    """Return the task that ``@task`` declared.

    ``task`` may be a copy of it that ``using()`` made.
    """
    module_attribute: Any = getattr(sys.modules.get(task.func.__module__), task.func.__name__, None)
    original: Task[P, R] = (
        module_attribute if getattr(module_attribute, "func", None) is task.func else task
    )
    return original


def task_to_job_type(value: Any) -> Any:
    """Return the job type of a Django task, and any other value unchanged."""
    return job_of(value) if is_task(value) else value


def find_task_job_by_path(path: str) -> JobType[..., Any] | None:
    """Return the job type of the task with this dotted path, or ``None`` if there is no task.

    Imports the module. Its exceptions propagate, unless the module does not exist.
    """
    module_name, _, name = path.rpartition(".")
    if not module_name:
        return None
    try:
        module = import_module(module_name)
    except ModuleNotFoundError as error:
        # The missing module is the task's own or one of its packages, and not one that it imports.
        if error.name is not None and f"{module_name}.".startswith(f"{error.name}."):
            return None
        raise
    module_attribute: object = getattr(module, name, None)
    return get_or_register_task_job(module_attribute) if is_task(module_attribute) else None
