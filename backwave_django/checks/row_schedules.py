"""Checks of the querysets of schedules with ``each``."""

# Django's ``Field`` is generic only for type checkers.
from __future__ import annotations

from collections.abc import Iterator

from django.core import checks
from django.db import models
from django.utils import timezone

from backwave_django.core.errors import InvalidOption
from backwave_django.jobs.each.declaration import RowSchedule
from backwave_django.jobs.each.querysets import Rows
from backwave_django.jobs.schedules import schedules


def check_row_schedules() -> Iterator[checks.CheckMessage]:
    """Report a queryset that its schedule cannot follow, and an ``at`` without an index."""
    for schedule in schedules.following_rows().values():
        yield from _check_queryset(schedule)


def _check_queryset(schedule: RowSchedule) -> Iterator[checks.CheckMessage]:
    try:
        queryset = schedule.call_each(timezone.now())
    except Exception:  # It may query tables that the first ``migrate`` is about to create.
        return
    try:
        field = Rows(queryset, schedule.options).at_field
    except InvalidOption as error:
        yield checks.Error(
            f"The schedule {schedule.name!r} cannot follow its rows: {error}.",
            id="backwave.E083",
        )
        return
    if field is not None and not _has_index(field):
        yield checks.Warning(
            f"The schedule {schedule.name!r} searches by {field}, which has no index, so each "
            "look reads the whole table.",
            hint="Give that field db_index=True.",
            id="backwave.W084",
        )


def _has_index(field: models.Field[object, object]) -> bool:
    meta = field.model._meta  # noqa: SLF001 - documented
    groups = [getattr(index, "fields", ()) for index in (*meta.indexes, *meta.constraints)]
    names = {name.lstrip("-") for group in (*groups, *meta.unique_together) for name in group}
    return bool(getattr(field, "db_index", False) or field.unique or field.name in names)
