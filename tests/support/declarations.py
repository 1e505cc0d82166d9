"""Keeps the job types, observers and schedules of tests apart."""

import sys
from collections.abc import Iterable

from backwave_django.jobs.declare.job_type import JobType
from backwave_django.jobs.declare.registry import AnyJobType, registry
from backwave_django.jobs.observers import DeclaredObserver, observers
from backwave_django.jobs.schedules import schedules
from tests.support.imports import find_needed_modules

#: Modules outside these packages that declare anything were written by a test, for itself.
_PACKAGES = ("backwave_django.", "testproject.", "tests.")


class Declarations:
    """A snapshot of all that this process has declared."""

    def __init__(self) -> None:
        self._modules = list(sys.modules)
        self._job_types = registry._by_name.copy()
        self._observers = observers._declared
        self._schedules = schedules._declared.copy()

    def hide_unrelated(self, test_module: str) -> None:
        """Until ``restore``, leave only what would be declared if this test file ran alone.

        All files together declare hundreds of job types. Each pump, check and admin page goes
        through them, which would nearly double the time of many tests.
        """
        needed = find_needed_modules(test_module)
        registry._by_name = {
            name: each
            for name, each in self._job_types.items()
            if each.module in needed or not each.module.startswith("tests.")
        }
        visible = registry._by_name
        schedules._declared = [each for each in self._schedules if each.call.wire_name in visible]
        _set_observers(each for each in self._observers if each.job_type.wire_name in visible)

    def restore(self) -> None:
        """Return to the snapshot, but keep what was imported since: no module runs twice."""
        imported = self._find_imported_job_types()
        by_name = {name: each for each in imported for name in (each.wire_name, *each.aliases)}
        registry._by_name = by_name | self._job_types
        kept = [each for each in schedules._declared if each.call.wire_name in by_name]
        schedules._declared = [*self._schedules, *kept]
        kept = [each for each in observers._declared if each.job_type in imported]
        _set_observers([*self._observers, *kept])

    def _find_imported_job_types(self) -> list[AnyJobType]:
        modules = list(sys.modules)
        if modules == self._modules:
            return []
        return [
            value
            for name in set(modules).difference(self._modules)
            if name.startswith(_PACKAGES)
            for value in vars(sys.modules[name]).values()
            if issubclass(type(value), JobType) and value.module == name
        ]


def _set_observers(declared: Iterable[DeclaredObserver]) -> None:
    observers._declared = tuple(declared)
    observers._states = frozenset().union(*(each.states for each in observers._declared))
    observers._matching = {}
