"""The Django app: where the rooms are wired together."""

from __future__ import annotations

import sys
from importlib import import_module
from typing import TYPE_CHECKING, Final, TextIO

from django.apps import AppConfig, apps
from django.conf import settings
from django.db import connections
from django.db.models.signals import post_migrate
from django.utils.module_loading import import_string, module_has_submodule
from django.utils.translation import gettext_lazy as _

from backwave_django.conf import get_config
from backwave_django.jobs import ports
from backwave_django.jobs.names import JOB_MODULES
from backwave_django.jobs.registry import registry
from backwave_django.jobs.tasks import task_at
from backwave_django.logs import SafeLogger

if TYPE_CHECKING:
    from collections.abc import Sequence
    from uuid import UUID

    from backwave_django.core.contract import ActionAnswer, Actor, WorkflowAnswer
    from backwave_django.core.jobs import Enqueued, NewJob
    from backwave_django.core.workflows import NewWorkflow, RetryScope

logger = SafeLogger("backwave")

#: Backends that need no look at.
_DJANGOS_OWN: Final = ("django.tasks.", "django_tasks.")


class BackwaveConfig(AppConfig):
    """Background jobs in the database of the project."""

    name = "backwave_django"
    label = "backwave"
    verbose_name = _("Background jobs")
    default_auto_field = "django.db.models.BigAutoField"

    def ready(self) -> None:
        """Register the checks, wire the rooms, and import the modules in which apps have jobs.

        What such a module raises passes through: a process that does not know its jobs must not
        start.
        """
        from backwave_django import checks  # noqa: F401, PLC0415 - importing it registers them
        from backwave_django.trials import REQUEUE_REST  # noqa: PLC0415 - it imports the models

        ports.wire(_ports())
        registry.built_in[REQUEUE_REST.wire_name] = REQUEUE_REST
        if _stores_tasks():
            registry.resolver = task_at
        for app in apps.get_app_configs():
            if app is not self:
                _import_jobs(app)
        # Names that could not be derived while Django started: what is wrong with them shows now.
        registry.all()
        post_migrate.connect(_sync_schedules, sender=self)


def _sync_schedules(
    *, using: str, verbosity: int = 1, stdout: TextIO | None = None, **_: object
) -> None:
    """Bring the schedules that code declares into the database, once it has all our tables.

    ``flush`` sends the signal too, without ``stdout``.
    """
    from backwave_django.core.schedule_answers import DeclareResult  # noqa: PLC0415 - see below
    from backwave_django.monitor.migrations import unapplied  # noqa: PLC0415 - see below
    from backwave_django.store import default_store  # noqa: PLC0415 - see below
    from backwave_django.store.sync import sync_schedules  # noqa: PLC0415 - see below

    if using != get_config().database or unapplied(connections[using]):
        return
    store = default_store()
    for row in sync_schedules(store, now=store.clock()):
        if verbosity and row.result is not DeclareResult.UNCHANGED:
            detail = f" ({row.detail})" if row.detail else ""
            (stdout or sys.stdout).write(f"  Schedule {row.name}: {row.result}{detail}\n")


def _stores_tasks() -> bool:
    """Tell whether an alias in ``TASKS`` is our backend, or one that is built on it."""
    # Before Django 6, a project may have a setting of this name for something else.
    tasks = getattr(settings, "TASKS", None)
    aliases = tasks.values() if isinstance(tasks, dict) else ()
    paths = [
        alias["BACKEND"] for alias in aliases if isinstance(alias, dict) and "BACKEND" in alias
    ]
    return any(_is_ours(path) for path in paths if not path.startswith(_DJANGOS_OWN))


def _is_ours(path: str) -> bool:
    # Here, because it loads the task framework, which other projects may not have.
    from backwave_django.tasks import BackwaveBackend  # noqa: PLC0415

    try:
        backend = import_string(path)
    except ImportError:
        return False  # Django reports it where the alias is used
    return isinstance(backend, type) and issubclass(backend, BackwaveBackend)


def _import_jobs(app: AppConfig) -> None:
    for name in JOB_MODULES:
        if app.module is not None and module_has_submodule(app.module, name):
            try:
                import_module(f"{app.name}.{name}")
            except ModuleNotFoundError as error:
                if name != "tasks" or (registry.resolver is not None and error.name != "celery"):
                    raise
                # Many packages have tasks for another queue, which the project does not use.
                if error.name != "celery":
                    text = "passed over %s.tasks, because it imports %s, which is not installed"
                    logger.warning(text, app.name, error.name)


# What follows connects what jobs ask for with the rooms that do it. Those import the models, so
# nothing of them may be imported before the apps are ready.


def _ports() -> ports.Ports:
    from backwave_django.monitor.ancestors import DatabaseAncestors  # noqa: PLC0415 - see above
    from backwave_django.monitor.clock import database_clock  # noqa: PLC0415 - see above

    return ports.Ports(
        intake=_intake(),
        jobs=_jobs(),
        ancestors=DatabaseAncestors(),
        flows=_flows(),
        now=database_clock,
    )


def _intake() -> ports.Intake:
    from backwave_django.store import default_store  # noqa: PLC0415 - see above

    class Intake:
        """New jobs go to the store, on Django's connection."""

        def enqueue(self, jobs: Sequence[NewJob]) -> tuple[Enqueued, ...]:
            return default_store().enqueue(jobs)

        def start_workflow(
            self, workflow: NewWorkflow, jobs: Sequence[NewJob]
        ) -> tuple[Enqueued, ...]:
            return default_store().start_workflow(workflow, jobs)

    return Intake()


def _jobs() -> ports.JobAccess:
    from backwave_django.monitor.clock import database_clock  # noqa: PLC0415 - see above
    from backwave_django.monitor.records import (  # noqa: PLC0415 - see above
        read_history,
        read_record,
    )
    from backwave_django.monitor.why import explain  # noqa: PLC0415 - see above
    from backwave_django.operations import cancel  # noqa: PLC0415 - see above

    class JobAccess:
        """Jobs are read by the monitor and acted upon by the operator actions."""

        def read(self, job_id: UUID) -> ports.JobRecord | None:
            return read_record(job_id, using=get_config().database)

        def history(self, job_id: UUID) -> ports.JobHistory | None:
            return read_history(job_id, using=get_config().database)

        def explain(self, job_id: UUID) -> tuple[ports.Reason, ...]:
            return explain(job_id, clock=database_clock())

        def cancel(self, job_id: UUID, *, actor: Actor) -> ActionAnswer:
            return cancel([job_id], actor=actor, now=database_clock())[0]

    return JobAccess()


def _flows() -> ports.Flows:
    from backwave_django import operations  # noqa: PLC0415 - see above
    from backwave_django.monitor.clock import database_clock  # noqa: PLC0415 - see above
    from backwave_django.monitor.workflows import read_workflow  # noqa: PLC0415 - see above

    class Flows:
        """Workflows are read by the monitor and acted upon by the operator actions."""

        def read(self, workflow_id: UUID) -> ports.WorkflowRecord | None:
            return read_workflow(workflow_id)

        def cancel(self, workflow_id: UUID, *, actor: Actor) -> WorkflowAnswer:
            return operations.cancel_workflow(workflow_id, actor=actor, now=database_clock())

        def retry(self, workflow_id: UUID, *, scope: RetryScope, actor: Actor) -> WorkflowAnswer:
            return operations.retry_workflow(
                workflow_id, scope=scope, actor=actor, now=database_clock()
            )

        def restart(self, workflow_id: UUID, *, actor: Actor) -> WorkflowAnswer:
            return operations.restart_workflow(workflow_id, actor=actor, now=database_clock())

    return Flows()
