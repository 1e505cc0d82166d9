"""The schedules that code declares when Django starts, or saves at run time.

A *declared* schedule comes from ``@schedule`` or ``add_schedule``, and a *saved* one from
``save_schedule``. Declared schedules are collected in ``schedules``, and ``migrate`` stores them.

The *owner* of a stored schedule says who may change or retire it. The customer whose work the
schedule's jobs are is something else, and is called ``job_owner`` here.
"""

# Django's ``Task`` is generic only for type checkers.
from __future__ import annotations

import threading
from collections.abc import Callable, Sequence
from contextvars import copy_context
from datetime import tzinfo
from typing import Any, Final

from django.apps import apps
from django.conf import settings
from msgspec import Struct
from msgspec.structs import replace
lazy from django.db.models import F, QuerySet
lazy from django.tasks.base import Task

from backwave_django.core.actions import ActionResult, ScheduleActionResult
from backwave_django.core.bounds import MAX_SCHEDULE_CHARS
from backwave_django.core.durations import Duration
from backwave_django.core.errors import InvalidDeclaration, InvalidOption
from backwave_django.core.schedules.rules import ScheduleDate, ScheduleRule, add_dates
from backwave_django.core.schedules.schedule import NO_RUN_LEFT, CatchUp, CatchUpName, ScheduleSpec
from backwave_django.jobs.declare.job_type import JobType, is_redeclared_by_reload
from backwave_django.jobs.declare.registry import registry
from backwave_django.jobs.enqueue.signatures import Signature, is_called_during_import
from backwave_django.jobs.ports import get_ports
from backwave_django.jobs.runtime.carried import current_tenant_schema
from backwave_django.jobs.schedule_arguments import (
    VALIDATION_ANCHOR,
    parse_schedule_rule,
    validate_catch_up,
    validate_schedule_name,
)
from backwave_django.jobs.tags import causing_observers
from backwave_django.jobs.tasks.adapter import task_to_job_type
from backwave_django.jobs.validators import check_key, get_timezone_name
from backwave_django.logs import SafeLogger
lazy from backwave_django.jobs.each.declaration import RowSchedule
lazy from backwave_django.jobs.each.options import parse_row_options
lazy from backwave_django.jobs.each.walk_type import WalkType, build_walk_spec
lazy from backwave_django.jobs.schedule_options import mark_inherited_options

logger = SafeLogger("backwave")

#: The owner of saved schedules. No deploy has it, so ``migrate`` of any release leaves them alone.
_SAVED_SCHEDULE_OWNER: Final = "backwave.save_schedule"

#: The test harness adds a function here, which gets the stored name of each deleted schedule.
deletion_listeners: Final[list[Callable[[str], None]]] = []


class DeclaredSchedule(Struct, frozen=True, kw_only=True):
    """One declared schedule. Default names and the default time zone are added later."""

    name: str | None
    rule: ScheduleRule
    timezone: str | None
    start_at: ScheduleDate | None
    end_at: ScheduleDate | None
    catch_up: CatchUp
    no_overlap: bool
    call: Signature
    #: With ``each``: the rows that it follows, which have their own rule.
    rows: RowSchedule | None = None

    def spec(self, *, include_carried_values: bool = False) -> ScheduleSpec:
        """Return the schedule to store.

        Raises ``UsageError`` if the job type rejects the arguments, or a date is invalid.
        """
        if self.rows is not None:
            return build_walk_spec(self.rows)
        # ``self.timezone`` says whether the declaration names a zone. The rule has the normalized
        # name of that zone, or else "UTC", which must give way to the project's default.
        zone = self.rule.timezone if self.timezone else settings.TIME_ZONE
        rule = ScheduleRule(
            cron=self.rule.cron, every_seconds=self.rule.every_seconds, timezone=zone
        )
        rule.timetable(anchor=VALIDATION_ANCHOR)  # This raises if the rule is invalid.
        return self.call.schedule_spec(
            self.name,
            rule=add_dates(rule, start_at=self.start_at, end_at=self.end_at),
            catch_up=self.catch_up,
            no_overlap=self.no_overlap,
            include_carried_values=include_carried_values,
        )


class ScheduleRegistry:
    """All schedules that the code declares. Safe to use from any thread."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._declared: list[DeclaredSchedule] = []

    def add(self, declared: DeclaredSchedule) -> None:
        """Register a schedule.

        If a module is reloaded, its schedules replace the old ones.
        """
        with self._lock:
            self._declared = [
                other for other in self._declared if not _is_reloaded_schedule(declared, other)
            ]
            self._declared.append(declared)

    def has(self, name: str) -> bool:
        """Return whether the code declares a schedule of this name."""
        return any(
            (declared.name or declared.call.wire_name) == name for declared in self._declared
        )

    def following_rows(self) -> dict[str, RowSchedule]:
        """Return the schedules with ``each``, by name. Call this when Django is ready."""
        return {each.rows.name: each.rows for each in self._declared if each.rows is not None}

    def specs(self) -> tuple[ScheduleSpec, ...]:
        """Return the schedules to store, sorted by name. Call this when Django is ready.

        Raises ``InvalidDeclaration`` if two schedules have the same name, and the exceptions of
        ``DeclaredSchedule.spec``.
        """
        registry.load()
        with self._lock:
            declared = tuple(self._declared)
        specs: dict[str, ScheduleSpec] = {}
        for spec in (declaration.spec() for declaration in declared):
            if spec.name in specs:
                raise InvalidDeclaration(
                    f"two schedules are named {spec.name!r}; give one of them a different name: "
                    'name="..."'
                )
            specs[spec.name] = spec
        return tuple(specs[name] for name in sorted(specs))


schedules: Final = ScheduleRegistry()


def schedule[JobOrTask: JobType[..., Any] | Task[..., Any]](
    cron: str | None = None,
    *,
    every: Duration | None = None,
    timezone: str | tzinfo | F | None = None,
    start_at: ScheduleDate | None = None,
    end_at: ScheduleDate | None = None,
    name: str | None = None,
    catch_up: CatchUp | CatchUpName | None = None,
    no_overlap: bool = False,
    each: Callable[..., QuerySet[Any]] | None = None,
    at: str | None = None,
    before: Duration | None = None,
    after: Duration | None = None,
    within: Duration | None = None,
    spread: Duration | None = None,
    fields: Sequence[str] | None = None,
) -> Callable[[JobOrTask], JobOrTask]:
    """Run a job type periodically. Put this above ``@backwave.job`` or ``@task``.

    Pass a cron expression or ``every``. The job must not need arguments. To pass some, use
    ``add_schedule``. ``migrate`` puts schedules into effect.

    * ``cron`` has five fields, such as ``"0 2 * * *"``.
    * ``every`` is an interval of at least one second: a ``timedelta``, seconds or ``"5 min"``. It
      counts from ``start_at``, which is the first run, or else from when the schedule is stored.
    * ``timezone`` is the time zone of the cron expression and the dates, as a name or a
      ``ZoneInfo``. The default is ``TIME_ZONE``, or for an interval the ``ZoneInfo`` of its start.
    * ``start_at`` and ``end_at`` are the earliest and the latest due time of a run: a
      ``datetime``, a ``date`` or a string such as ``"2027-01-08 09:00"``. With a start, an interval
      of whole days keeps its local time when the clocks change.
    * ``name`` is the name of the schedule. The default is the name of the job type.
    * ``catch_up`` controls runs that were missed while no pump was running: ``"coalesce"``, the
      default, enqueues one job for all of them, and ``"skip"`` drops a run that is 5 minutes late.
    * ``no_overlap=True`` skips a run if an earlier job of the schedule is unfinished. If that job
      makes up for a missed run, the next run waits for it instead.

    With ``each``, a function that returns a queryset, each row gets a job, whose first argument is
    its primary key. The job is cancelled if the row has left the queryset before an attempt.

    * With a cron expression or ``every``, each row runs at each time. ``timezone`` may be an
      ``F()`` that names the row's zone, and ``each`` may take the run's time as its argument.
    * With ``at``, a datetime or date field, each row runs at that time, or ``before`` or ``after``
      it. It runs again if that field changes. ``every`` is how often to look, by default a minute.
    * ``within`` is how late a run may start. ``at`` needs it, unless there is ``before``: then it
      defaults to the row's own time.
    * ``spread`` delays each row's job by its own fixed part of this duration.
    * ``fields`` names further fields of the row, which the job gets as keyword arguments.

    A schedule that has ended continues if you give it a later end. If you declare a retired
    schedule again, it starts from that moment.

    A ``date`` as the start or end includes its whole day. With ``DEBUG`` on, a worker also updates
    and retires schedules when it starts. Otherwise it only creates missing ones.

    Raises ``InvalidOption``.

    >>> @backwave.schedule("0 2 * * *", timezone="Europe/Zurich")
    ... @backwave.job("reports.nightly")
    ... def nightly(): ...
    """
    # Wrong arguments raise here, before there is a job type.
    row_options = _select_row_options(
        timezone,
        each=each,
        at=at,
        before=before,
        after=after,
        within=within,
        spread=spread,
        fields=fields,
    )
    if not row_options:
        parse_schedule_rule(cron, every, timezone)
    validate_schedule_name(name)
    validate_catch_up(catch_up)
    options: dict[str, Any] = {"every": every, "timezone": timezone, "catch_up": catch_up}
    options |= {"start_at": start_at, "end_at": end_at, "no_overlap": no_overlap}

    def declare(scheduled: JobOrTask) -> JobOrTask:
        job_type = task_to_job_type(scheduled)
        if not isinstance(job_type, JobType):
            raise InvalidDeclaration(
                "@backwave.schedule goes above @backwave.job or @task: it schedules a job type"
            )
        _declare_schedule(name, cron, row_options, job=job_type, **options)
        return scheduled

    return declare


def add_schedule(
    name: str,
    /,
    cron: str | None = None,
    *,
    job: Signature | JobType[Any, Any] | Task[..., Any],
    every: Duration | None = None,
    timezone: str | tzinfo | F | None = None,
    start_at: ScheduleDate | None = None,
    end_at: ScheduleDate | None = None,
    catch_up: CatchUp | CatchUpName | None = None,
    no_overlap: bool = False,
    each: Callable[..., QuerySet[Any]] | None = None,
    at: str | None = None,
    before: Duration | None = None,
    after: Duration | None = None,
    within: Duration | None = None,
    spread: Duration | None = None,
    fields: Sequence[str] | None = None,
) -> None:
    """Run a job with arguments on a schedule. Call this at the top level of a ``jobs`` module.

    Of the options that the job was given, only ``queue``, ``priority``, ``tags``, ``about``,
    ``owner`` and ``even_if_closed`` apply. The other arguments are those of ``schedule``. Raises
    ``InvalidOption``. To create a schedule at runtime, use ``save_schedule``.

    >>> backwave.add_schedule("hourly sum", job=add.s(1, 2), every="1 hour")
    """
    row_options = _select_row_options(
        timezone,
        each=each,
        at=at,
        before=before,
        after=after,
        within=within,
        spread=spread,
        fields=fields,
    )
    options: dict[str, Any] = {"every": every, "timezone": timezone, "catch_up": catch_up}
    options |= {"start_at": start_at, "end_at": end_at, "no_overlap": no_overlap}
    _declare_schedule(name, cron, row_options, job=job, **options)


def _select_row_options(timezone: object, **options: object) -> dict[str, object]:
    """Return the given options of a schedule with ``each``. Raises if they lack ``each``."""
    given = {option: value for option, value in options.items() if value is not None}
    if isinstance(timezone, F):
        given["timezone"] = timezone
    if given and "each" not in given:
        option = next(iter(given))
        hint = "needs rows: pass each=, as in each=lambda: Shop.objects.all()"
        raise InvalidOption(option, given[option], hint)
    return given


def _declare_schedule(
    name: str | None, cron: str | None, row_options: dict[str, object], **options: Any
) -> None:
    if not row_options:
        _register_schedule(build_declared_schedule(name, cron, **options))
        return
    rows = parse_row_options(cron, **options | row_options)
    options |= {"every": rows.every, "timezone": None if rows.zone_field else options["timezone"]}
    declared = build_declared_schedule(name, cron, **options)
    schedule = RowSchedule(
        given_name=declared.name,
        call=declared.call,
        options=rows,
        rule=declared.rule,
        timezone=declared.timezone,
        start_at=declared.start_at,
        end_at=declared.end_at,
        catch_up=declared.catch_up,
        no_overlap=declared.no_overlap,
    )
    _register_schedule(replace(declared, rows=schedule))
    registry.add(WalkType(schedule))


def save_schedule(
    name: str,
    /,
    cron: str | None = None,
    *,
    job: Signature | JobType[Any, Any] | Task[..., Any],
    every: Duration | None = None,
    timezone: str | tzinfo | None = None,
    start_at: ScheduleDate | None = None,
    end_at: ScheduleDate | None = None,
    catch_up: CatchUp | CatchUpName = CatchUp.COALESCE,
    no_overlap: bool = False,
) -> None:
    """Create or change a schedule now, in the current transaction.

    The arguments are those of ``add_schedule``, without ``each`` and its options.

    The jobs carry the current values of ``CARRY``, and each tenant has its own names. Only a new
    rule, time zone, start or end moves the next run. A paused schedule stays paused. Later runs
    follow the job type's queue, priority, limits, share, ``owner`` and ``even_if_closed``, unless
    ``options`` states them.

    The schedule gets its owner as a job does. If it gets none, it keeps the one that it has. An
    inherited owner that differs from the stored one raises ``InvalidOption``.

    To apply new ``tags`` or a new ``about``, save the schedule again. Workers call your ``owner``,
    ``by`` and ``share`` functions for every run, so keep them fast. To run an interval right away,
    pass ``start_at=timezone.now()``.

    Raises the same errors as ``enqueue``, and ``InvalidOption`` if the rule is invalid or the name
    belongs to a schedule that was declared in code or created by an operator. In either case,
    nothing has been written.

    >>> backwave.save_schedule("sum:7", "0 8 * * *", timezone="Europe/Zurich", job=add.s(7, 1))
    """
    stored_name, owner = _get_stored_name_and_owner(name)
    if timezone == "":  # An empty field of a form must not silently stand for TIME_ZONE.
        raise InvalidOption("timezone", timezone, 'must be an IANA name like "Europe/Zurich"')
    if type(no_overlap) is not bool:
        raise InvalidOption("no_overlap", no_overlap, "must be True or False")
    declared = build_declared_schedule(
        stored_name,
        cron,
        job=job,
        every=every,
        timezone=timezone,
        start_at=start_at,
        end_at=end_at,
        catch_up=catch_up,
        no_overlap=no_overlap,
    )
    # A job that an observer enqueues is tagged as caused by that observer, which may then ignore
    # it. The jobs of a schedule that an observer saves must still be observed, so clear the cause.
    context = copy_context()
    context.run(causing_observers.set, "")
    spec = context.run(declared.spec, include_carried_values=True)
    spec = mark_inherited_options(spec, declared.call)
    store = get_ports().enqueue_store
    is_inherited = bool(spec.job_owner) and declared.call._inherits_owner()  # noqa: SLF001 - not for users
    saved = store.save_runtime_schedule(
        spec, owner=owner, is_job_owner_inherited=is_inherited, now=store.clock()
    )
    _raise_if_name_is_taken(name, saved)
    if saved.result is ActionResult.CONFLICT:
        hint = (
            f"is inherited, but is not the owner of the stored schedule {name!r}: state its job's "
            "owner, as in options(owner=backwave.current_owner) or options(owner=backwave.NOBODY)"
        )
        raise InvalidOption("owner", spec.job_owner, hint)
    if saved.detail == NO_RUN_LEFT:
        logger.warning("schedule %r was saved, but %s", name, NO_RUN_LEFT)


def delete_schedule(name: str, /) -> bool:
    """Delete a schedule created by ``save_schedule``, in the current transaction. Its jobs remain.

    Returns ``False`` if there is no such schedule. Raises ``InvalidOption`` for the name of a
    schedule that code declares or an operator has created.

    >>> backwave.delete_schedule("sum:8")
    False
    """
    stored_name, owner = _get_stored_name_and_owner(name)
    deletion = get_ports().enqueue_store.delete_runtime_schedule(stored_name, owner=owner)
    _raise_if_name_is_taken(name, deletion)
    if deletion.result is not ActionResult.DONE:
        return False
    for listener in deletion_listeners:
        listener(stored_name)
    return True


def _get_stored_name_and_owner(name: str) -> tuple[str, str]:
    """Return the name and the owner to store for a ``save_schedule`` call.

    Both depend on the current tenant.
    """
    schema = current_tenant_schema()
    prefix = "" if schema is None else f"{schema}/"
    stored_name = prefix + check_key("name", name, max_chars=MAX_SCHEDULE_CHARS - len(prefix))
    if schedules.has(stored_name):
        raise InvalidOption("name", name, "your code declares this schedule: use another name")
    return (
        stored_name,
        _SAVED_SCHEDULE_OWNER if schema is None else f"{_SAVED_SCHEDULE_OWNER} in {schema}",
    )


def _raise_if_name_is_taken(name: str, response: ScheduleActionResult) -> None:
    if response.result is ActionResult.REFUSED:
        hint = f"another schedule has this name, and {response.detail}: use another name"
        raise InvalidOption("name", name, hint)


def build_declared_schedule(
    name: str | None,
    cron: str | None,
    *,
    job: object,
    every: Duration | None,
    timezone: str | tzinfo | None,
    start_at: ScheduleDate | None = None,
    end_at: ScheduleDate | None = None,
    catch_up: CatchUp | str | None,
    no_overlap: bool = False,
) -> DeclaredSchedule:
    """Validate the arguments of ``add_schedule``, and return a declaration.

    Raises ``InvalidOption``.
    """
    call = job if isinstance(job, Signature) else _signature_without_arguments(job)
    call.check_schedulable()
    if timezone is None and cron is None:
        # An interval takes the time zone of its start, if that is a ``ZoneInfo``.
        timezone = getattr(getattr(start_at, "tzinfo", None), "key", None)
    return DeclaredSchedule(
        name=validate_schedule_name(name),
        rule=parse_schedule_rule(cron, every, timezone),
        timezone=get_timezone_name(timezone),
        start_at=start_at,
        end_at=end_at,
        catch_up=validate_catch_up(catch_up),
        no_overlap=no_overlap,
        call=call,
    )


def _register_schedule(declared: DeclaredSchedule) -> None:
    """Register a schedule that is declared in code.

    This raises inside a tenant, and warns if Django has already started.
    """
    name = declared.name or declared.call.caller.label
    schema = current_tenant_schema()
    # A declaration inside a tenant is refused, with one exception. Once Django has started, a
    # tenant's request may happen to be the first to import a module, whose schedules are not the
    # tenant's.
    if schema is not None and not (apps.ready and is_called_during_import()):
        raise InvalidDeclaration(
            f"schedule {name!r} is declared in the tenant {schema!r}, but would run in the public "
            "schema: use backwave.save_schedule for a tenant's schedule"
        )
    if apps.ready:
        logger.warning(
            "schedule %r was declared after Django started, so it has no effect unless this "
            "process runs migrate or starts a pump: declare it in an app's jobs module, or use "
            "backwave.save_schedule",
            name,
        )
    schedules.add(declared)


def _signature_without_arguments(job: object) -> Signature:
    job_type = task_to_job_type(job)
    if not callable(getattr(job_type, "options", None)):
        hint = "pass a job type, a task or one call, such as cleanup.s(30); a job can start a chain"
        raise InvalidOption("job", job, hint)
    return Signature(job_type.options(), (), {})


def _is_reloaded_schedule(new: DeclaredSchedule, old: DeclaredSchedule) -> bool:
    """Return whether ``new`` is ``old`` declared again by a reloaded module."""
    new_job_type = new.call.caller.job_type
    old_job_type = old.call.caller.job_type
    return (
        new.name == old.name
        and isinstance(new_job_type, JobType)
        and is_redeclared_by_reload(new_job_type, old_job_type)
    )
