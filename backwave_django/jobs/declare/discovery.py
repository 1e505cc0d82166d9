"""Finds job types in the ``jobs`` and ``tasks`` modules of a project's apps."""

from importlib import import_module

from django.apps import AppConfig, apps
from django.utils.module_loading import module_has_submodule

from backwave_django.jobs.declare.registry import registry
from backwave_django.jobs.validators import JOB_MODULES
from backwave_django.logs import SafeLogger

logger = SafeLogger("backwave")


def import_job_modules(*, excluded_app: AppConfig) -> None:
    """Import the job modules of every installed app.

    The app ``excluded_app`` is skipped. Import errors propagate.
    """
    for app in apps.get_app_configs():
        if app is not excluded_app:
            _import_app_job_modules(app)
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
                    message = "skipped %s.tasks, because it imports %s, which is not installed"
                    logger.warning(message, app.name, error.name)
