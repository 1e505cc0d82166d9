"""Stores what the code declares, at the end of ``migrate``: retention periods and schedules.

Each test run migrates, so a project that has neither is spared the import of the store.
"""

from collections.abc import Iterator
from typing import Any

from django.apps import AppConfig
from django.db.models import Model, QuerySet

from backwave_django import monitor
from backwave_django.core.schedules.schedule import ScheduleSyncResult, ScheduleSyncStatus
from backwave_django.jobs.declare.registry import registry
from backwave_django.jobs.declare.retained_types import (
    has_types_with_retention,
    list_names_with_retention_in_settings,
)
from backwave_django.jobs.schedules import schedules
from backwave_django.store import default_store
lazy from backwave_django.store.declared_retention import describe_rule_change, sync_retention
lazy from backwave_django.store.declared_schedules import sync_schedules


def store_declarations(app_config: AppConfig, using: str) -> Iterator[str]:
    """Store the declarations, and yield the lines that tell what has changed."""
    # Schedules come first, so that they don't depend on which tasks have jobs, and get imported.
    yield from _sync_schedules(app_config, using)
    yield from _sync_retention(app_config, using)


def _sync_retention(app_config: AppConfig, using: str) -> Iterator[str]:
    rules: QuerySet[Any] = QuerySet(app_config.get_model("RetentionRule"), using=using)
    stored_names = set(rules.values_list("wire_name", flat=True))
    names = stored_names.union(list_names_with_retention_in_settings())
    if registry.uses_django_tasks:
        names.update(_iter_names_of_stored_jobs(app_config, using))
    yield from _load_job_types(names)
    if not stored_names and not has_types_with_retention():
        return
    store = default_store()
    yield from map(describe_rule_change, sync_retention(store, now=store.clock()))


def _iter_names_of_stored_jobs(app_config: AppConfig, using: str) -> Iterator[str]:
    """Yield each job name that has jobs, by one index lookup each."""
    jobs: QuerySet[Any] = QuerySet(app_config.get_model("Job"), using=using)
    names = jobs.order_by("wire_name").values_list("wire_name", flat=True)
    name: str | None = ""
    while name := names.filter(wire_name__gt=name).first():
        yield name


def _load_job_types(wire_names: set[str]) -> Iterator[str]:
    """Declare the types that wait for their first use, such as mail and some tasks.

    Yield a line for each that cannot be imported. Like any unknown type, it keeps its rules while
    it has jobs.
    """
    for wire_name in sorted(wire_names):
        try:
            job_type = registry.find(wire_name)
        except (Exception, SystemExit) as error:  # The module may need what only a worker has.
            reason = f"its import failed with {type(error).__name__}: {error}"
            yield f"Retention of {wire_name}: unchanged, because {reason}"
            continue
        # A task that has moved has jobs under its former path, which needs the rules too.
        if job_type is not None and job_type.retention:
            registry.add_alias(wire_name, job_type)


def _sync_schedules(app_config: AppConfig, using: str) -> Iterator[str]:
    stored_schedules: QuerySet[Model] = QuerySet(app_config.get_model("Schedule"), using=using)
    if not schedules.specs() and not stored_schedules.exists():
        return
    store = default_store()
    for row in sync_schedules(store, now=store.clock()):
        if row.result is not ScheduleSyncStatus.UNCHANGED:
            yield from _describe_schedule_change(row)


def _describe_schedule_change(row: ScheduleSyncResult) -> Iterator[str]:
    detail = f" ({row.detail})" if row.detail else ""
    yield f"Schedule {row.name}: {row.result}{detail}"
    is_changed = row.result in {ScheduleSyncStatus.UPDATED, ScheduleSyncStatus.RETIRED}
    if is_changed and (waiting := monitor.describe_waiting_runs(row.name)):
        yield f"  {waiting}"
