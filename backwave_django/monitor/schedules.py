"""The schedules with their rules in words, their next runs, and how their last runs ended.

Only a schedule from ``save_schedule`` has a ``shape``, which is the same for all schedules that
make the same kind of call. The ``cursor`` of a schedule is the time up to which its runs have been
dealt with.
"""

import json
from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from datetime import datetime, timedelta
from enum import StrEnum
from itertools import islice, takewhile
from typing import Any, Final, NamedTuple
from uuid import UUID

from django.db.models import Q, QuerySet
from django.utils.translation import gettext as _
from django.utils.translation import gettext_lazy, ngettext

from backwave_django.conf import get_config
from backwave_django.core.bounds import ALL_QUEUES
from backwave_django.core.errors import UsageError
from backwave_django.core.lifecycle.states import TERMINAL_JOB_STATES, JobState
from backwave_django.core.lifecycle.workflows import CELERY_BEAT_JOB_TYPE, FAILED_STATES
from backwave_django.core.schedules.rules import ScheduleRule, Timetable
from backwave_django.core.schedules.schedule import (
    MISSED_RUN_THRESHOLD,
    ScheduleRow,
    ScheduleSpec,
    describe_backward_clock_jump,
)
from backwave_django.core.schedules.transitions import find_changed_fields
from backwave_django.jobs.declare.registry import registry
from backwave_django.jobs.ids import derive_celery_task_id
from backwave_django.jobs.schedule_options import apply_current_job_type_options
from backwave_django.jobs.schedules import schedules
from backwave_django.models import Job, Queue, Schedule
from backwave_django.monitor.blockers import is_paused
from backwave_django.monitor.formats import format_number
from backwave_django.monitor.labels import state_label
from backwave_django.monitor.remedies import format_manage_command
from backwave_django.monitor.row_schedules import read_description, read_jobs_of_rows
from backwave_django.store import default_store
from backwave_django.store.opening import DjangoExecutor
from backwave_django.store.sql.statements import Statement
from backwave_django.store.sql.steps import SkipScan, select_for_each_item

#: The maximum number of runs that are shown of each schedule.
MAX_RUNS: Final = 30
#: A schedule is failing when this many runs in a row failed, or all its runs if it has fewer.
CONSECUTIVE_RUNS_THRESHOLD: Final = 3
IS_ACTIVE_SCHEDULE: Final = Q(enabled=True, retired_at=None)


class ScheduledRun(NamedTuple):
    """The job that a schedule enqueued for one scheduled time.

    A run that was started by hand has no such time, so its ``scheduled_for`` is when it was
    enqueued.
    """

    schedule: str
    id: UUID
    state: JobState
    scheduled_for: datetime
    terminal_at: datetime | None
    created_at: datetime

    @property
    def label(self) -> str:
        """The state of the job in words."""
        return state_label(self.state)


# The inner query finds the oldest run to show, the outer one reads from there on: both walk the
# index of scheduled times, however long the history is.
_SELECT_RECENT_RUNS: Final = Statement(
    f"""
SELECT j.schedule, j.id, j.state, j.scheduled_for, j.terminal_at, j.created_at
FROM {{texts:names}} JOIN {{job}} j ON j.schedule = s.value AND j.scheduled_for >=
  (SELECT min(scheduled_for) FROM
    (SELECT scheduled_for FROM {{job}} WHERE schedule = s.value AND scheduled_for IS NOT NULL
     ORDER BY scheduled_for DESC LIMIT {MAX_RUNS}) AS last)
ORDER BY j.scheduled_for DESC
""",  # noqa: S608 - constants
    ScheduledRun,
    stepwise=select_for_each_item(
        "names",
        "SELECT schedule, id, state, scheduled_for, terminal_at, created_at"  # noqa: S608 - a constant
        " FROM {job}{index:backwave_job_one_tick} WHERE schedule = %(value)s"
        f" AND scheduled_for IS NOT NULL ORDER BY scheduled_for DESC LIMIT {MAX_RUNS}",
        ScheduledRun,
    ),
)
# The index of scheduled times keeps these jobs together, so only they are read and sorted. An order
# by ID would tempt the planner to walk the primary key instead.
_SELECT_MANUAL_RUNS: Final = Statement(
    f"""
SELECT schedule, id, state, created_at AS scheduled_for, terminal_at, created_at
FROM {{job}}{{index:backwave_job_one_tick}} WHERE schedule = %(name)s AND scheduled_for IS NULL
ORDER BY created_at DESC, id DESC LIMIT {MAX_RUNS}
""",  # noqa: S608 - a constant
    ScheduledRun,
)
# The first condition on the state is that of the partial index.
_COUNT_WAITING_RUNS: Final = Statement(
    """
SELECT count(*) FROM {job}{index:backwave_job_schedule_live}
WHERE schedule = %(name)s AND state IN ('scheduled', 'awaiting', 'leased') AND state = 'scheduled'
"""
)


def describe_waiting_runs(name: str, *, at_least: int = 1) -> str:
    """Say how many jobs of a schedule are waiting, and how to cancel them.

    Returns ``""`` if they are fewer than ``at_least``.
    """
    ((count,),) = default_store().executor.fetch(_COUNT_WAITING_RUNS, {"name": name})
    if count < at_least:
        return ""
    text = ngettext(
        "%(count)s run of this schedule is waiting, and will still start. To cancel it, run: "
        "%(command)s",
        "%(count)s runs of this schedule are waiting, and will still start. To cancel them, run: "
        "%(command)s",
        count,
    )
    command = format_manage_command("backwave_cancel", "--schedule", name, "--state", "scheduled")
    return text % {"count": format_number(count), "command": command}


def read_recent_runs(schedules: Sequence[str]) -> Mapping[str, tuple[ScheduledRun, ...]]:
    """Return the last scheduled runs of each schedule, newest first, in one statement."""
    runs_by_schedule: defaultdict[str, list[ScheduledRun]] = defaultdict(list)
    runs = default_store().executor.fetch(_SELECT_RECENT_RUNS, {"names": list(schedules)})
    for run in sorted(runs, key=lambda run: run.scheduled_for, reverse=True):
        runs_by_schedule[run.schedule].append(run)
    return {name: tuple(runs) for name, runs in runs_by_schedule.items()}


def read_manual_runs(schedule: Schedule) -> Sequence[ScheduledRun]:
    """Return the last runs that were started by hand, newest first.

    They say nothing about whether the schedule works, so its status and alerts ignore them.
    """
    rows = default_store().executor.fetch(_SELECT_MANUAL_RUNS, {"name": schedule.name})
    runs = _select_own_runs(schedule, rows)
    if schedule.wire_name == CELERY_BEAT_JOB_TYPE:
        return _resolve_celery_task_runs({schedule.name: runs})[schedule.name]
    return runs


def _select_own_runs(schedule: Schedule, runs: Iterable[ScheduledRun]) -> tuple[ScheduledRun, ...]:
    """Leave out the runs of an earlier, deleted schedule with the same name.

    With ``no_overlap``, an unfinished one stays, because it keeps this schedule from running.
    """
    return tuple(
        run
        for run in runs
        if max(run.created_at, run.scheduled_for) >= schedule.created_at
        or (schedule.no_overlap and run.state not in TERMINAL_JOB_STATES)
    )


def _resolve_celery_task_runs(
    runs: Mapping[str, Sequence[ScheduledRun]],
) -> dict[str, tuple[ScheduledRun, ...]]:
    """Replace the job in each run of a ``beat_schedule`` entry with its Celery task.

    The job that such a schedule enqueues only publishes the task, which is another job. So the run
    gets the ID and the state of the task's job. A schedule's last job outlives the retention
    period, but its task does not. That run then keeps the state of the schedule's job.
    """
    task_ids = {
        run.id: derive_celery_task_id(run.id)
        for schedule_runs in runs.values()
        for run in schedule_runs
    }
    jobs = Job.objects.using(get_config().database).filter(about__in=task_ids.values())
    rows = jobs.values_list("about", "wire_name", "pk", "state", "terminal_at").order_by("pk")
    # A retry may be a new job, which replaces the earlier one here. Observers are not tasks.
    tasks: dict[str | None, dict[str, Any]] = {
        about: {"id": job_id, "state": JobState(state), "terminal_at": terminal_at}
        for about, wire_name, job_id, state, terminal_at in rows
        if wire_name.startswith("celery:")
    }
    return {
        name: tuple(run._replace(**tasks.get(task_ids[run.id], {})) for run in schedule_runs)
        for name, schedule_runs in runs.items()
    }


def have_recent_runs_all_failed(runs: Sequence[ScheduledRun]) -> bool:
    """Return whether the last ``CONSECUTIVE_RUNS_THRESHOLD`` runs that have ended all failed.

    If fewer runs have ended, all of them must have failed.
    """
    ended = [run for run in runs if run.state in TERMINAL_JOB_STATES][:CONSECUTIVE_RUNS_THRESHOLD]
    return bool(ended) and all(run.state in FAILED_STATES for run in ended)


#: The maximum number of schedules in a list.
MAX_SCHEDULES: Final = 500
#: How many of the further schedules a list shows for each reason, such as being due next.
MAX_EXTRA_SCHEDULES: Final = 50
#: The names are chosen first, because MariaDB would sort the table to return whole rows.
_SELECT_FIRST_SCHEDULES: Final = """
SELECT s.* FROM (SELECT name FROM backwave_schedule ORDER BY shape, name LIMIT %s) k
JOIN backwave_schedule s ON s.name = k.name
"""
NEXT_RUNS_SHOWN: Final = 10
#: A run this late means that no pump takes care of the schedule.
OVERDUE_AFTER: Final = timedelta(minutes=1)


class ScheduleStatus(StrEnum):
    """The status of a schedule."""

    ACTIVE = "active"
    PAUSED = "paused"
    RETIRED = "retired"
    #: No run is left before the schedule's end.
    ENDED = "ended"
    ERROR = "error"
    OVERDUE = "overdue"
    FAILING = "failing"


STATUS_LABELS: Final = {
    ScheduleStatus.ACTIVE: gettext_lazy("active"),
    ScheduleStatus.PAUSED: gettext_lazy("paused"),
    ScheduleStatus.RETIRED: gettext_lazy("retired"),
    ScheduleStatus.ENDED: gettext_lazy("ended"),
    ScheduleStatus.ERROR: gettext_lazy("error"),
    ScheduleStatus.OVERDUE: gettext_lazy("overdue"),
    ScheduleStatus.FAILING: gettext_lazy("failing"),
}


class ScheduleView(NamedTuple):
    """One schedule with its status. ``problem`` and ``drift`` are empty if nothing is wrong.

    ``rule`` says in words when it runs, and ``raw`` is its cron expression or interval. ``runs``
    are its last scheduled runs, newest first. ``drift`` names the options in which the stored
    schedule differs from the code of this process. A schedule is also paused, without being
    disabled itself, while ``backwave_pause --all`` lasts.

    With ``each``, ``follows`` describes the rows' rule, ``runs`` are their newest jobs, and
    ``walks`` are the schedule's own. ``is_walk_stuck`` means that no rows are being read.
    """

    schedule: Schedule
    rule: str
    raw: str
    status: ScheduleStatus
    problem: str
    runs: tuple[ScheduledRun, ...]
    drift: tuple[str, ...]
    follows: Mapping[str, str] = frozendict()
    walks: tuple[ScheduledRun, ...] = ()
    is_walk_stuck: bool = False

    @property
    def label(self) -> str:
        """The schedule's status as a label, such as "active" or "overdue"."""
        return str(STATUS_LABELS[self.status])

    @property
    def is_defined_in_code(self) -> bool:
        """Whether code declared or saved the schedule, and not a user of the admin."""
        return self.schedule.owner is not None

    @property
    def missed_at(self) -> datetime | None:
        """The time of a missed run, until a later run or an acknowledgement clears it."""
        return None if self.status is ScheduleStatus.RETIRED else self.schedule.missed_at

    @property
    def next_at(self) -> datetime | None:
        """The time of the next run, if there is one."""
        return self.schedule.next_at if self.status in _ENQUEUING_STATUSES else None


_STATUS_SORT_ORDER: Final = {
    ScheduleStatus.ERROR: -1,
    ScheduleStatus.OVERDUE: -1,
    ScheduleStatus.FAILING: -1,
    ScheduleStatus.ENDED: 1,
    ScheduleStatus.RETIRED: 2,
}
_ENQUEUING_STATUSES: Final = frozenset(
    {ScheduleStatus.ACTIVE, ScheduleStatus.OVERDUE, ScheduleStatus.FAILING}
)


def read_schedule_views(
    *, clock: datetime, begin: str = "", all_paused: bool | None = None
) -> Sequence[ScheduleView]:
    """Return schedules by name, in a bounded number of bounded statements.

    Schedules with a problem come first, and retired ones last. If there are too many, this returns
    the first by name, the next to be due, and some with each problem. With ``begin``, it returns
    the schedules from that name on instead. A caller that knows whether everything is paused can
    pass ``all_paused``, which saves a query.
    """
    if begin:
        page = _schedule_queryset().filter(name__gte=begin).order_by("name")[:MAX_EXTRA_SCHEDULES]
        return _build_schedule_views(page, clock=clock, all_paused=all_paused)
    first_rows = sorted(
        _schedule_queryset().raw(_SELECT_FIRST_SCHEDULES, [MAX_SCHEDULES]),
        key=lambda row: (row.shape, row.name),
    )
    # Saved schedules sort last, and only a few of them are listed.
    unsaved_count = sum(not row.shape for row in first_rows)
    rows = first_rows[: unsaved_count + MAX_EXTRA_SCHEDULES]
    # If any schedules were left out, add those that need attention or are due next.
    if len(rows) < len(first_rows) or len(first_rows) == MAX_SCHEDULES:
        active = _schedule_queryset().filter(IS_ACTIVE_SCHEDULE)
        # A schedule with an error has no next time, or one that is overdue, so the next two queries
        # find it. One that has simply reached its end has no next time either, and is left out.
        not_ended = active.exclude(end_at__isnull=False, problem="")
        rows += not_ended.filter(next_at=None)[:MAX_EXTRA_SCHEDULES]
        rows += active.filter(next_at__isnull=False).order_by("next_at")[:MAX_EXTRA_SCHEDULES]
        missed = _schedule_queryset().filter(missed_at__isnull=False, retired_at=None)
        rows += missed.order_by("-missed_at")[:MAX_EXTRA_SCHEDULES]
    views = _build_schedule_views(
        sorted(set(rows), key=lambda row: row.name), clock=clock, all_paused=all_paused
    )
    return sorted(views, key=_rank_in_list)


def _rank_in_list(view: ScheduleView) -> int:
    """Return -1 for a problem, 1 or 2 for an ended or retired schedule, and otherwise 0."""
    if view.status in _STATUS_SORT_ORDER:
        return _STATUS_SORT_ORDER[view.status]
    return -1 if view.missed_at else 0  # A missed run ranks with the other problems.


class ScheduleShape(NamedTuple):
    """A kind of call that schedules make, with the name and queue of the first such schedule."""

    shape: str
    name: str
    queue: str


_FIRST_SCHEDULE_OF_EACH_SHAPE: Final = SkipScan(
    "SELECT j.shape, j.name, j.queue FROM {schedule} j WHERE j.shape > ''",
    ScheduleShape,
    by=("shape",),
    then=("name",),
)


def list_schedule_shapes(*, using: str) -> list[ScheduleShape]:
    """Return each kind of call that ``save_schedule`` has stored, without reading all schedules."""
    return list(_FIRST_SCHEDULE_OF_EACH_SHAPE(DjangoExecutor(using), {}))


def iter_one_schedule_per_call_kind(*, using: str) -> Iterator[Schedule]:
    """Yield one ``save_schedule`` row for each distinct kind of call."""
    # Preflight may run before the migrations of further columns.
    rows = Schedule.objects.using(using).only("wire_name", "queue", "payload", "payload_version")
    for first in list_schedule_shapes(using=using):
        yield from rows.filter(name=first.name)


def read_schedule_view(name: str, *, clock: datetime) -> ScheduleView | None:
    """Return the schedule ``name`` with its status, or ``None`` if it does not exist."""
    views = _build_schedule_views(_schedule_queryset().filter(pk=name), clock=clock)
    return views[0] if views else None


def next_runs(
    view: ScheduleView,
    *,
    clock: datetime,
    count: int = NEXT_RUNS_SHOWN,
    until: datetime | None = None,
) -> Sequence[datetime]:
    """Return the times of the next runs; none for a schedule that is paused or retired."""
    if view.status not in _ENQUEUING_STATUSES:
        return ()
    row = view.schedule
    since = max(row.cursor or clock, clock)
    times = _iter_scheduled_times(get_schedule_rule(row).timetable(anchor=row.created_at), since)
    if until is not None:
        times = takewhile(lambda run_at: run_at <= until, times)
    return tuple(islice(times, count))


def get_schedule_rule(row: Schedule) -> ScheduleRule:
    """Return the rule of a stored schedule."""
    return ScheduleRule(
        cron=row.cron,
        every_seconds=row.every_seconds,
        timezone=row.timezone,
        start_at=row.start_at,
        end_at=row.end_at,
    )


def to_schedule_row(row: Schedule) -> ScheduleRow:
    """Convert a ``Schedule`` model to the core's ``ScheduleRow``."""
    columns = {*ScheduleSpec.__struct_fields__} - {"rule", "tags"}
    values = {name: getattr(row, name) for name in columns}
    spec = ScheduleSpec(rule=get_schedule_rule(row), tags=json.dumps(row.tags or {}), **values)
    return ScheduleRow(
        spec=spec,
        created_at=row.created_at,
        owner=row.owner,
        enabled=row.enabled,
        retired_at=row.retired_at,
        shape=row.shape,
    )


def _iter_scheduled_times(timetable: Timetable, since: datetime) -> Iterator[datetime]:
    run_at = timetable.next_after(since)
    while run_at is not None:
        yield run_at
        run_at = timetable.next_after(run_at)


def _schedule_queryset() -> QuerySet[Schedule]:
    return Schedule.objects.using(get_config().database)


def _build_schedule_views(
    rows: Iterable[Schedule], *, clock: datetime, all_paused: bool | None = None
) -> list[ScheduleView]:
    schedule_rows = list(rows)
    recent = read_recent_runs([row.pk for row in schedule_rows]) if schedule_rows else {}
    runs = {row.pk: _select_own_runs(row, recent.get(row.pk, ())) for row in schedule_rows}
    runs |= _resolve_celery_task_runs(
        {
            row.pk: runs.get(row.pk, ())
            for row in schedule_rows
            if row.wire_name == CELERY_BEAT_JOB_TYPE
        }
    )
    declared: dict[str, ScheduleSpec] = {}
    with suppress(UsageError):  # A system check reports it.
        declared = {spec.name: spec for spec in schedules.specs()}
    if all_paused is None:
        all_paused = bool(schedule_rows) and is_global_pause_active(clock)
    return [
        _build_schedule_view(
            row, runs=runs.get(row.pk, ()), declared=declared, all_paused=all_paused, clock=clock
        )
        for row in schedule_rows
    ]


def is_global_pause_active(clock: datetime) -> bool:
    """Return whether all queues and schedules are paused."""
    pause = Queue.objects.using(get_config().database).filter(pk=ALL_QUEUES).first()
    return pause is not None and is_paused(pause, now=clock)


def _build_schedule_view(
    row: Schedule,
    *,
    runs: tuple[ScheduledRun, ...],
    declared: Mapping[str, ScheduleSpec],
    all_paused: bool,
    clock: datetime,
) -> ScheduleView:
    rule, rule_error = _describe_rule(row)
    problem = rule_error or row.problem
    # Pumps read a saved schedule only when it is due, so its row may be out of date. Work out what
    # they would find, without storing it.
    is_saved = bool(row.shape)
    if is_saved and row.cursor is not None:
        problem = problem or describe_backward_clock_jump(row.cursor, now=clock)
        spec = apply_current_job_type_options(to_schedule_row(row)).spec
        row.queue = spec.queue
        row.priority = spec.priority
        row.limit_key = spec.limit_key
    status = _determine_status(row, problem=problem, clock=clock)
    if all_paused and status in _ENQUEUING_STATUSES:
        status = ScheduleStatus.PAUSED
    view = ScheduleView(
        schedule=row,
        rule=rule,
        raw=row.cron or _("every %(seconds)s s") % {"seconds": f"{row.every_seconds or 0:.15g}"},
        status=status,
        problem=problem,
        runs=runs,
        drift=_find_differences_from_code(row, declared),
    )
    if follows := read_description(row):
        view = _add_rows(view, follows, clock=clock)
    is_failing = view.is_walk_stuck or have_recent_runs_all_failed(view.runs)
    if status is ScheduleStatus.ACTIVE and is_failing:
        return view._replace(status=ScheduleStatus.FAILING)
    return view


def _add_rows(view: ScheduleView, follows: Mapping[str, str], *, clock: datetime) -> ScheduleView:
    """Return the view of a schedule with ``each``, given that of its walks."""
    jobs = read_jobs_of_rows(view.schedule.name, follows["job"])[:MAX_RUNS]
    runs = (ScheduledRun(*job) for job in jobs)
    last_end = next((walk.state for walk in view.runs if walk.state in TERMINAL_JOB_STATES), None)
    has_waited = any(
        walk.state is JobState.SCHEDULED and clock - walk.created_at > MISSED_RUN_THRESHOLD
        for walk in view.runs
    )
    looks = _("looks %(interval)s") % {"interval": view.raw}
    return view._replace(
        rule=_("%(rule)s, for each row") % follows,
        raw=follows.get("cron") or (looks if view.schedule.no_overlap else view.raw),
        follows=follows,
        runs=tuple(run._replace(state=JobState(run.state)) for run in runs),
        walks=view.runs,
        is_walk_stuck=has_waited or last_end in FAILED_STATES,
    )


def _describe_rule(row: Schedule) -> tuple[str, str]:
    """Return the description of a schedule's rule, and an error message.

    The description is empty if the rule is invalid, and the error message is empty otherwise.
    """
    try:
        return get_schedule_rule(row).timetable(anchor=row.created_at).describe(), ""
    except ValueError as error:
        return "", str(error)


def _determine_status(row: Schedule, *, problem: str, clock: datetime) -> ScheduleStatus:
    if row.retired_at is not None:
        return ScheduleStatus.RETIRED
    if not row.enabled:
        return ScheduleStatus.PAUSED
    if problem:
        return ScheduleStatus.ERROR
    if row.end_at is not None and row.next_at is None:
        return ScheduleStatus.ENDED
    overdue = row.next_at is not None and clock - row.next_at > OVERDUE_AFTER
    return ScheduleStatus.OVERDUE if overdue else ScheduleStatus.ACTIVE


def _find_differences_from_code(
    row: Schedule, declared: Mapping[str, ScheduleSpec]
) -> tuple[str, ...]:
    # Only the schedules that this project declares can be compared with its code.
    if row.owner != get_config().schedule_owner:
        return ()
    spec = declared.get(row.name)
    if spec is None:
        return () if row.retired_at is not None else ("no longer declared",)
    return tuple(find_changed_fields(to_schedule_row(row), spec))


def schedule_backlog_warnings(wire_name: str) -> Iterator[str]:
    """Yield a warning if a schedule would keep enqueueing jobs of a type during its pause.

    A schedule with ``no_overlap`` builds no backlog, because it skips its runs while one job waits.
    Saved schedules may be many, so only the shapes of this type are searched.
    """
    names = registry.get_name_and_aliases(wire_name)
    first_names = [first.name for first in list_schedule_shapes(using=get_config().database)]
    first_of_type = _schedule_queryset().filter(name__in=first_names, wire_name__in=names)
    shapes = first_of_type.values_list("shape", flat=True)
    # A schedule that is not saved has an empty shape.
    of_type = _schedule_queryset().filter(shape__in=["", *shapes], wire_name__in=names)
    enqueueing = of_type.filter(IS_ACTIVE_SCHEDULE, no_overlap=False)
    following = [
        name
        for name, each in schedules.following_rows().items()
        if each.job_type.wire_name in names and not each.no_overlap
    ]
    if following:
        enqueueing |= _schedule_queryset().filter(IS_ACTIVE_SCHEDULE, name__in=following)
    not_ended = enqueueing.exclude(end_at__isnull=False, next_at=None)
    name = not_ended.order_by("shape", "name").values_list("name", flat=True).first()
    if name is not None:
        text = _(
            "Schedules of this type, such as %(schedule)s, keep enqueueing jobs. All of them "
            "run when the pause ends, unless you pause those schedules too."
        )
        yield text % {"schedule": name}
