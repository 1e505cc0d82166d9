"""The incident that each alert belongs to, and the incidents that may cause it.

An incident is named by a string, such as "workers default" or "stalled mail", and all alerts with
that name are reported together. A ``Problem`` is an alert with this classification.
``core.incidents`` decides from it when people are notified. For example, it does not report an
incident while a severe one among its ``causes`` is open.
"""

from collections.abc import Collection, Mapping
from datetime import datetime
from functools import cached_property
from typing import Final, NamedTuple

from backwave_django.core.incidents import Fact, Problem
from backwave_django.jobs.records import Alert
from backwave_django.monitor.health.alert_rules import ALERT_RULES, get_alert_failure
from backwave_django.monitor.health.alerts import AlertInputs, compute_alerts, read_alert_inputs
from backwave_django.monitor.health.running_jobs import job_names_by_frequency
from backwave_django.monitor.health.stall_detector import StallDetector
from backwave_django.monitor.health.stalls import find_unroutable_types
from backwave_django.monitor.health.workers import find_last_group_of_queue

#: The incidents in which no pump can work. Each is named after the code of its alert.
_DATABASE_REFUSES_PUMPS: Final = ("environment", "read_only")
_DATABASE_INCIDENTS: Final = ("database", *_DATABASE_REFUSES_PUMPS)


class Findings(NamedTuple):
    """What one check for alerts has found."""

    problems: list[Problem[Alert]]
    #: The incidents that are not over, even if they have no problem to report.
    unresolved: set[str]


def find_problems(*, clock: datetime) -> Findings:
    """Return those alerts of ``compute_alerts`` that ``BACKWAVE["ALERTS"]`` reports.

    An incident normally ends with its alerts. Two kinds stay ``unresolved``, because nothing shows
    a recovery: a group that still has no worker, even if that alert is too mild to report, and a
    job type that has not succeeded since it failed.
    """
    inputs = read_alert_inputs(clock=clock)
    alerts = compute_alerts(clock=clock, inputs=inputs)
    classifier = _AlertClassifier(inputs, clock)
    problems = [
        classifier.classify(alert)
        for alert in alerts
        if alert.severe or ALERT_RULES[alert.code].is_reported
    ]
    stopped = (classifier.classify(alert) for alert in alerts if alert.code == "stopped")
    return Findings(
        problems,
        unresolved={
            *(problem.fact.incident for problem in stopped),
            *(f"no_success {name}" for name in inputs.failure_streaks),
        },
    )


class _Membership(NamedTuple):
    """The incident that an alert belongs to.

    ``subject`` tells the members of an incident apart, and people are told of each new member.
    ``happened_at`` is set for an event, such as a dead letter, so that a later one is reported too.
    """

    incident: str
    subject: str = ""
    causes: tuple[str, ...] = ()
    happened_at: datetime | None = None


class _AlertClassifier:
    """Sorts the alerts of one check into incidents, using the data that they came from."""

    def __init__(self, inputs: AlertInputs, clock: datetime) -> None:
        self._clock = clock
        self._queues = inputs.queues
        self._pumps = inputs.pumps
        self._group_by_pump = {str(view.pump.pk): view.pump.group for view in inputs.pumps}
        self._running_groups = {view.pump.group for view in inputs.pumps if view.is_claiming}
        self._schedules = {view.schedule.name: view for view in inputs.schedules}
        self._failures = {(row.wire_name, row.fingerprint): row for row in inputs.failing}

    def classify(self, alert: Alert) -> Problem[Alert]:
        """Return the alert as a member of its incident."""
        membership = self._find_incident(alert)
        return Problem(
            Fact(membership.incident, membership.subject, alert.severe),
            alert,
            membership.causes,
            membership.happened_at,
            tuple(self._find_job_types(alert)),
        )

    def _find_incident(self, alert: Alert) -> _Membership:  # noqa: C901, PLR0911, PLR0912 - one case per kind
        """Return an alert's incident. ``ALERT_RULES`` lists the codes.

        If a group's workers are down, its queues go unserved and its schedules are late. Those
        alerts then join the incident of the workers, so that people are notified only once.
        """
        # The name of the queue, schedule or other thing that the alert is about.
        key = alert.about[1] if alert.about else ""
        group = self._find_group(alert)
        workers = f"workers {group}"
        match alert.code:
            case "dying":  # With its own subject, a later "gone" is still reported as a new member.
                return _Membership(workers, subject=alert.code, causes=_DATABASE_REFUSES_PUMPS)
            case "gone" | "halted" | "stopped":
                return _Membership(workers, causes=_DATABASE_REFUSES_PUMPS)
            case "unserved" | "overdue" | "skipped" if self._is_down(group):
                return _Membership(workers, causes=_DATABASE_REFUSES_PUMPS)
            case "hung" | "stuck" | "starved" | "unclaimed" | "backlog":
                return _Membership(f"stalled {key}", causes=(workers, *_DATABASE_INCIDENTS))
            case "unserved" | "overdue" | "skipped" | "unroutable":
                return _Membership(
                    alert.code, subject=key, causes=(workers, *_DATABASE_REFUSES_PUMPS)
                )
            case "missed":
                return _Membership(
                    alert.code,
                    subject=key,
                    causes=(workers, *_DATABASE_INCIDENTS),
                    happened_at=self._schedules[key].missed_at,
                )
            case "degraded" | "maintenance":
                return _Membership("database errors", causes=_DATABASE_INCIDENTS)
            case "failing" | "quarantined":
                failure = self._failures[get_alert_failure(alert)]
                return _Membership(f"{alert.code} {failure.key}", happened_at=failure.last_dead_at)
            case "no_success":
                return _Membership(f"no_success {get_alert_failure(alert)[0]}")
            case "outage" | "erasure" | "lost_dependent":
                return _Membership(f"{alert.code} {key}")
            case "schedule" | "unreadable":
                return _Membership(alert.code, subject=key or alert.remedy)
            case _:
                return _Membership(alert.code)  # All alerts with this code are one incident.

    def _is_down(self, group: str | None) -> bool:
        return group is not None and group not in self._running_groups

    def _find_job_types(self, alert: Alert) -> Collection[str]:
        """Return the names of the job types that have caused an alert, as far as they are known."""
        match alert.code, alert.about:
            case "hung", (_, queue):
                return self._types_blocking_queue.get(queue, ())
            case "unroutable", (_, queue):
                return self._unroutable_types_by_queue.get(queue, ())
            case _:
                name, _fingerprint = get_alert_failure(alert)
                return [name] if name else []

    @cached_property
    def _types_blocking_queue(self) -> Mapping[str, Collection[str]]:
        stalls = StallDetector(self._queues, self._pumps, clock=self._clock).find_stalled_queues()
        return {stall.queue.name: job_names_by_frequency(stall.occupants) for stall in stalls}

    @cached_property
    def _unroutable_types_by_queue(self) -> Mapping[str, Collection[str]]:
        return find_unroutable_types(self._clock)

    def _find_group(self, alert: Alert) -> str | None:
        """Return the worker group that serves, or last served, the subject of an alert."""
        match alert.about:
            case ("group", name):
                return name
            case ("pump", pump_id):
                return self._group_by_pump[pump_id]
            case ("queue", name):
                return find_last_group_of_queue(name, self._pumps)
            case ("schedule", name):
                return find_last_group_of_queue(self._schedules[name].schedule.queue, self._pumps)
            case _:
                return None
