"""Finds job types in the ``jobs`` and ``tasks`` modules of a project's apps."""

import re
import sys
from importlib import import_module
from pathlib import Path
from types import LazyImportType
from typing import Final

from django.apps import AppConfig, apps
from django.utils.module_loading import module_has_submodule

from backwave_django.jobs.declare.registry import registry
from backwave_django.jobs.validators import JOB_MODULES
from backwave_django.logs import SafeLogger

logger = SafeLogger("backwave")

_SKIPPED: Final = "skipped %s, because it imports %s, which is not installed"
#: Finds ``@job``, ``@backwave.on_outcome``, ``@task``, ``backwave.schedule(`` and the like.
_DECLARATION: Final = re.compile(
    rb"^[ \t]*@(\w+\.)*(job|on_outcome|task)\b|\bbackwave\w*\.(job|schedule)\(", re.MULTILINE
)


def import_job_modules(*, excluded_app: AppConfig) -> None:
    """Import the job modules of every installed app.

    The app ``excluded_app`` is skipped. Import errors propagate, except that a module outside
    ``jobs`` may be skipped if it imports a package that is not installed.
    """
    for app in apps.get_app_configs():
        if app is not excluded_app:
            _import_app_job_modules(app)
    _load_lazy_job_modules()
    # Listing the job types derives and checks the names that had to wait until the apps were
    # loaded.
    registry.all()


def _import_app_job_modules(app: AppConfig) -> None:
    for name in JOB_MODULES:
        if app.module is not None and module_has_submodule(app.module, name):
            try:
                import_module(f"{app.name}.{name}")
            except ModuleNotFoundError as error:
                # A ``jobs`` module must always import. So must a ``tasks`` module if the project
                # uses Django's tasks, unless the missing package is Celery.
                if name != "tasks" or (registry.uses_django_tasks and error.name != "celery"):
                    raise
                # Many packages have tasks for another queue, which the project does not use.
                if error.name != "celery":
                    logger.warning(_SKIPPED, f"{app.name}.tasks", error.name)


def _load_lazy_job_modules() -> None:
    """Load the apps' modules that are named in a ``lazy import``, if they may declare jobs.

    Python loads such a module only when the imported name is first used, which may never happen.
    Its job types would then be unknown, and their schedules would be retired.
    """
    seen: set[str] = set()
    while names := sys.lazy_modules - seen:  # Each import may add more.
        seen |= names
        for name in sorted(names - sys.modules.keys()):
            if _may_declare_jobs(name):
                try:
                    _import_keeping_lazy_names(name)
                except ModuleNotFoundError as error:
                    if ".jobs." in name:
                        raise
                    logger.warning(_SKIPPED, name, error.name)


def _import_keeping_lazy_names(name: str) -> None:
    """Import a module, without letting it replace a lazy import in its package.

    Python binds each module that it loads to its name in the package. After
    ``lazy from .charge import charge``, that would put the module in the place of the job.
    """
    package = name.rpartition(".")[0]
    names = vars(import_module(package))
    lazy_imports = {key: value for key, value in names.items() if type(value) is LazyImportType}
    import_module(name)
    for key, lazy_import in lazy_imports.items():
        module = sys.modules.get(f"{package}.{key}")
        if module is not None and names[key] is module:
            names[key] = lazy_import.resolve()


def _may_declare_jobs(name: str) -> bool:
    """Return whether a module is in an app's ``jobs`` or ``tasks`` package, or has declarations."""
    app = apps.get_containing_app_config(name)
    if app is None or app.label == "backwave":
        return False
    parts = name.removeprefix(app.name).split(".")[1:]
    source = _read_source(Path(app.path, *parts))
    if source is None:  # It names something inside a module.
        return False
    is_in_job_package = len(parts) > 1 and parts[0] in JOB_MODULES
    return is_in_job_package or _DECLARATION.search(source) is not None


def _read_source(path: Path) -> bytes | None:
    """Return the source of the module or package at a path without a suffix, if there is one."""
    for file in (path / "__init__.py", path.with_suffix(".py")):
        if file.is_file():
            return file.read_bytes()
    return None
