"""Runs Celery's ``beat_schedule`` without ``celery beat``.

``declare_beat_schedules`` makes a Backwave schedule of each entry. At each scheduled time, that
enqueues a job for ``publish_beat_entry``, which sends the entry's task as beat would. The task then
runs as a second job.
"""

import copy
from collections.abc import Iterator
from typing import Any, Final

from celery import beat
from celery import schedules as rules
from celery.app import backends
from celery.backends.base import DisabledBackend

from backwave_django.celery_broker.apps import backwave_celery_apps, django_setting_name
from backwave_django.celery_broker.job_type import routed_queue
from backwave_django.celery_broker.task_attempts import task_ended_marker_key
from backwave_django.core.errors import InvalidOption, UsageError
from backwave_django.core.signals import GiveUp
from backwave_django.jobs import ports
from backwave_django.jobs.declare.job_type import JobType
from backwave_django.jobs.ids import derive_celery_task_id
from backwave_django.jobs.runtime.context import current
from backwave_django.jobs.schedules import build_declared_schedule, schedules
from backwave_django.store import celery_results as tables

_DEFAULT_SCHEDULER: Final = "celery.beat:PersistentScheduler"
#: The default scheduler under another name. A project can set it to keep running ``celery beat``,
#: because pumps run the entries only while ``beat_scheduler`` has its default value.
_NAMED_SCHEDULER: Final = "celery.beat.PersistentScheduler"
_DAYS_PER_WEEK: Final = 7
_BACKEND_CLEANUP_TASK: Final = "celery.backend_cleanup"


def has_own_scheduler(app: Any) -> bool:
    """Return whether the project has set ``beat_scheduler``."""
    return bool(app.conf.beat_scheduler != _DEFAULT_SCHEDULER)


def get_beat_entries(app: Any) -> dict[str, Any]:
    """Return the ``beat_schedule`` entries that pumps run.

    There are none if the project sets ``beat_scheduler``.
    """
    if has_own_scheduler(app):
        return {}
    entries = dict(app.conf.beat_schedule)
    # Beat adds this entry itself, to delete expired results. A project without entries had no need
    # to run beat, so its results were never deleted, and we don't start to delete them.
    if entries and app.conf.result_expires and _backend_needs_cleanup(app):
        entries.setdefault(
            _BACKEND_CLEANUP_TASK,
            {"task": _BACKEND_CLEANUP_TASK, "schedule": rules.crontab("0", "4")},
        )
    return entries


def _backend_needs_cleanup(app: Any) -> bool:
    # Look up only the backend's class, because the app would keep an instance that is made now.
    backend, _url = backends.by_url(app.backend_cls or app.conf.result_backend, app.loader)
    return backend is not DisabledBackend and not backend.supports_autoexpire


class _BeatEntryPublisher(beat.Scheduler):
    """Publishes an entry through ``apply_entry``, which monitoring libraries wrap."""

    _error: Exception | None = None

    def publish(self, entry: Any) -> None:
        """Publish the entry's task.

        Raises the error that ``apply_entry`` only logs.
        """
        self.apply_entry(entry)
        if self._error is not None:
            raise self._error

    def apply_async(self, *args: Any, **kwargs: Any) -> Any:
        try:
            return super().apply_async(*args, **kwargs)
        except Exception as error:
            self._error = error
            return None


def publish_beat_entry(name: str) -> None:
    """Publish the task of an entry in Celery's beat_schedule."""
    ctx = current()
    assert ctx is not None, "a job function has a context"
    app = next(
        (candidate for candidate in backwave_celery_apps() if name in get_beat_entries(candidate)),
        None,
    )
    if app is None:
        raise GiveUp(f"beat_schedule has no entry {name!r}: run migrate to remove its schedule")
    fields = get_beat_entries(app)[name]
    # The options are copied, because beat adds a header to them.
    options = {
        key: copy.copy(candidate) for key, candidate in (fields.get("options") or {}).items()
    }
    # By this ID, the Schedules page finds the task's job.
    options.setdefault("task_id", derive_celery_task_id(ctx.job_id))
    # This job may have waited for a free slot, whereas beat sends on time. So shorten the relative
    # times by that wait.
    waited = max((ports.get_ports().now() - ctx.leased.created_at).total_seconds(), 0)
    expires = options.get("expires", getattr(app.tasks.get(fields["task"]), "expires", None))
    for key, seconds in (("expires", expires), ("countdown", options.get("countdown"))):
        if seconds and isinstance(seconds, int | float):
            options[key] = seconds - waited
    entry = beat.ScheduleEntry(**{**fields, "name": name, "options": options, "app": app})
    # Celery runs an entry if both the day of the month and the weekday match, but cron if either
    # does. So a schedule with a day of the month leaves out the weekday, which is checked here.
    zone = app.timezone
    weekday = (ctx.scheduled_for or ctx.due_at).astimezone(zone).isoweekday() % _DAYS_PER_WEEK
    is_manual_run = ctx.scheduled_for is None
    if is_manual_run or weekday in getattr(entry.schedule, "day_of_week", [weekday]):
        with tables.transaction():
            # Only one attempt of this job can insert this marker row, so the task is sent once.
            if tables.try_create_marker(task_ended_marker_key(ctx.job_id)):
                _BeatEntryPublisher(app, lazy=True).publish(entry)


def declare_beat_schedules(app: Any, publisher: JobType[..., Any]) -> Iterator[tuple[str, str]]:
    """Declare a schedule for each beat entry.

    Yields the name and the problem of each entry that cannot be declared.
    """
    has_zone = app.conf.timezone or app.conf.enable_utc
    for name, entry in get_beat_entries(app).items():
        try:
            queue = routed_queue(app, entry["task"], dict(entry.get("options") or {}))
            rule = rules.maybe_schedule(entry["schedule"], entry.get("relative", False), app=app)
            cron = _format_cron_expression(rule) if type(rule) is rules.crontab else None
            if cron is None and (type(rule) is not rules.schedule or rule.relative):
                raise InvalidOption("schedule", rule, "must be a crontab or a plain interval")
            declared = build_declared_schedule(
                name,
                cron,
                job=publisher.options(queue=queue).s(name),
                every=None if cron else rule.run_every,
                timezone=str(app.timezone) if has_zone or rule.nowfun else None,
                catch_up="coalesce",
            )
            schedules.add(declared)
        except KeyError as error:
            yield name, f"it has no {error}"
        except UsageError as error:
            yield name, str(error)


def _format_cron_expression(rule: Any) -> str:
    days = _format_cron_field(rule.day_of_month, range(1, 32))
    return " ".join(
        (
            _format_cron_field(rule.minute, range(60)),
            _format_cron_field(rule.hour, range(24)),
            days,
            _format_cron_field(rule.month_of_year, range(1, 13)),
            _format_cron_field(rule.day_of_week, range(_DAYS_PER_WEEK)) if days == "*" else "*",
        )
    )


def _format_cron_field(values: set[int], all_values: range) -> str:
    """Return the cron field that selects ``values``: ``*``, a step such as ``*/5``, or a list."""
    for step in range(1, len(all_values) // 2 + 1):
        if values == set(all_values[::step]):
            return "*" if step == 1 else f"*/{step}"
    return ",".join(map(str, sorted(values)))


def exit_if_pumps_run_beat(sender: Any, **_: object) -> None:
    """Raise ``SystemExit`` in a starting ``celery beat`` if pumps already run its entries."""
    if sender.app in backwave_celery_apps() and get_beat_entries(sender.app):
        raise SystemExit(
            "Pumps run beat_schedule. Stop celery beat, or set "
            f"{django_setting_name(sender.app, 'beat_scheduler')}, "
            f'for example to "{_NAMED_SCHEDULER}".'
        )
