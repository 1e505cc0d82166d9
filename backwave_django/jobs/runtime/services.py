"""The service registry of this process, and the container of one attempt.

svcs is imported when services are first used: its imports take 3 MB, and many projects have none.
"""

import atexit
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from contextvars import ContextVar, copy_context
from typing import Any, Final

from django.core.signals import setting_changed
from django.utils.module_loading import import_string
lazy import svcs

from backwave_django.conf import get_config
from backwave_django.core.errors import ConfigurationError

_is_instantiating_job_classes: Final = ContextVar("backwave_making_instances", default=False)


class _ServiceRegistryCache:
    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._registry: svcs.Registry | None = None
        self._building_thread_id: int | None = None

    def registry(self) -> svcs.Registry:
        # Registering factories and values may be expensive, so one thread does it while the others
        # wait.
        if self._registry is None:
            if self._building_thread_id == threading.get_ident():
                raise ConfigurationError(
                    'The function in BACKWAVE["SERVICES"] uses services, or runs a job.',
                    "Register a factory: it is called in an attempt, when all are registered.",
                )
            with self._lock:
                if self._registry is None:
                    self._building_thread_id = threading.get_ident()
                    try:
                        self._registry = _build_service_registry()
                    finally:
                        self._building_thread_id = None
        return self._registry

    def close(self) -> None:
        with self._lock:
            registry, self._registry = self._registry, None
        if registry is not None:
            registry.close()


def _build_service_registry() -> svcs.Registry:
    class Registry(svcs.Registry):
        """An svcs registry that also accepts a ``@job`` class.

        Such a class is really a ``JobType`` instance.
        """

        def register_factory(self, svc_type: Any, factory: Any, **options: Any) -> None:
            super().register_factory(
                _unwrap_job_class(svc_type), _unwrap_job_class(factory), **options
            )

        def register_value(self, svc_type: Any, value: object, **options: Any) -> None:
            super().register_value(_unwrap_job_class(svc_type), value, **options)

    registry = Registry()
    path = get_config().services
    if path is not None:
        with allow_job_class_instantiation():
            try:
                register = import_string(path)
            except ImportError as error:
                raise ConfigurationError(
                    f'BACKWAVE["SERVICES"] = {path!r} cannot be imported: {error}.',
                    "Set the dotted path of a function that takes an svcs registry.",
                ) from error
            register(registry)
    return registry


def _unwrap_job_class(value: Any) -> Any:
    """Return the class that a job type decorates, and any other value unchanged."""
    return getattr(value, "job_class", None) or value


@contextmanager
def allow_job_class_instantiation() -> Iterator[None]:
    """Make job classes behave like ordinary classes inside the block.

    Calling one then returns an instance instead of running the job.
    """
    token = _is_instantiating_job_classes.set(True)
    try:
        yield
    finally:
        _is_instantiating_job_classes.reset(token)


def is_instantiating_job_classes() -> bool:
    """Return whether the caller is inside ``allow_job_class_instantiation``."""
    return _is_instantiating_job_classes.get()


_registry_cache: Final = _ServiceRegistryCache()
atexit.register(_registry_cache.close)


def registry() -> svcs.Registry:
    """Return the registry that ``BACKWAVE["SERVICES"]`` filled. It lives as long as the process.

    Raises ``ConfigurationError`` when the function cannot be imported; what the function itself
    raises passes through, and the next call tries again.
    """
    # The caller may be a job, which must not get a language that the function activates.
    return copy_context().run(_registry_cache.registry)


def build_registry() -> None:
    """Build the registry when a process starts, which keeps the context that its function sets."""
    _registry_cache.registry()


def close_registry() -> None:
    """Close the registry, for a process that exits without running ``atexit`` functions."""
    _registry_cache.close()


def new_container() -> svcs.Container:
    """Return a new svcs container for the project's services. The caller must close it."""
    return svcs.Container(registry())


def _reset_on_setting_change(*, setting: str, **_: object) -> None:
    if setting == "BACKWAVE":
        _registry_cache.close()


setting_changed.connect(_reset_on_setting_change)
