"""The registration of Celery's tasks and schedules with the registry.

``install_celery_integration`` runs while Django starts, and imports no tasks. Celery's task modules
are imported when a list of job types is first needed, because they may need all apps to be ready.
"""

import threading
from collections.abc import Callable, Sequence
from contextlib import AbstractContextManager, nullcontext
from typing import Any
from uuid import UUID

from celery import Task, signals
from celery.app import amqp
from django.apps import apps
from django.db import router

from backwave_django.celery_broker import beat, external_outcomes, requeues, worker
from backwave_django.celery_broker.apps import backwave_celery_apps, backwave_queue_name
from backwave_django.celery_broker.endings import HANDLED_RUN_TAG
from backwave_django.celery_broker.job_type import get_task_job_type, routed_queue
from backwave_django.celery_broker.messages import (
    default_args_repr,
    task_wire_name,
)
from backwave_django.celery_broker.replacements import replace_and_link_last_task
from backwave_django.celery_broker.task_attempts import current_task_attempt
from backwave_django.conf import get_config, get_setting_problems
from backwave_django.core.bounds import MAX_PRIORITY
from backwave_django.core.celery_names import CELERY_JOB_PREFIX
from backwave_django.core.errors import ConfigurationError, UsageError
from backwave_django.core.lifecycle.observers import OutcomeEvent
from backwave_django.core.lifecycle.states import REQUEUEABLE_STATES
from backwave_django.core.lifecycle.workflows import CELERY_BEAT_JOB_TYPE
from backwave_django.jobs import ports
from backwave_django.jobs.declare.job_type import Declaration, JobType
from backwave_django.jobs.declare.registry import PreforkPoolSettings, ShutdownNotifier, registry
from backwave_django.jobs.observers import DeclaredObserver, observers
from backwave_django.jobs.schedules import build_declared_schedule, schedules
from backwave_django.store import celery_results as tables


def install_celery_integration() -> None:
    """Hook Celery into Backwave: let the registry find its tasks, and observe how they end."""
    # A message does not say whether its ``argsrepr`` is a custom one. Celery builds the default
    # with ``saferepr``, so make that return a subclass of ``str`` that we can recognize.
    amqp.saferepr = default_args_repr
    # A task calls ``self.replace(signature)`` to have other tasks take its place. Patch the base
    # class, so that a subclass's own ``replace`` can change the signature before ours sees it.
    Task.replace = replace_and_link_last_task
    signals.beat_init.connect(beat.exit_if_pumps_run_beat)
    # This observer tells Celery of the ends that it has not seen, such as a cancellation.
    observer_job_type = _make_internal_job_type(
        external_outcomes.report_outcome_to_celery, "backwave.celery_end"
    )
    registry.built_in[observer_job_type.wire_name] = observer_job_type
    observers.add(
        DeclaredObserver(
            REQUEUEABLE_STATES,
            (f"{CELERY_JOB_PREFIX}*",),
            observer_job_type,
            _is_unreported_to_celery,
        )
    )
    tasks = registry.source = CeleryTaskSource()
    registry.finders["celery"] = tasks.find
    if router.routers:
        router.routers = [_PrimaryResultsRouter(), *router.routers]


class _PrimaryResultsRouter:
    """A database router that reads django-celery-results from the primary while a task ends.

    The last member of a chord reads all results, and its own is not committed yet.
    """

    def db_for_read(self, model: Any, **hints: Any) -> str | None:
        attempt = current_task_attempt.get()
        if attempt is None or not attempt.is_ending:
            return None
        is_result = model is getattr(attempt.request.task.backend, "TaskModel", None)
        return router.db_for_write(model, **hints) if is_result else None


def _make_internal_job_type(function: Callable[..., None], name: str) -> JobType[..., Any]:
    """Return a job type for the integration's own work, in a queue that a worker group serves."""
    # Invalid settings must not raise here, because this also runs while Django starts.
    served_queues = {"default"} if get_setting_problems() else get_config().queues
    queue = "default" if "default" in served_queues else min(served_queues)
    return JobType(function, Declaration(wire_name=name, queue=queue, priority=MAX_PRIORITY))


def _is_unreported_to_celery(event: OutcomeEvent) -> bool:
    # A run whose failure Celery has already handled leaves its number in this tag.
    return event.run is None or event.tags.get(HANDLED_RUN_TAG) != event.run


def _purge_expired_results() -> None:
    """Delete the results of Celery's tasks that have expired."""
    tables.purge_expired(now=ports.get_ports().now())


def _declare_hourly_purge() -> None:
    """Declare the job type and the schedule that delete expired results."""
    purge = _make_internal_job_type(_purge_expired_results, "backwave.celery_purge")
    registry.add(purge)
    call = purge.options(priority=0).s()
    timing: dict[str, Any] = {"every": "1 hour", "timezone": None, "catch_up": "skip"}
    # Tasks are loaded on first use, which may be after Django has started, or inside a tenant. So
    # bypass ``add_schedule``, which would warn in the first case and could raise in the second.
    schedules.add(build_declared_schedule(purge.wire_name, None, job=call, **timing))


class CeleryTaskSource:
    """Supplies the registry with the tasks of the Celery apps that use Backwave."""

    def __init__(self) -> None:
        self._lock = threading.RLock()
        self._has_started_loading = False
        self._is_loaded = False
        #: The name and problem of each task or entry of ``beat_schedule`` that could not be taken.
        self.refused: list[tuple[str, str]] = []

    def load(self) -> None:
        """Import and declare all tasks and schedules, once.

        Raises what their modules raise.
        """
        if self._is_loaded:
            return
        with self._lock:
            if self._has_started_loading:
                return
            # A module that is imported here may ask for job types, and so call this method again.
            self._has_started_loading = True
            try:
                for app in backwave_celery_apps():
                    worker.import_tasks(app)
            except BaseException:
                self._has_started_loading = False
                raise
            for app in backwave_celery_apps():
                self._declare_tasks_and_schedules(app)
            if backwave_celery_apps():
                _declare_hourly_purge()
            self._is_loaded = True

    def _declare_tasks_and_schedules(self, app: Any) -> None:
        for name in tuple(app.tasks):
            try:
                get_task_job_type(name)
            except (UsageError, ValueError, KeyError) as error:  # Celery's, for a bad rate limit
                self.refused.append((name, str(error)))
        if beat.get_beat_entries(app):
            publisher = _make_internal_job_type(beat.publish_beat_entry, CELERY_BEAT_JOB_TYPE)
            registry.add(publisher)
            self.refused += beat.declare_beat_schedules(app, publisher)

    def find(self, name: str) -> JobType[..., Any] | None:
        """Return the job type of a task by its job name, or by its name in Celery."""
        if not apps.ready:
            return None
        self.load()
        names = (task_name for app in backwave_celery_apps() for task_name in tuple(app.tasks))
        matching_name = next(
            (task_name for task_name in names if name in {task_name, task_wire_name(task_name)}),
            None,
        )
        return None if matching_name is None else get_task_job_type(matching_name)

    def queues(self) -> set[str]:
        """Return the queues that ``task_queues`` and ``beat_schedule`` name."""
        self.load()
        queue_names = {
            backwave_queue_name(app, name)
            for app in backwave_celery_apps()
            for name in app.amqp.queues
        }
        return queue_names | {
            routed_queue(app, entry.get("task", ""), dict(entry.get("options") or {}))
            for app in backwave_celery_apps()
            for entry in app.conf.beat_schedule.values()
        }

    def forget_failures(self, job_ids: Sequence[UUID]) -> None:
        """Make the tasks among these jobs ``PENDING``, in the transaction that requeues them."""
        requeues.forget_failures(job_ids)

    def run_worker_init(self) -> None:
        """Send the signals and load the steps that a Celery worker does before its pool starts."""
        self.load()
        if celery_apps := backwave_celery_apps():
            worker.run_worker_init(celery_apps[0])

    def require_pool_choice(self) -> None:
        """Raise ``ConfigurationError`` if tasks would run on threads that nobody has chosen."""
        for app in backwave_celery_apps():
            if worker.must_choose_pool(app):
                hint = worker.describe_pool_choice(app)
                raise ConfigurationError("Your Celery tasks have no pool.", hint)

    def get_prefork_settings(self) -> PreforkPoolSettings | None:
        """Return the settings of Celery's prefork pool, or ``None`` if tasks run on threads."""
        self.load()
        return next(filter(None, map(worker.get_prefork_settings, backwave_celery_apps())), None)

    def worker_lifecycle(
        self, *, is_main: bool, runs_tasks: bool
    ) -> AbstractContextManager[ShutdownNotifier]:
        """Return a context manager for the lifetime of this process.

        It sends Celery's signals for the start and the end of a worker.
        """
        self.load()
        apps = backwave_celery_apps()
        if not apps:
            return nullcontext(bool)  # ``bool`` serves as a function that does nothing.
        return worker.worker_lifecycle(apps[0], is_main=is_main, runs_tasks=runs_tasks)
