"""The alerts about work that stands still although pumps run, and about processes that die."""

from collections import Counter, defaultdict
from collections.abc import Collection, Iterator, Mapping, Sequence
from datetime import datetime
from typing import Final
from uuid import UUID

from django.db.models import Subquery
from django.utils.translation import gettext as _
from django.utils.translation import ngettext

from backwave_django.conf import get_config
from backwave_django.core.bounds import MAX_UNROUTABLE_DELAY
from backwave_django.core.lifecycle.outcomes import OutcomeKind
from backwave_django.core.lifecycle.states import JobState
from backwave_django.core.schedules.schedule import SkipReason
from backwave_django.jobs.ports import Alert
from backwave_django.models import Job, Outcome
from backwave_django.monitor import remedies
from backwave_django.monitor.formats import format_duration, format_instant, format_number
from backwave_django.monitor.health.findings import new_alert
from backwave_django.monitor.health.standstill import (
    PATIENCE,
    Cause,
    Movement,
    Running,
    Standstill,
    by_type,
    max_wait_of,
)
from backwave_django.monitor.pumps import PumpView, dying_pumps
from backwave_django.monitor.schedules import IN_A_ROW, ScheduleStatus, ScheduleView, rule_of

#: The maximum number of job types that an alert names.
_MAX_NAMED: Final = 3
#: The number of recent outcomes that are searched for lost attempts.
_MAX_OUTCOMES: Final = 20_000
#: The maximum number of released jobs whose types are read.
_MAX_RELEASED: Final = 1_000


def stall_alerts(
    movement: Movement,
    schedules: Sequence[ScheduleView],
    pumps: Sequence[PumpView],
    clock: datetime,
) -> Iterator[Alert]:
    """Yield alerts for queues that stand still, schedules that keep skipping, and hung jobs."""
    groups = {view.pump.pk: view.pump.group for view in pumps}
    unnamed = set(movement.hung)
    for standstill in movement.standstills():
        if standstill.cause is Cause.HUNG:
            unnamed.difference_update(standstill.holders)
        yield _standstill_alert(standstill, clock)
    for view in schedules:
        if not _keeps_being_skipped(view):
            continue
        hung = [job for job in movement.hung if job.schedule == view.schedule.name]
        unnamed.difference_update(hung)
        if hung:
            text = f"{_skipped_text(view, clock)} {_hung_text(hung, clock)}"
            remedy = _hung_remedy(hung, groups[hung[0].pump_id])
            yield new_alert("skipped", text, remedy, ("schedule", view.schedule.name))
        else:
            yield from _skipped_alerts(view, pumps, clock)
    by_queue: defaultdict[str, list[Running]] = defaultdict(list)
    for job in sorted(unnamed, key=lambda job: job.queue):
        by_queue[job.queue].append(job)
    for queue, jobs in by_queue.items():
        remedy = _hung_remedy(jobs, groups[jobs[0].pump_id])
        yield new_alert("hung", _hung_text(jobs, clock), remedy, ("queue", queue), mild=True)


def unroutable_alerts(clock: datetime) -> Iterator[Alert]:
    """Yield an alert for each queue with jobs that pumps cannot run and keep releasing.

    Only jobs past their grace period count. No other alert finds them: they are seldom due, and are
    not quarantined while some pump knows their type.
    """
    config = get_config()
    released = Job.objects.using(config.database).filter(
        state=JobState.SCHEDULED,
        unroutable_since__isnull=False,
        unroutable_since__lt=clock - config.store_settings.unroutable_grace - MAX_UNROUTABLE_DELAY,
        due_at__gt=clock,
        due_at__lte=clock + 2 * MAX_UNROUTABLE_DELAY,
    )
    types: defaultdict[str, set[str]] = defaultdict(set)
    for queue, wire_name in released.order_by().values_list("queue", "wire_name")[:_MAX_RELEASED]:
        types[queue].add(wire_name)
    for queue, names in sorted(types.items()):
        text = _("Pumps keep releasing jobs in queue %(queue)s, because they cannot run %(types)s.")
        text %= {"queue": queue, "types": ", ".join(sorted(names)[:_MAX_NAMED])}
        remedy = _("Fix the cause that the pumps' log names, then restart them: %(command)s")
        remedy %= {"command": remedies.start_command(remedies.group_for(queue))}
        yield new_alert("unroutable", text, remedy, ("queue", queue))


def name_finishing(alert: Alert, movement: Movement, *, names_jobs: bool) -> Alert:
    """Return ``alert``, with a note if its queue's pumps are finishing their jobs to exit."""
    kind, queue = alert.about or ("", "")
    jobs = movement.finishing(queue) if kind == "queue" else []
    if not jobs:
        return alert
    text = _(
        "A pump has reached --max-jobs or --max-memory, or runs with --once. It takes no more "
        "jobs, and is waiting for %(types)s to end."
    )
    types = _named(by_type(jobs)) if names_jobs else _("the running ones")
    return alert._replace(text=f"{alert.text} {text % {'types': types}}")


def _standstill_alert(found: Standstill, clock: datetime) -> Alert:
    view, group = found.queue, found.queue.pumps[0].pump.group
    about, allowed = ("queue", view.name), max_wait_of(view.name)
    words = {
        "queue": view.name,
        "waited": format_duration(found.waited),
        "allowed": allowed and format_duration(allowed),
        "types": _named(by_type(found.holders)),
        "command": remedies.start_command(group),
        "alone": remedies.command("runpumps", "--group", group, "--queues", view.name),
    }
    wait = _("Jobs in queue %(queue)s have been due for %(waited)s.") % words
    held = [_("The slots are running %(types)s.") % words] if found.holders else []
    match found.cause:
        case Cause.HUNG:
            text = f"{wait} {_('Hung jobs block them.')} {_hung_text(found.holders, clock)}"
            return new_alert("hung", text, _hung_remedy(found.holders, group), about)
        case Cause.STARVED:
            text = " ".join([wait, _("Its pumps are busy with other queues."), *held])
            remedy = _("Give the QUEUES weights, or start a pump for this queue: %(alone)s")
            return new_alert("starved", text, remedy % words, about)
        case Cause.UNCLAIMED:
            text = f"{wait} {_('Its pumps take none of them.')}"
            remedy = _("End any transaction that locks the jobs, or restart the pumps: %(command)s")
            if all(each.is_finishing for each in view.pumps):
                remedy = _("Start a pump: %(command)s")
            return new_alert("unclaimed", text, remedy % words, about)
        case Cause.BACKLOG:
            limit = [_("MAX_WAIT allows %(allowed)s.") % words] if allowed else []
            remedy = _("Set MAX_WAIT to how long jobs may wait, or start another pump: %(command)s")
            text = " ".join([wait, *limit, *held])
            return new_alert("backlog", text, remedy % words, about, mild=not allowed)


def _named(wire_names: Sequence[str]) -> str:
    return ", ".join([*wire_names[:_MAX_NAMED], *["…"] * (len(wire_names) > _MAX_NAMED)])


def _hung_text(jobs: Collection[Running], clock: datetime) -> str:
    text = ngettext(
        "%(count)d job of %(types)s has shown no progress for %(silent)s.",
        "%(count)d jobs of %(types)s have shown no progress for %(silent)s.",
        len(jobs),
    )
    silent = format_duration(clock - max(job.silent_since for job in jobs))
    return text % {"count": len(jobs), "types": _named(by_type(jobs)), "silent": silent}


def _hung_remedy(jobs: Collection[Running], group: str) -> str:
    text = _(
        "If the jobs are only slow, let them finish, and call ctx.progress() in their code. "
        "Otherwise, give %(types)s a timeout and restart the pumps: %(command)s"
    )
    return text % {"types": _named(by_type(jobs)), "command": remedies.start_command(group)}


def _keeps_being_skipped(view: ScheduleView) -> bool:
    """Return whether a schedule has skipped several runs in a row, over an unusually long time."""
    row, last = view.schedule, view.schedule.last_skipped_at
    is_active = view.standing in {ScheduleStatus.ACTIVE, ScheduleStatus.FAILING}
    if not is_active or last is None or row.skipped < IN_A_ROW:
        return False
    at: datetime | None = _last_run_at(view)
    if last - _last_run_at(view) <= max(max_wait_of(row.queue) or PATIENCE, PATIENCE):
        return False
    timetable = rule_of(row).timetable(anchor=row.created_at)
    for _run in range(IN_A_ROW):
        at = at and timetable.next_after(at)
    return at is not None and at <= last


def _last_run_at(view: ScheduleView) -> datetime:
    return view.runs[0].scheduled_for if view.runs else view.schedule.created_at


def _skipped_text(view: ScheduleView, clock: datetime) -> str:
    text = _("Schedule %(schedule)s has skipped every run for %(span)s.")
    span = format_duration(clock - _last_run_at(view))
    return text % {"schedule": view.schedule.name, "span": span}


def _skipped_alerts(
    view: ScheduleView, pumps: Sequence[PumpView], clock: datetime
) -> Iterator[Alert]:
    """Yield an alert if a schedule skips runs because of an unfinished job or a missing pump."""
    row, about = view.schedule, ("schedule", view.schedule.name)
    text = _skipped_text(view, clock)
    if row.last_skip_reason == SkipReason.OVERLAP:
        for run in [run for run in view.runs if run.terminal_at is None][:1]:
            text += " " + _("An earlier job of %(type)s has not ended.") % {"type": row.wire_name}
            remedy = _("If that job should not go on, cancel it: %(command)s")
            remedy %= {"command": remedies.command("backwave_cancel", run.id)}
            yield new_alert("skipped", text, remedy, about, mild=True)
    elif not any(each.claims and each.knows(row.wire_name, row.payload_version) for each in pumps):
        text += " " + _("No pump was running at its times.")
        remedy = _('Pass catch_up="coalesce" to the schedule, or keep a pump running: %(command)s')
        remedy %= {"command": remedies.start_command(remedies.group_for(row.queue))}
        yield new_alert("skipped", text, remedy, about)


def dying_alerts(pumps: Sequence[PumpView], clock: datetime) -> Iterator[Alert]:
    """Yield an alert for each worker group whose pumps keep dying or halting."""
    dying = dying_pumps(pumps, clock=clock)
    lost = _lost_types({view.pump.pk: group for group, views in dying.items() for view in views})
    for group, views in dying.items():
        last = views[-1].pump
        words = {
            "group": group,
            "count": len(views),
            "seen": format_instant(last.stopped_at or last.seen_at, now=clock),
            "memory": format_number(max(view.pump.memory_bytes for view in views) // 2**20),
            "types": _named([name for name, _count in lost[group].most_common()]),
            "command": remedies.command("runpumps", "--group", group, "--max-memory", "SIZE"),
        }
        text = _(
            "Pumps of group %(group)s keep dying. %(count)d have died or halted within an hour, "
            "the last %(seen)s."
        )
        if words["memory"] != "0":
            text += " " + _("The largest process had %(memory)s MB.")
        if words["types"]:
            text += " " + _("They were running %(types)s.")
        remedy = _(
            "Read their log. Give job types that crash own_process=True. If processes run out of "
            "memory, replace them earlier: %(command)s"
        )
        yield new_alert("dying", text % words, remedy % words, ("pump", str(last.pk)))


def _lost_types(groups: Mapping[UUID, str]) -> Mapping[str, Counter[str]]:
    """Count the lost attempts by worker group and job type. ``groups`` maps pump IDs to groups."""
    outcomes = Outcome.objects.using(get_config().database)
    newest = Subquery(outcomes.order_by("-pk").values("pk")[:1])
    lost = outcomes.filter(
        pk__gt=newest - _MAX_OUTCOMES, kind=OutcomeKind.LAPSED.value, pump_id__in=list(groups)
    )
    found: defaultdict[str, Counter[str]] = defaultdict(Counter)
    for pump_id, wire_name in lost.values_list("pump_id", "job__wire_name"):
        assert pump_id is not None, "it is one of the given ones"
        found[groups[pump_id]][wire_name] += 1
    return found
