"""Alerts about jobs that stall although pumps are running, and about processes that die.

``stall_detector`` decides which queues are stalled, and ``running_jobs`` which jobs are hung.
"""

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
from backwave_django.core.celery_names import readable_job_name
from backwave_django.core.lifecycle.outcomes import OutcomeKind
from backwave_django.core.lifecycle.states import JobState
from backwave_django.core.schedules.schedule import SkipReason
from backwave_django.jobs.records import Alert
from backwave_django.models import Job, Outcome
from backwave_django.monitor import remedies
from backwave_django.monitor.formats import format_duration, format_instant, format_number
from backwave_django.monitor.health.alert_rules import new_alert
from backwave_django.monitor.health.running_jobs import RunningJob, job_names_by_frequency
from backwave_django.monitor.health.stall_detector import QueueStall, StallCause, StallDetector
from backwave_django.monitor.health.stall_thresholds import (
    DEFAULT_STALL_THRESHOLD,
    get_queue_max_wait,
)
from backwave_django.monitor.pumps import PumpView, find_crash_looping_pumps
from backwave_django.monitor.schedules import (
    CONSECUTIVE_RUNS_THRESHOLD,
    ScheduleStatus,
    ScheduleView,
    get_schedule_rule,
)

#: The maximum number of job types that an alert names.
_MAX_TYPES_IN_ALERT: Final = 3
#: The number of recent outcomes that are searched for lost attempts.
_MAX_OUTCOMES_SEARCHED: Final = 20_000
#: The maximum number of released jobs whose types are read.
_MAX_RELEASED_JOBS_READ: Final = 1_000


def stall_alerts(
    detector: StallDetector,
    schedules: Sequence[ScheduleView],
    pumps: Sequence[PumpView],
    clock: datetime,
) -> Iterator[Alert]:
    """Yield alerts for stalled queues, hung jobs and schedules that keep skipping runs."""
    group_by_pump = {view.pump.pk: view.pump.group for view in pumps}
    unreported_hung_jobs = set(detector.hung_jobs)
    for stall in detector.find_stalled_queues():
        if stall.cause is StallCause.HUNG:
            unreported_hung_jobs.difference_update(stall.occupants)
        yield _stalled_queue_alert(stall, clock)
    for view in schedules:
        if not _is_repeatedly_skipped(view):
            continue
        hung = [job for job in detector.hung_jobs if job.schedule == view.schedule.name]
        unreported_hung_jobs.difference_update(hung)
        if hung:
            text = f"{_describe_skipped_runs(view, clock)} {_describe_hung_jobs(hung, clock)}"
            remedy = _advice_for_hung_jobs(hung, group_by_pump[hung[0].pump_id])
            yield new_alert("skipped", text, remedy, ("schedule", view.schedule.name))
        else:
            yield from _skipped_schedule_alerts(view, pumps, clock)
    by_queue: defaultdict[str, list[RunningJob]] = defaultdict(list)
    for job in sorted(unreported_hung_jobs, key=lambda job: job.queue):
        by_queue[job.queue].append(job)
    for queue, jobs in by_queue.items():
        remedy = _advice_for_hung_jobs(jobs, group_by_pump[jobs[0].pump_id])
        yield new_alert(
            "hung", _describe_hung_jobs(jobs, clock), remedy, ("queue", queue), mild=True
        )


def find_unroutable_types(clock: datetime) -> Mapping[str, Collection[str]]:
    """Return, by queue, the types of the jobs that pumps cannot run and keep releasing.

    Only jobs past their grace period count. No other alert finds them: they are seldom due, and are
    not quarantined while some pump knows their type.
    """
    config = get_config()
    # A pump postpones such a job only briefly whenever it releases it, so the job is due soon.
    released = Job.objects.using(config.database).filter(
        state=JobState.SCHEDULED,
        unroutable_since__isnull=False,
        unroutable_since__lt=clock - config.store_settings.unroutable_grace - MAX_UNROUTABLE_DELAY,
        due_at__gt=clock,
        due_at__lte=clock + 2 * MAX_UNROUTABLE_DELAY,
    )
    types: defaultdict[str, set[str]] = defaultdict(set)
    rows = released.order_by().values_list("queue", "wire_name")
    for queue, wire_name in rows[:_MAX_RELEASED_JOBS_READ]:
        types[queue].add(wire_name)
    return types


def unroutable_job_alerts(clock: datetime) -> Iterator[Alert]:
    """Yield an alert for each queue with jobs that pumps cannot run and keep releasing."""
    for queue, names in sorted(find_unroutable_types(clock).items()):
        text = _("Pumps keep releasing jobs in queue %(queue)s, because they cannot run %(types)s.")
        text %= {"queue": queue, "types": ", ".join(sorted(names)[:_MAX_TYPES_IN_ALERT])}
        remedy = _("Fix the cause shown in the pumps' log, then restart them: %(command)s")
        remedy %= {"command": remedies.start_pumps_command(remedies.find_group_for_queue(queue))}
        yield new_alert("unroutable", text, remedy, ("queue", queue))


def append_exiting_pump_note(
    alert: Alert, detector: StallDetector, *, show_job_types: bool
) -> Alert:
    """Return ``alert``, with a note if its queue's pumps are finishing their jobs to exit."""
    kind, queue = alert.about or ("", "")
    jobs = detector.find_jobs_on_exiting_pumps(queue) if kind == "queue" else []
    if not jobs:
        return alert
    text = _(
        "A pump has reached --max-jobs or --max-memory, or runs with --once. It claims no more "
        "jobs, and is waiting for %(types)s to finish."
    )
    types = (
        _format_job_names(job_names_by_frequency(jobs)) if show_job_types else _("the running ones")
    )
    return alert._replace(text=f"{alert.text} {text % {'types': types}}")


def _stalled_queue_alert(stall: QueueStall, clock: datetime) -> Alert:
    view = stall.queue
    group = stall.queue.pumps[0].pump.group
    about = ("queue", view.name)
    max_wait = get_queue_max_wait(view.name)
    params = {
        "queue": view.name,
        "waited": format_duration(stall.waited),
        "allowed": max_wait and format_duration(max_wait),
        "types": _format_job_names(job_names_by_frequency(stall.occupants)),
        "command": remedies.start_pumps_command(group),
        "alone": remedies.format_manage_command(
            "runpumps", "--group", group, "--queues", view.name
        ),
    }
    wait_sentence = _("Jobs in queue %(queue)s have been due for %(waited)s.") % params
    slot_sentences = [_("The slots are occupied by %(types)s.") % params] if stall.occupants else []
    match stall.cause:
        case StallCause.HUNG:
            hung_jobs = _describe_hung_jobs(stall.occupants, clock)
            text = " ".join([wait_sentence, _("Hung jobs block them."), hung_jobs])
            return new_alert("hung", text, _advice_for_hung_jobs(stall.occupants, group), about)
        case StallCause.STUCK:
            text = _(
                "The jobs that keep the slots of limit key %(key)s are not finishing. They hang, "
                "wait for each other, or have waited for an event for days."
            )
            remedy = _(
                "The Limits page shows what each of them waits for. End that wait, cancel one of "
                "the jobs, or raise the limit: %(command)s"
            )
            command = remedies.format_manage_command("backwave_limit", "--key", stall.key, "NUMBER")
            text = f"{wait_sentence} {text % {'key': stall.key}}"
            return new_alert("stuck", text, remedy % {"command": command}, about)
        case StallCause.STARVED:
            text = " ".join(
                [wait_sentence, _("Its pumps are busy with other queues."), *slot_sentences]
            )
            remedy = _("Give the QUEUES weights, or start a pump for this queue: %(alone)s")
            return new_alert("starved", text, remedy % params, about)
        case StallCause.UNCLAIMED:
            text = wait_sentence + " " + _("Its pumps are not claiming them.")
            remedy = _("End any transaction that locks the jobs, or restart the pumps: %(command)s")
            if all(pump.exits_after_running_jobs for pump in view.pumps):
                remedy = _("Start a pump: %(command)s")
            return new_alert("unclaimed", text, remedy % params, about)
        case StallCause.BACKLOG:
            max_wait_sentences = [_("MAX_WAIT allows %(allowed)s.") % params] if max_wait else []
            remedy = _("Set MAX_WAIT to how long jobs may wait, or start another pump: %(command)s")
            text = " ".join([wait_sentence, *max_wait_sentences, *slot_sentences])
            return new_alert("backlog", text, remedy % params, about, mild=not max_wait)


def _format_job_names(wire_names: Sequence[str]) -> str:
    ellipsis = ["…"] if len(wire_names) > _MAX_TYPES_IN_ALERT else []
    return ", ".join([*wire_names[:_MAX_TYPES_IN_ALERT], *ellipsis])


def _describe_hung_jobs(jobs: Collection[RunningJob], clock: datetime) -> str:
    text = ngettext(
        "%(count)d job of %(types)s has shown no progress for %(silent)s.",
        "%(count)d jobs of %(types)s have shown no progress for %(silent)s.",
        len(jobs),
    )
    silent = format_duration(clock - max(job.last_progress_at for job in jobs))
    return text % {
        "count": len(jobs),
        "types": _format_job_names(job_names_by_frequency(jobs)),
        "silent": silent,
    }


def _advice_for_hung_jobs(jobs: Collection[RunningJob], group: str) -> str:
    text = _(
        "If the jobs are only slow, let them finish, and call ctx.progress() in their code. "
        "Otherwise, give %(types)s a timeout and restart the pumps: %(command)s"
    )
    return text % {
        "types": _format_job_names(job_names_by_frequency(jobs)),
        "command": remedies.start_pumps_command(group),
    }


def _is_repeatedly_skipped(view: ScheduleView) -> bool:
    """Return whether a schedule keeps skipping its runs.

    It must have skipped several runs in a row, over an unusually long time.
    """
    row = view.schedule
    last_skipped_at = view.schedule.last_skipped_at
    is_active = view.status in {ScheduleStatus.ACTIVE, ScheduleStatus.FAILING}
    if not is_active or last_skipped_at is None or row.skipped < CONSECUTIVE_RUNS_THRESHOLD:
        return False
    run_at = _last_run_at(view)
    max_wait = get_queue_max_wait(row.queue) or DEFAULT_STALL_THRESHOLD
    if last_skipped_at - run_at <= max(max_wait, DEFAULT_STALL_THRESHOLD):
        return False
    # Check that enough scheduled times lie between the last run and the last skipped one.
    timetable = get_schedule_rule(row).timetable(anchor=row.created_at)
    for _run in range(CONSECUTIVE_RUNS_THRESHOLD):
        next_run_at = timetable.next_after(run_at)
        if next_run_at is None:
            return False
        run_at = next_run_at
    return run_at <= last_skipped_at


def _last_run_at(view: ScheduleView) -> datetime:
    return view.runs[0].scheduled_for if view.runs else view.schedule.created_at


def _describe_skipped_runs(view: ScheduleView, clock: datetime) -> str:
    text = _("Schedule %(schedule)s has skipped every scheduled run for %(span)s.")
    span = format_duration(clock - _last_run_at(view))
    return text % {"schedule": view.schedule.name, "span": span}


def _skipped_schedule_alerts(
    view: ScheduleView, pumps: Sequence[PumpView], clock: datetime
) -> Iterator[Alert]:
    """Yield an alert for a schedule that keeps skipping runs, if the cause is known.

    The cause is either an unfinished job or a missing pump.
    """
    row = view.schedule
    about = ("schedule", view.schedule.name)
    text = _describe_skipped_runs(view, clock)
    if row.last_skip_reason == SkipReason.OVERLAP:
        unfinished = [run for run in view.runs if run.terminal_at is None]
        if not unfinished:
            return
        newest = unfinished[0]
        text += " " + _("An earlier job of %(type)s has not finished.") % {
            "type": readable_job_name(row.wire_name)
        }
        remedy = _("If that job should not continue, cancel it: %(command)s")
        remedy %= {"command": remedies.format_manage_command("backwave_cancel", newest.id)}
        yield new_alert("skipped", text, remedy, about, mild=True)
    elif not any(
        pump.is_claiming and pump.can_run_job_type(row.wire_name, row.payload_version)
        for pump in pumps
    ):
        text += " " + _("No pump was running at the scheduled times.")
        remedy = _('Pass catch_up="coalesce" to the schedule, or keep a pump running: %(command)s')
        remedy %= {
            "command": remedies.start_pumps_command(remedies.find_group_for_queue(row.queue))
        }
        yield new_alert("skipped", text, remedy, about)


def crash_loop_alerts(pumps: Sequence[PumpView], clock: datetime) -> Iterator[Alert]:
    """Yield an alert for each worker group whose pumps keep dying or halting."""
    dying = find_crash_looping_pumps(pumps, clock=clock)
    lost = _count_lost_attempts_by_type(
        {view.pump.pk: group for group, views in dying.items() for view in views}
    )
    for group, views in dying.items():
        last_pump = views[-1].pump
        params = {
            "group": group,
            "count": len(views),
            "seen": format_instant(last_pump.stopped_at or last_pump.seen_at, now=clock),
            "memory": format_number(max(view.pump.memory_bytes for view in views) // 2**20),
            "types": _format_job_names([name for name, _count in lost[group].most_common()]),
            "command": remedies.format_manage_command(
                "runpumps", "--group", group, "--max-memory", "SIZE"
            ),
        }
        text = _(
            "Pumps of group %(group)s keep dying. %(count)d have died or halted within an hour, "
            "the last %(seen)s."
        )
        if params["memory"] != "0":
            text += " " + _("The largest process used %(memory)s MB.")
        if params["types"]:
            text += " " + _("They were running %(types)s.")
        remedy = _(
            "Check their logs. Set own_process=True on job types that crash. If processes run out "
            "of memory, replace them earlier: %(command)s"
        )
        yield new_alert("dying", text % params, remedy % params, ("pump", str(last_pump.pk)))


def _count_lost_attempts_by_type(group_by_pump: Mapping[UUID, str]) -> Mapping[str, Counter[str]]:
    """Count the lost attempts by worker group and job type.

    ``group_by_pump`` maps the IDs of the pumps to their groups.
    """
    outcomes = Outcome.objects.using(get_config().database)
    newest = Subquery(outcomes.order_by("-pk").values("pk")[:1])
    lost = outcomes.filter(
        pk__gt=newest - _MAX_OUTCOMES_SEARCHED,
        kind=OutcomeKind.LAPSED.value,
        pump_id__in=list(group_by_pump),
    )
    counts_by_group: defaultdict[str, Counter[str]] = defaultdict(Counter)
    for pump_id, wire_name in lost.values_list("pump_id", "job__wire_name"):
        assert pump_id is not None, "it is one of the given ones"
        counts_by_group[group_by_pump[pump_id]][wire_name] += 1
    return counts_by_group
