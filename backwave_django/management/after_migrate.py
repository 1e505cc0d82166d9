"""Stores what the code declares, at the end of ``migrate``: retention periods and schedules.

Each test run migrates, so a project that has neither is spared the import of the store.
"""

from collections.abc import Iterator
from typing import Any

from django.apps import AppConfig
from django.db.models import Model, QuerySet

from backwave_django import monitor
from backwave_django.core.schedules.schedule import ScheduleSyncResult, ScheduleSyncStatus
from backwave_django.jobs.declare.retained_types import has_types_with_retention
from backwave_django.jobs.schedules import schedules
from backwave_django.store import default_store
lazy from backwave_django.store.declared_retention import describe_rule_change, sync_retention
lazy from backwave_django.store.declared_schedules import sync_schedules


def store_declarations(app_config: AppConfig, using: str) -> Iterator[str]:
    """Store the declarations, and yield the lines that tell what has changed."""
    yield from _sync_retention(app_config, using)
    yield from _sync_schedules(app_config, using)


def _sync_retention(app_config: AppConfig, using: str) -> Iterator[str]:
    rules: QuerySet[Any] = QuerySet(app_config.get_model("RetentionRule"), using=using)
    stored_names = set(rules.values_list("wire_name", flat=True))
    if not stored_names and not has_types_with_retention():
        return
    store = default_store()
    changes = sync_retention(store, stored_names=stored_names, now=store.clock())
    yield from map(describe_rule_change, changes)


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
