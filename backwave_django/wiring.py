"""The wiring that connects the parts of Backwave once Django has loaded the models.

``BackwaveConfig.ready`` calls ``set_up_backwave``. The ``jobs`` package cannot import models, so it
calls the store, the monitor and the operations through ``jobs.ports``, which are set here.
"""

import sys
from collections.abc import Mapping, Sequence
from typing import Any, Final, TextIO

from django.apps import AppConfig
from django.conf import settings
from django.core.signals import request_finished, setting_changed
from django.db import connections
from django.db.models.signals import post_migrate, pre_migrate
from django.utils.module_loading import import_string
lazy from django.db.migrations import Migration
lazy from django.db.migrations.loader import MigrationLoader

from backwave_django import checks, monitor, operations
from backwave_django.checks.databases import add_default_sqlite_options
from backwave_django.conf import get_config, get_setting_problems
from backwave_django.conf.celery import is_celery_turned_on
from backwave_django.jobs import ports
from backwave_django.jobs.declare.discovery import import_job_modules
from backwave_django.jobs.declare.overrides import JobOptionOverrides
from backwave_django.jobs.declare.registry import MAIL_TYPE, AnyJobType, registry
from backwave_django.jobs.runtime import carried
from backwave_django.jobs.tags import carry_hooks
from backwave_django.jobs.tasks.adapter import find_task_job_by_path
from backwave_django.operations.trial_requeues import REQUEUE_REMAINING_JOB_TYPE
from backwave_django.store import default_store
from backwave_django.store.pooled import ConnectionReleasingProxy, has_pool
lazy from backwave_django.alerting import check_alerts_after_request
lazy from backwave_django.management.after_migrate import store_declarations
lazy from backwave_django.migrations._mysql import fit_unmigrated
lazy from backwave_django.migrations._order import put_first
lazy from backwave_django.migrations._resuming import make_resumable
lazy from backwave_django.monitor.migrations import find_unapplied
lazy from backwave_django.tasks import BackwaveBackend

#: The prefixes of Django's own backends, which need not be imported to rule them out.
_DJANGO_TASK_BACKEND_PREFIXES: Final = ("django.tasks.", "django_tasks.")


def set_up_backwave(app: AppConfig) -> None:
    """Set up Backwave at startup.

    This links jobs to the store, connects signal receivers, and imports the job modules.
    """
    checks.register_checks()
    _set_default_sqlite_options()
    ports.swap_ports(_build_ports())
    registry.built_in[REQUEUE_REMAINING_JOB_TYPE.wire_name] = REQUEUE_REMAINING_JOB_TYPE
    registry.uses_django_tasks = _uses_backwave_task_backend()
    registry.finders["mail"] = _find_mail_job
    registry.finders["tasks"] = find_task_job_by_path if registry.uses_django_tasks else None
    import_job_modules(excluded_app=app)
    pre_migrate.connect(_prepare_backwave_migrations, sender=app)
    post_migrate.connect(_adjust_unmigrated_mysql_tables, sender=app)
    post_migrate.connect(_store_declarations_after_migrate, sender=app)
    _toggle_optional_features()
    setting_changed.connect(_toggle_optional_features)
    if is_celery_turned_on():
        from backwave_django.celery_broker.source import install_celery_integration  # noqa: PLC0415

        install_celery_integration()


def _set_default_sqlite_options() -> None:
    """Make the writers of an SQLite database with jobs wait for each other, instead of failing."""
    if get_setting_problems() or connections[get_config().database].vendor != "sqlite":
        return
    database = connections.settings[get_config().database]
    # This is a new dict, because other aliases may share the project's.
    database["OPTIONS"] = add_default_sqlite_options(database)


def _build_ports() -> ports.Ports:
    """Build the ports through which jobs reach the database.

    With Django's connection pool, each call releases the connection that it took.
    """
    if not any(map(has_pool, connections)) or get_setting_problems():
        return ports.Ports(store=default_store, operations=operations, monitor=monitor)

    def release_connections_after_calls(target: object) -> Any:
        return ConnectionReleasingProxy(target, using=get_config().database)

    return ports.Ports(
        store=lambda: release_connections_after_calls(default_store()),
        operations=operations,
        monitor=release_connections_after_calls(monitor),
    )


def _find_mail_job(wire_name: str) -> AnyJobType | None:
    if wire_name != MAIL_TYPE:
        return None
    from backwave_django.mail.backend import send_mail  # noqa: PLC0415 - declares the job

    return send_mail


def _prepare_backwave_migrations(
    *, plan: Sequence[tuple[Migration, bool]] = (), **_: object
) -> None:
    """Make Backwave's migrations in a plan resumable, and apply them before the others.

    Another app's data migration may enqueue jobs.
    """
    ours = [
        each for each, is_backwards in plan if each.app_label == "backwave" and not is_backwards
    ]
    if ours:
        put_first()
        for migration in ours:
            make_resumable(migration)


def _adjust_unmigrated_mysql_tables(*, using: str, **_: object) -> None:
    """On MySQL, adjust the tables as migration 0031 does, if they were made without migrations."""
    if MigrationLoader.migrations_module("backwave")[0] is None:
        fit_unmigrated(connections[using])


def _toggle_optional_features(*, setting: str = "BACKWAVE", **_: object) -> None:
    """Load and connect the features that the settings turn on, and disconnect the others."""
    if setting != "BACKWAVE":
        return
    overrides = None
    if _has_valid_setting("JOB_OPTIONS"):
        overrides = JobOptionOverrides(get_config().job_options)
    registry.set_option_overrides(overrides)
    # Each enqueue calls these hooks, to pass context such as the tenant on to its job.
    carry_hooks.read = carry_hooks.read_tenant = carry_hooks.guard = None
    if _has_valid_setting("CARRY"):
        carry_hooks.read = carried.read_carried_tags
        if tenants := carried.import_tenants_module():
            from backwave_django.store.enqueue.tenant_keys import insert_with_tenant_checks  # noqa: PLC0415

            carry_hooks.read = carried.read_carried_tags_with_tenants
            carry_hooks.read_tenant = tenants.get_schema_for_new_job
            carry_hooks.guard = insert_with_tenant_checks
            tenants.patch_on_commit_to_track_tenant()
    request_finished.disconnect(dispatch_uid="backwave.alerts")
    if _has_valid_setting("ALERTS") and get_config().alerts is not None:
        request_finished.connect(check_alerts_after_request, dispatch_uid="backwave.alerts")


def _has_valid_setting(key: str) -> bool:
    """Return whether ``BACKWAVE`` is valid and has a non-empty value for ``key``."""
    raw_settings = getattr(settings, "BACKWAVE", None)
    return (
        isinstance(raw_settings, Mapping)
        and bool(raw_settings.get(key))
        and not get_setting_problems()
    )


def _store_declarations_after_migrate(
    *,
    app_config: AppConfig,
    using: str,
    verbosity: int = 1,
    stdout: TextIO | None = None,
    **_: object,
) -> None:
    """Store the declared retention periods and schedules, once the database has all our tables.

    ``flush`` also sends ``post_migrate``, without ``stdout``. The creation of a tenant sends it
    too, and is ignored, because its web process may have older code than the schedules.
    """
    is_jobs_database = using == get_config().database and carried.current_tenant_schema() is None
    if not is_jobs_database or find_unapplied(connections[using]):
        return
    for line in store_declarations(app_config, using):
        if verbosity:
            (stdout or sys.stdout).write(f"  {line}\n")


def _uses_backwave_task_backend() -> bool:
    """Return whether an alias in ``TASKS`` is our backend, or one that is built on it."""
    paths = [alias["BACKEND"] for alias in settings.TASKS.values() if "BACKEND" in alias]
    return any(
        _is_backwave_task_backend(path)
        for path in paths
        if not path.startswith(_DJANGO_TASK_BACKEND_PREFIXES)
    )


def _is_backwave_task_backend(path: str) -> bool:
    try:
        backend = import_string(path)
    except ImportError:
        return False  # Django reports it where the alias is used
    return isinstance(backend, type) and issubclass(backend, BackwaveBackend)
