"""The schedules of django-celery-beat, read directly from its tables.

The package does not need to be installed.
"""

from datetime import UTC, datetime, timedelta
from typing import Any, Final

from django.conf import settings
from django.db import connections
from django.utils import timezone
from msgspec import Struct

from backwave_django.core.errors import InvalidOption
from backwave_django.core.schedules.schedule import ScheduleSpec
from backwave_django.jobs.declare.registry import registry
from backwave_django.jobs.enqueue.signatures import Signature
from backwave_django.jobs.payload.documents import read_json
from backwave_django.jobs.schedule_arguments import build_schedule_spec

PERIODIC_TASK_TABLE: Final = "django_celery_beat_periodictask"
#: Celery's own clean-up of results is left out: pumps purge old jobs without a schedule.
_SELECT_PERIODIC_TASKS: Final = """
    SELECT p.name, p.task, p.args, p.kwargs, p.queue, p.enabled, p.one_off,
           p.expires, p.expire_seconds, p.start_time, p.exchange, p.routing_key, p.priority,
           p.headers, i.every, i.period,
           c.minute, c.hour, c.day_of_month, c.month_of_year, c.day_of_week, c.timezone
    FROM django_celery_beat_periodictask p
    LEFT JOIN django_celery_beat_intervalschedule i ON i.id = p.interval_id
    LEFT JOIN django_celery_beat_crontabschedule c ON c.id = p.crontab_id
    WHERE p.task <> 'celery.backend_cleanup'
    ORDER BY p.name
"""
_UNSUPPORTED_COLUMNS: Final = ("expire_seconds", "exchange", "routing_key", "priority", "headers")


class BeatSchedule(Struct, frozen=True):
    """One periodic task from the tables of django-celery-beat.

    ``row`` maps column names to values.
    """

    row: dict[str, Any]

    @property
    def name(self) -> str:
        """The schedule's name."""
        return str(self.row["name"])

    @property
    def enabled(self) -> bool:
        """Whether the schedule is enabled in django-celery-beat."""
        return bool(self.row["enabled"])

    @property
    def ignored_columns(self) -> tuple[str, ...]:
        """The columns that are set, but that Backwave's schedules do not have."""
        return tuple(
            name for name in _UNSUPPORTED_COLUMNS if self.row[name] not in {None, "", "{}"}
        )

    def spec(self) -> ScheduleSpec:
        """Return the equivalent Backwave schedule. Raises ``UsageError`` if there is none."""
        if self.row["one_off"]:
            raise InvalidOption("schedule", "one-off", "enqueue the job with options(due_at=...)")
        job_type = registry.get(self.row["task"])
        args = read_json(self.row["args"] or "[]", option="args")
        kwargs = read_json(self.row["kwargs"] or "{}", option="kwargs")
        if not (isinstance(args, list) and isinstance(kwargs, dict)):
            raise InvalidOption("args, kwargs", (args, kwargs), "must be a list and an object")
        return build_schedule_spec(
            Signature(job_type.options(queue=self.row["queue"] or None), tuple(args), kwargs),
            name=self.name,
            start_at=_make_aware(self.row["start_time"]),
            end_at=_make_aware(self.row["expires"]),
            **self._build_cron_or_interval_kwargs(),
        )

    def _build_cron_or_interval_kwargs(self) -> dict[str, Any]:
        row = self.row
        if row["every"] is not None:
            return {"every": timedelta(**{row["period"]: row["every"]})}
        if row["minute"] is None:
            raise InvalidOption(
                "schedule", "solar or clocked", "only cron expressions and intervals are supported"
            )
        days = row["day_of_month"].strip(), row["day_of_week"].strip()
        if not any(day.startswith("*") for day in days):
            hint = "Celery runs it if both days match, cron if one does: check the day in the job"
            raise InvalidOption("day_of_month, day_of_week", days, hint)
        cron_fields = (row["minute"], row["hour"], days[0], row["month_of_year"], days[1])
        # Remove any spaces inside a field, because spaces separate the fields.
        cron = " ".join("".join(field.split()).upper() for field in cron_fields)
        return {"cron": cron, "timezone": row["timezone"]}


def _make_aware(value: datetime | None) -> datetime | None:
    """Make a naive datetime aware.

    Django stores it in UTC, or in local time if ``USE_TZ`` is off.
    """
    if value is None or timezone.is_aware(value):
        return value
    return timezone.make_aware(value, UTC if settings.USE_TZ else None)


def read_beat_schedules(*, using: str) -> list[BeatSchedule] | None:
    """Return django-celery-beat's schedules in name order, or ``None`` without its tables."""
    with connections[using].cursor() as cursor:
        if PERIODIC_TASK_TABLE not in connections[using].introspection.table_names(cursor):
            return None
        cursor.execute(_SELECT_PERIODIC_TASKS)
        column_names = [column[0] for column in cursor.description]
        return [
            BeatSchedule(dict(zip(column_names, row, strict=True))) for row in cursor.fetchall()
        ]
