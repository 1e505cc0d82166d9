"""Tells Django's task framework from its backport, which packages such as Wagtail still use.

Both read ``TASKS``, and each has its own classes, errors and signals.
"""

import sys
from functools import cache
from importlib import import_module
from typing import Any, Final

from django.tasks.backends.base import BaseTaskBackend
from django.tasks.base import Task

_BUILT_IN_PACKAGE: Final = "django.tasks"
_BACKPORT_PACKAGE: Final = "django_tasks"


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
    return _load_framework(_BUILT_IN_PACKAGE if issubclass(type(task), Task) else _BACKPORT_PACKAGE)


def framework_of_backend(backend: BaseTaskBackend) -> TaskFrameworkModules:
    """Return the task framework that created ``backend``.

    That is either ``django.tasks`` or its backport.
    """
    handler = getattr(sys.modules.get(_BACKPORT_PACKAGE), "task_backends", None)
    is_from_backport = handler is not None and backend in handler.all(initialized_only=True)
    return _load_framework(_BACKPORT_PACKAGE if is_from_backport else _BUILT_IN_PACKAGE)
