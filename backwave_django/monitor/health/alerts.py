"""Problems that need an operator, each with what to do about it.

A *view*, such as a ``QueueView``, is a row with the facts that are derived from it.

Start with ``compute_alerts``. It calls the ``..._alerts`` generators, each of which checks one
subject. ``new_alert`` takes a code from ``ALERT_RULES``, the text, the remedy, and what the alert
is ``about``, as a kind and a key such as ``("queue", "mail")``.
"""

from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping, Sequence
from datetime import datetime, timedelta
from typing import NamedTuple
from urllib.parse import parse_qsl

from django.db.models import Value
from django.utils.http import urlencode
from django.utils.translation import gettext as _
from django.utils.translation import ngettext

from backwave_django.conf import get_alert_recipient, get_config
from backwave_django.core.celery_names import readable_job_name
from backwave_django.core.groups import GroupSettings
from backwave_django.core.incidents import DELIVERY_TIMEOUT
from backwave_django.core.lifecycle.leases import MAINTENANCE_FAILURE_PREFIX
from backwave_django.core.schedules.schedule import UNKNOWN_JOB_TYPE_PROBLEM
from backwave_django.core.strings import quote_for_shell
from backwave_django.jobs.declare.registry import registry
from backwave_django.jobs.records import Alert
from backwave_django.models import Lease
from backwave_django.models.queue import JobTypePause
from backwave_django.monitor import remedies
from backwave_django.monitor.blockers import describe_pause
from backwave_django.monitor.failures import FailureGroupSummary, read_failure_groups
from backwave_django.monitor.formats import (
    format_approximate_duration,
    format_duration,
    format_instant,
)
from backwave_django.monitor.health.alert_rules import ALERT_RULES, alert_sort_key, new_alert
from backwave_django.monitor.health.early_purges import early_purge_alerts
from backwave_django.monitor.health.environment import environment_mismatch_alerts
from backwave_django.monitor.health.erasures import erasure_alerts
from backwave_django.monitor.health.expired_lines import count_expired_in_line
from backwave_django.monitor.health.failure_streaks import (
    FailureStreak,
    no_success_alerts,
    read_failure_streaks,
)
from backwave_django.monitor.health.holds import hold_alerts, select_recent_holds
from backwave_django.monitor.health.lost_dependents import (
    lost_dependent_alerts,
    select_recent_notices,
)
from backwave_django.monitor.health.stall_detector import StallDetector
from backwave_django.monitor.health.stalls import (
    append_exiting_pump_note,
    crash_loop_alerts,
    stall_alerts,
    unroutable_job_alerts,
)
from backwave_django.monitor.health.workers import get_allowed_wait_for_worker, may_group_be_absent
from backwave_django.monitor.jobs.explain import describe_jobs_held_by_type_pause
from backwave_django.monitor.limits import find_invalid_rates_and_windows
from backwave_django.monitor.pumps import (
    GroupHealth,
    PumpLiveness,
    PumpView,
    find_concurrently_written_servers,
    find_unreplaced_pumps,
    group_health,
    read_pump_views,
)
from backwave_django.monitor.queues import QueueView, read_queue_views
from backwave_django.monitor.schedules import ScheduleStatus, ScheduleView, read_schedule_views
from backwave_django.monitor.stats.counts import CappedCount
from backwave_django.monitor.type_pauses import paused_types
from backwave_django.store.notices import read_alert_state
from backwave_django.store.reads.server import is_read_only

#: Stop counting expired leases at this number.
MAX_LEASES = 1_000
#: An alert says "is failing" if the last failure is this recent, and otherwise "failed".
RECENT_FAILURE_WINDOW = timedelta(minutes=10)
#: How long a queue that has had pumps may wait for the next one, if workers must run.
DEPLOY_GRACE_PERIOD = timedelta(minutes=1)
#: How long a queue may wait for a pump that is shutting down.
SHUTDOWN_GRACE_PERIOD = timedelta(minutes=5)


class AlertInputs(NamedTuple):
    """The queues, pumps, schedules and failures from which alerts are computed."""

    queues: Sequence[QueueView]
    pumps: Sequence[PumpView]
    schedules: Sequence[ScheduleView]
    failing: Sequence[FailureGroupSummary]
    failure_streaks: Mapping[str, FailureStreak]
    paused_types: Mapping[str, JobTypePause]
    has_holds: bool
    has_lost_dependents: bool
    #: Whether the reader may see job types. If not, alerts that are about queues leave them out.
    show_job_types: bool = True
    #: A reader that has counted the jobs can save a query if none of them has expired.
    may_have_expired_jobs: bool = True


def read_alert_inputs(*, clock: datetime) -> AlertInputs:
    """Read the queues, pumps and schedules, and the job types that fail."""
    pumps = read_pump_views(clock=clock)
    paused = paused_types(clock=clock)
    queues = read_queue_views(clock=clock, pumps=pumps, paused=paused)
    failing = read_failure_groups(now=clock, limit=None)
    # Usually there are neither holds nor lost dependents, so one query asks for both.
    holds = select_recent_holds(clock).values_list(Value("hold"), flat=True)
    notices = select_recent_notices(clock).values_list(Value("lost dependent"), flat=True)
    found = set(holds.union(notices))
    return AlertInputs(
        queues=queues,
        pumps=pumps,
        schedules=read_schedule_views(
            clock=clock, all_paused=any(queue.global_pause for queue in queues)
        ),
        failing=failing,
        failure_streaks=read_failure_streaks(failing, clock=clock),
        paused_types=paused,
        has_holds="hold" in found,
        has_lost_dependents="lost dependent" in found,
    )


def compute_alerts(*, clock: datetime, inputs: AlertInputs | None = None) -> tuple[Alert, ...]:
    """Return the problems, severe ones first. ``clock`` is the database's time.

    This is the one list that notifications, the health view, the metrics, the dashboard and the
    commands read. Only a display may shorten it, with ``shorten_alerts``.
    """
    inputs = inputs or read_alert_inputs(clock=clock)
    failing = [row for row in inputs.failing if not row.is_acknowledged]
    # The jobs of a paused type are not being retried, so its failures need an alert only if they
    # have dead jobs. The pause has an alert of its own.
    failing = [row for row in failing if row.dead or row.wire_name not in inputs.paused_types]
    expired_counts = count_expired_in_line(failing) if inputs.may_have_expired_jobs else {}
    all_alerts = [
        *_collect_health_alerts(inputs, clock),
        *no_success_alerts(inputs.failure_streaks, paused=inputs.paused_types, clock=clock),
        *_failure_alerts(failing, expired_counts, clock),
    ]
    return tuple(sorted(all_alerts, key=alert_sort_key))


def _collect_health_alerts(inputs: AlertInputs, clock: datetime) -> list[Alert]:
    """Return all alerts except those about failed jobs.

    The health check depends on these alerts.
    """
    detector = StallDetector(inputs.queues, inputs.pumps, clock=clock)
    # A schedule with no_overlap skips its runs while its type is paused, which is no fault.
    running_schedules = [
        view for view in inputs.schedules if view.schedule.wire_name not in inputs.paused_types
    ]
    health_alerts = [
        *environment_mismatch_alerts(),
        *early_purge_alerts(inputs.pumps),
        *crash_loop_alerts(inputs.pumps, clock),
        *_lost_pump_alerts(inputs.pumps, clock),
        *_queue_alerts(inputs.queues, inputs.pumps, detector),
        *stall_alerts(detector, running_schedules, inputs.pumps, clock),
        *unroutable_job_alerts(clock),
        *_invalid_limit_alerts(),
        *_paused_type_alerts(inputs, clock),
        *_pump_health_alerts(inputs.pumps, clock),
        *_expired_lease_alerts(clock),
        *_schedule_alerts(inputs.schedules, inputs.pumps, clock),
        *(hold_alerts(inputs.queues, clock) if inputs.has_holds else ()),
        *erasure_alerts(clock),
        *(lost_dependent_alerts(clock) if inputs.has_lost_dependents else ()),
        *_failed_delivery_alerts(clock),
        *_stopped_group_alerts(inputs, clock),
    ]
    health_alerts = [
        append_exiting_pump_note(alert_found, detector, show_job_types=inputs.show_job_types)
        for alert_found in health_alerts
    ]
    # While everything is paused, one alert says so, and schedules are not expected to run. Each
    # queue's view has that same pause, so the first is enough.
    if pause := next((view.global_pause for view in inputs.queues), None):
        remedy = _("Resume them when jobs may run again: %(command)s")
        remedy %= {"command": remedies.format_manage_command("backwave_resume") + " --all"}
        health_alerts = [
            alert for alert in health_alerts if alert.code not in {"overdue", "skipped"}
        ]
        health_alerts.append(new_alert("paused_all", describe_pause(pause, clock=clock), remedy))
    # If the database is read-only, one alert says so, and replaces the alerts that this causes. But
    # this process may have a read-only connection on purpose, so ask only while no pump is live.
    has_live_pump = any(view.liveness is PumpLiveness.LIVE for view in inputs.pumps)
    unrelated_alerts = [
        alert for alert in health_alerts if not ALERT_RULES[alert.code].is_read_only_symptom
    ]
    has_read_only_symptoms = unrelated_alerts != health_alerts
    if not has_live_pump and has_read_only_symptoms and is_read_only():
        text = _("The database is read-only. Pumps cannot claim jobs or record results.")
        remedy = _("Make it writable, or point DATABASES at the primary. Then check the pumps.")
        return [new_alert("read_only", text, remedy), *unrelated_alerts]
    return health_alerts


def _queue_alerts(
    queues: Iterable[QueueView], pumps: Sequence[PumpView], detector: StallDetector
) -> Iterator[Alert]:
    for view in queues:
        if view.has_due_jobs_but_no_pump:
            is_restarting = _is_queue_pump_restarting(view, pumps, detector)
            is_mild = is_restarting or _is_in_no_pump_grace_period(view, pumps)
            yield _unserved_queue_alert(view, mild=is_mild)
        elif view.has_own_pause and view.counts.due and view.queue_row is not None:
            text = ngettext(
                "%(paused)s %(due)s job is due.",
                "%(paused)s %(due)s jobs are due.",
                view.counts.due.number,
            )
            paused = describe_pause(view.queue_row, clock=view.clock)
            text %= {"paused": paused, "due": view.counts.due}
            remedy = _("Resume the queue when its jobs can run again: %(command)s")
            remedy %= {"command": remedies.format_manage_command("backwave_resume", view.name)}
            yield new_alert("paused", text, remedy, ("queue", view.name))


def _is_in_no_pump_grace_period(queue: QueueView, pumps: Sequence[PumpView]) -> bool:
    """Return whether a queue without pumps is still within its grace period.

    The period begins when the oldest job became due, and its length depends on the queue:

    - If its workers may be absent, it is their allowed wait. Such workers may stop and leave due
      jobs behind, for example under a rate limit. So the period starts again whenever one stops.
    - Otherwise, if the queue has had pumps, it is the time allowed for a deploy.
    - There is none for any other queue, nor for one that no worker group serves.
    """
    own_pumps = [view for view in pumps if queue.name in view.pump.queues]
    stops = [
        view.pump.stopped_at or view.pump.seen_at
        for view in own_pumps
        if view.liveness is PumpLiveness.STOPPED
    ]
    since = queue.counts.oldest_due or queue.clock
    if grace_period := get_allowed_wait_for_worker(queue.name):
        since = max([since, *stops])
    elif own_pumps:
        grace_period = DEPLOY_GRACE_PERIOD
    return bool(queue.groups) and queue.clock - since < grace_period


def _is_queue_pump_restarting(
    queue: QueueView, pumps: Sequence[PumpView], detector: StallDetector
) -> bool:
    """Return whether one of the queue's pumps is shutting down or has just stopped.

    This is normal during a deploy.
    """
    return any(
        _is_pump_stopping_for_deploy(view, queue.clock)
        or (view.liveness is PumpLiveness.DRAINING and _is_drain_recent(queue, view, detector))
        for view in pumps
        if queue.name in view.pump.queues
    )


def _is_pump_stopping_for_deploy(view: PumpView, clock: datetime) -> bool:
    """Return whether a pump has just stopped, or will stop soon.

    A draining pump will stop soon if its ``SHUTDOWN_TIMEOUT`` is short. That does not hold for one
    that exits only after its running jobs, because those may take any time.
    """
    if view.liveness is PumpLiveness.DRAINING and not view.exits_after_running_jobs:
        group = get_config().groups.get(view.pump.group)
        return group is not None and group.shutdown_timeout <= SHUTDOWN_GRACE_PERIOD
    stopped_at = view.pump.stopped_at if view.liveness is PumpLiveness.STOPPED else None
    return stopped_at is not None and clock - stopped_at < DEPLOY_GRACE_PERIOD


def _is_drain_recent(queue: QueueView, view: PumpView, detector: StallDetector) -> bool:
    """Return whether a pump has been draining for only a short time.

    This is an estimate. The drain counts as recent if no job has been due for long. It also does if
    the pump has started a job lately, because a draining pump starts none, or if it runs no job.
    """
    since = queue.clock - SHUTDOWN_GRACE_PERIOD
    if (queue.counts.oldest_due or queue.clock) > since:
        return True
    starts = (job.acquired_at for job in detector.running_jobs if job.pump_id == view.pump.pk)
    return max(starts, default=queue.clock) > since


def _unserved_queue_alert(view: QueueView, *, mild: bool) -> Alert:
    text = ngettext(
        "%(due)s job is due in queue %(queue)s, but no pump serves it.",
        "%(due)s jobs are due in queue %(queue)s, but no pump serves it.",
        view.counts.due.number,
    )
    text %= {"queue": view.name, "due": view.counts.due}
    remedy = remedies.unserved_queue_advice()
    if group := remedies.find_group_for_queue(view.name):
        remedy = _("Start a pump: %(command)s") % {"command": remedies.start_pumps_command(group)}
    return new_alert("unserved", text, remedy, ("queue", view.name), mild=mild)


def _stopped_group_alerts(inputs: AlertInputs, clock: datetime) -> Iterator[Alert]:
    """Yield an alert for each worker group whose pumps have been stopped, or never started.

    It is severe only if the project has said that the group's workers may not be absent.
    """
    health_by_group = group_health(inputs.pumps)
    for name, group in get_config().groups.items():
        may_be_absent = may_group_be_absent(name)
        is_stopped = health_by_group.get(name, GroupHealth.STOPPED) is GroupHealth.STOPPED
        if may_be_absent or not is_stopped:
            continue
        pumps = [view.pump for view in inputs.pumps if view.pump.group == name]
        stopped_at = max((pump.stopped_at or pump.seen_at for pump in pumps), default=None)
        # The group's least patient queue decides. If that allows no wait, still allow for a deploy.
        grace_period = min(map(get_allowed_wait_for_worker, group.queues)) or DEPLOY_GRACE_PERIOD
        if stopped_at is not None and clock - stopped_at < grace_period:
            continue
        # ``None`` means that the project has not set WORKERS_MAY_BE_ABSENT.
        if may_be_absent is None and not _is_absence_worth_a_note(group, inputs):
            continue
        text = _("No worker of group %(group)s is running.") % {"group": name}
        if stopped_at is not None:
            when = format_instant(stopped_at, now=clock)
            text += " " + _("The last one stopped %(when)s.") % {"when": when}
        remedy = _("If that is normal, see WORKERS_MAY_BE_ABSENT. Otherwise, run: %(command)s")
        remedy %= {"command": remedies.start_pumps_command(name)}
        yield new_alert("stopped", text, remedy, ("group", name), mild=may_be_absent is None)


def _is_absence_worth_a_note(group: GroupSettings, inputs: AlertInputs) -> bool:
    """Return whether a stopped group is in use and missed, and no other alert says so."""
    queues = [view for view in inputs.queues if view.name in group.queues]
    schedules = [view for view in inputs.schedules if view.schedule.queue in group.queues]
    has_had_pumps = any(view.pump.group == group.name for view in inputs.pumps)
    is_in_use = has_had_pumps or any(view.next_at for view in schedules)
    is_covered_by_other_groups = all(view.pumps for view in queues)
    has_unserved_alert = any(view.has_due_jobs_but_no_pump for view in queues)
    return is_in_use and not is_covered_by_other_groups and not has_unserved_alert


def _failed_delivery_alerts(clock: datetime) -> Iterator[Alert]:
    if get_alert_recipient() is None or not (state := read_alert_state()).outbox:
        return
    created_at = state.outbox[0].created_at
    # A process that dies during a delivery records no failure.
    if state.has_delivery_failed or clock - created_at > DELIVERY_TIMEOUT:
        text = ngettext(
            "%(count)d alert could not be delivered. It was raised %(when)s.",
            "%(count)d alerts could not be delivered. The first was raised %(when)s.",
            len(state.outbox),
        )
        text %= {"count": len(state.outbox), "when": format_instant(created_at, now=clock)}
        remedy = _(
            "The error is in the log of your workers or web processes. Fix your email settings, or "
            'the function in BACKWAVE["ALERTS"]. The delivery is retried automatically.'
        )
        yield new_alert("undelivered", text, remedy)


def _invalid_limit_alerts() -> Iterator[Alert]:
    for text, command in find_invalid_rates_and_windows():
        params = {"command": f"python manage.py {command}"}
        yield new_alert("unreadable", text, _("Set a valid value: %(command)s") % params)


def _paused_type_alerts(inputs: AlertInputs, clock: datetime) -> Iterator[Alert]:
    for name, pause in inputs.paused_types.items():
        if name != registry.get_name_and_aliases(name)[0]:
            continue  # an alias
        notes = describe_jobs_held_by_type_pause(name)
        text = " ".join([describe_pause(pause, clock=clock), *notes])
        command = (
            remedies.format_manage_command("backwave_resume") + f" --type {quote_for_shell(name)}"
        )
        remedy = _("Resume it when its jobs can run again: %(command)s") % {"command": command}
        yield new_alert("paused_type", text, remedy, ("job_type", name))


def _failure_alerts(
    failures: Sequence[FailureGroupSummary],
    expired_counts: Mapping[str, CappedCount],
    clock: datetime,
) -> Iterator[Alert]:
    """Yield up to two alerts for each failure.

    Its quarantined jobs get a "quarantined" alert. Its dead letters get a "failing" alert, and if
    there is none, the jobs that wait for a retry get a "retrying" alert. By failure,
    ``expired_counts`` has the number of jobs that have expired in line behind its jobs.
    """
    for failure in failures:
        # Quarantined jobs get an alert of their own, so ``dead`` has only the dead letters.
        dead = failure.dead_lettered
        params = {
            "type": readable_job_name(failure.wire_name),
            "error": failure.error.rpartition(".")[2],
            "dead": dead,
            "quarantined": failure.quarantined,
            "retrying": failure.retrying,
            "first": format_instant(failure.first_at, now=clock),
            "last": format_approximate_duration(clock - failure.last_at),
        }
        if failure.quarantined and failure.has_unacknowledged_dead_jobs:
            text = ngettext(
                "Pumps could not run %(type)s. %(quarantined)s job is quarantined.",
                "Pumps could not run %(type)s. %(quarantined)s jobs are quarantined.",
                failure.quarantined.number,
            )
            about, command = _build_requeue_link_and_command(failure, "quarantined")
            requeue_advice = _("Finally, requeue the jobs: %(command)s") % {"command": command}
            remedy = f"{remedies.unknown_job_type_advice(failure.wire_name)} {requeue_advice}"
            yield new_alert("quarantined", text % params, remedy, about)
        text = " ".join(_failure_sentences(failure, dead=dead.number, clock=clock)) % params
        if dead and failure.has_unacknowledged_dead_jobs:
            about, command = _build_requeue_link_and_command(failure, "dead-lettered")
            if expired := expired_counts.get(failure.key):
                note = ngettext(
                    "%(count)s more job has missed its deadline while waiting in line.",
                    "%(count)s more jobs have missed their deadlines while waiting in line.",
                    expired.number,
                )
                text = f"{text} {note % {'count': expired}}"
                # This filter selects those expired jobs as well as the dead letters.
                about, command = _link_and_requeue(
                    {"stopped_by": f"{failure.wire_name}:{failure.fingerprint}"}
                )
            remedy = _("Fix the cause, then requeue the jobs: %(command)s")
            if failure.has_at_most_once:
                remedy = _(
                    "Fix the cause, check what each job has done, and requeue only the unfinished "
                    "ones by their IDs. To list the jobs: %(command)s"
                )
                command += " --dry-run"
            if failure.has_nothing_to_requeue:
                remedy = _(
                    "No requeue runs these jobs, because their owners are closed, or their "
                    "workflows were cancelled or restarted. To end this alert, dismiss them: "
                    "%(command)s"
                )
                command = _format_command("backwave_dismiss", dict(parse_qsl(about[1])))
            yield new_alert("failing", text, remedy % {"command": command}, about)
        elif failure.retrying:
            remedy = _("Fix the cause. The jobs are retried automatically.")
            about, _command = _build_requeue_link_and_command(failure, "scheduled")
            yield new_alert("retrying", text, remedy, about)


def _failure_sentences(row: FailureGroupSummary, *, dead: int, clock: datetime) -> Iterator[str]:
    """Yield the sentences of a failure's alert, as templates that the caller fills in."""
    if not row.error:
        yield _("%(type)s failed.")
    elif clock - row.last_at < RECENT_FAILURE_WINDOW:
        yield _("%(type)s is failing with %(error)s.")
    else:
        yield _("%(type)s failed with %(error)s.")
    if dead:
        yield ngettext("%(dead)s job was dead-lettered.", "%(dead)s jobs were dead-lettered.", dead)
    if row.has_at_most_once:
        yield _("The job type has at_most_once, and the work may already be done.")
    if row.retrying:
        yield ngettext(
            "%(retrying)s job is waiting for its next attempt.",
            "%(retrying)s jobs are waiting for their next attempt.",
            row.retrying.number,
        )
    yield _("The failure was first seen %(first)s, and last seen %(last)s ago.")


def _build_requeue_link_and_command(
    row: FailureGroupSummary, state: str
) -> tuple[tuple[str, str], str]:
    """Return the ``Alert.about`` and the requeue command for a failure's jobs in one state."""
    return _link_and_requeue(
        {"type": row.wire_name, "fingerprint": row.fingerprint, "state": state}
    )


def _link_and_requeue(filters: Mapping[str, str]) -> tuple[tuple[str, str], str]:
    """Return the ``Alert.about`` and the requeue command for the jobs that match ``filters``."""
    return ("jobs", urlencode(filters)), _format_command("backwave_requeue", filters)


def _format_command(command: str, filters: Mapping[str, str]) -> str:
    options = (
        word for name, value in filters.items() for word in (f"--{name.replace('_', '-')}", value)
    )
    return remedies.format_manage_command(command, *options)


def _pump_health_alerts(pumps: Sequence[PumpView], clock: datetime) -> Iterator[Alert]:
    if servers := ", ".join(find_concurrently_written_servers(pumps)):
        text = _(
            "Pumps are writing to several database servers, so limits are not enforced: %(names)s."
        )
        remedy = _("Send all connections to one server, then restart the pumps.")
        yield new_alert("writers", text % {"names": servers}, remedy)
    for view in find_unreplaced_pumps(pumps, PumpLiveness.HALTED):
        about = ("pump", str(view.pump.pk))
        text = _("Pump %(pump)s halted: %(problem)s")
        params = {"pump": view.pump, "problem": view.pump.problem or "-"}
        remedy = _("Fix the problem, then restart the pump: %(command)s")
        remedy %= {"command": remedies.start_pumps_command(view.pump.group)}
        yield new_alert(
            "halted", text % params, remedy, about, mild=not _is_worker_group_down(view, pumps)
        )
    for view in pumps:
        about = ("pump", str(view.pump.pk))
        params = {
            "pump": view.pump,
            "silent": format_duration(view.silent_for),
            "problem": view.pump.problem or "-",
            "end": format_instant(view.expires_at, now=clock),
        }
        if view.liveness is PumpLiveness.DEGRADED:
            text = _("Pump %(pump)s is getting database errors: %(problem)s") % params
            remedy = _("Check the database. The pump retries automatically.")
            yield new_alert("degraded", text, remedy, about)
        elif view.liveness is PumpLiveness.LATE:
            text = _("No heartbeat from pump %(pump)s for %(silent)s. The leases expire %(end)s.")
            remedy = _("Check that its process is running. If it has exited, run: %(command)s")
            remedy %= {"command": remedies.start_pumps_command(view.pump.group)}
            yield new_alert("late", text % params, remedy, about)
        elif view.liveness is PumpLiveness.LIVE and view.pump.problem.startswith(
            MAINTENANCE_FAILURE_PREFIX
        ):
            text = _("Maintenance is failing on pump %(pump)s: %(problem)s") % params
            remedy = _("Look for locks and slow queries. The pump retries automatically.")
            yield new_alert("maintenance", text, remedy, about)


def _lost_pump_alerts(pumps: Sequence[PumpView], clock: datetime) -> Iterator[Alert]:
    """Yield an alert for each group whose pumps have stopped sending heartbeats.

    Pumps that have been replaced do not count.
    """
    lost_by_group: defaultdict[str, list[PumpView]] = defaultdict(list)
    for view in find_unreplaced_pumps(pumps, PumpLiveness.GONE):
        lost_by_group[view.pump.group].append(view)
    for group, views in lost_by_group.items():
        text = ngettext(
            "Pump %(pump)s is gone. Its last heartbeat was %(seen)s.",
            "%(count)d pumps of group %(group)s are gone. Their last heartbeat was %(seen)s.",
            len(views),
        )
        last_pump = max(views, key=lambda view: view.pump.seen_at).pump
        params = {"pump": last_pump, "count": len(views), "group": group}
        params["seen"] = format_instant(last_pump.seen_at, now=clock)
        remedy = _("Find out why its process exited, then start it again: %(command)s")
        remedy %= {"command": remedies.start_pumps_command(group)}
        about = ("pump", str(last_pump.pk))
        yield new_alert(
            "gone", text % params, remedy, about, mild=not _is_worker_group_down(views[0], pumps)
        )


def _is_worker_group_down(lost_pump: PumpView, pumps: Sequence[PumpView]) -> bool:
    """Return whether the group of ``lost_pump`` is halted, rather than just renamed.

    A group counts as renamed if the settings no longer have it, and other pumps serve its queues.
    """
    group = lost_pump.pump.group
    queues = lost_pump.pump.queues
    is_served = all(any(view.serves(queue) for view in pumps) for queue in queues)
    is_renamed = is_served and group not in get_config().groups
    return group_health(pumps)[group] is GroupHealth.HALTED and not is_renamed


def _expired_lease_alerts(clock: datetime) -> Iterator[Alert]:
    expired = Lease.objects.using(get_config().database).filter(expires_at__lte=clock)
    count = len(expired.values_list("pk")[:MAX_LEASES])
    if count:
        text = ngettext(
            "%(count)d expired lease has not been recovered yet.",
            "%(count)d expired leases have not been recovered yet.",
            count,
        )
        remedy = _("A running pump recovers them. If none is running, start one: %(command)s")
        remedy %= {"command": remedies.start_pumps_command()}
        yield new_alert("lapsed", text % {"count": count}, remedy)


def _schedule_alerts(
    schedules: Iterable[ScheduleView], pumps: Sequence[PumpView], clock: datetime
) -> Iterator[Alert]:
    for view in schedules:
        about = ("schedule", view.schedule.name)
        params = {"schedule": view.schedule.name, "problem": view.problem}
        if view.status is ScheduleStatus.ERROR:
            text = _("Schedule %(schedule)s has an error: %(problem)s") % params
            remedy = _("Fix the problem. The schedule then continues automatically.")
            yield new_alert("schedule", text, remedy, about, mild=_may_be_rolling_out(view, clock))
        elif view.status is ScheduleStatus.OVERDUE and view.schedule.next_at is not None:
            params["at"] = format_instant(view.schedule.next_at, now=clock)
            text = _("Schedule %(schedule)s is overdue. It was due %(at)s.") % params
            remedy = _("Start a pump that knows job type %(name)s: %(command)s")
            command = remedies.start_pumps_command(
                remedies.find_group_for_queue(view.schedule.queue)
            )
            remedy %= {"name": view.schedule.wire_name, "command": command}
            may_wait = clock - view.schedule.next_at < _get_allowed_lateness(view, pumps)
            yield new_alert("overdue", text, remedy, about, mild=may_wait)
        elif view.status is ScheduleStatus.FAILING and view.is_walk_stuck:
            text = _("Schedule %(schedule)s cannot walk its rows, so they get no runs.") % params
            remedy = _("In the admin, open the schedule's last walk to see why it fails or waits.")
            yield new_alert("schedule", text, remedy, about)
        if view.missed_at is not None and view.follows:
            params["at"] = format_instant(view.missed_at, now=clock)
            text = _("Rows of schedule %(schedule)s missed their runs, most recently %(at)s.")
            remedy = _(
                "Their windows closed before a worker could start them. In the admin, requeue any "
                "expired jobs that you still want, and acknowledge the skipped run."
            )
            yield new_alert("missed", text % params, remedy, about)
        elif view.missed_at is not None:
            params["at"] = format_instant(view.missed_at, now=clock)
            text = _("Schedule %(schedule)s skipped a run. It was due %(at)s.") % params
            remedy = _(
                "In the admin, run the schedule now or acknowledge the skipped run. To catch up "
                'on missed runs automatically, pass catch_up="coalesce".'
            )
            yield new_alert("missed", text, remedy, about)


def _get_allowed_lateness(view: ScheduleView, pumps: Sequence[PumpView]) -> timedelta:
    """Return how long an overdue schedule may wait for a pump that can enqueue its job."""
    row = view.schedule
    serving = [pump for pump in pumps if pump.serves(row.queue)]
    if not serving:
        return get_allowed_wait_for_worker(row.queue)
    if any(pump.can_run_job_type(row.wire_name, row.payload_version) for pump in serving):
        return timedelta(0)
    # During a rollout, migrate stores a schedule before any worker has its code.
    return get_config().store_settings.unroutable_grace


def _may_be_rolling_out(view: ScheduleView, clock: datetime) -> bool:
    """Return whether a schedule's only error is that no pump has had its code for a short time."""
    waited = clock - (view.schedule.next_at or view.schedule.created_at)
    is_unknown = view.problem.startswith(UNKNOWN_JOB_TYPE_PROBLEM)
    return is_unknown and waited < get_config().store_settings.unroutable_grace
