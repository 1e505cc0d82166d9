"""Django's task framework: built in from Django 6.0 on, a backport before.

Import this module only where there are tasks: other projects may have neither framework.

On Django 6, packages such as Wagtail still use the backport. Both then read ``TASKS``, and each has
its own classes, errors and signals. This module exports the built-in classes if they exist, and
otherwise the backport's.
"""

from __future__ import annotations

import sys
from functools import cache
from importlib import import_module
from typing import TYPE_CHECKING, Any, Final

import django

if TYPE_CHECKING or django.VERSION >= (6, 0):
    from django.tasks.backends.base import BaseTaskBackend
    from django.tasks.base import (
        DEFAULT_TASK_QUEUE_NAME,
        Task,
        TaskContext,
        TaskError,
        TaskResult,
        TaskResultStatus,
    )
    from django.tasks.exceptions import TaskResultDoesNotExist
    from django.tasks.signals import task_enqueued, task_finished, task_started
    from django.utils.json import normalize_json
else:
    try:
        from django_tasks.backends.base import BaseTaskBackend
        from django_tasks.base import (
            DEFAULT_TASK_QUEUE_NAME,
            Task,
            TaskContext,
            TaskError,
            TaskResult,
            TaskResultStatus,
        )
        from django_tasks.exceptions import TaskResultDoesNotExist
        from django_tasks.signals import task_enqueued, task_finished, task_started
        from django_tasks.utils import normalize_json
    except ModuleNotFoundError as error:
        raise ImportError(
            f"Django {django.get_version()} has no Tasks framework: install the backport, pip "
            "install 'backwave-django[tasks]'",
            name="django_tasks",
        ) from error

__all__ = [
    "DEFAULT_TASK_QUEUE_NAME",
    "BaseTaskBackend",
    "Task",
    "TaskContext",
    "TaskError",
    "TaskFrameworkModules",
    "TaskResult",
    "TaskResultDoesNotExist",
    "TaskResultStatus",
    "framework_of_backend",
    "framework_of_task",
    "normalize_json",
    "task_enqueued",
    "task_finished",
    "task_started",
]

_BACKPORT_PACKAGE: Final = "django_tasks"
_PREFERRED_PACKAGE: Final = Task.__module__.removesuffix(".base")


class TaskFrameworkModules:
    """The modules of one task framework: either ``django.tasks`` or its backport."""

    def __init__(self, package: str) -> None:
        self.task_backends = import_module(package).task_backends
        self.base = import_module(f"{package}.base")
        self.backends = import_module(f"{package}.backends.base")
        self.exceptions = import_module(f"{package}.exceptions")
        self.signals = import_module(f"{package}.signals")


_load_framework: Final = cache(TaskFrameworkModules)


def framework_of_task(task: Task[..., Any]) -> TaskFrameworkModules:
    """Return the task framework that declared ``task``.

    That is either ``django.tasks`` or its backport.
    """
    return _load_framework(
        _PREFERRED_PACKAGE if issubclass(type(task), Task) else _BACKPORT_PACKAGE
    )


def framework_of_backend(backend: BaseTaskBackend) -> TaskFrameworkModules:
    """Return the task framework that created ``backend``.

    That is either ``django.tasks`` or its backport.
    """
    handler = getattr(sys.modules.get(_BACKPORT_PACKAGE), "task_backends", None)
    is_from_backport = handler is not None and backend in handler.all(initialized_only=True)
    return _load_framework(_BACKPORT_PACKAGE if is_from_backport else _PREFERRED_PACKAGE)
