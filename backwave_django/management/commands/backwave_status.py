"""``manage.py backwave_status``."""

import json
import sys
from argparse import ArgumentParser
from collections.abc import Iterator
from datetime import datetime, timedelta
from functools import partial
from typing import Any

from django.core.management.base import CommandError

from backwave_django import alerting, monitor
from backwave_django.alerting.delivery import DeliveryFailed
from backwave_django.conf import get_alert_recipient
from backwave_django.core.strings import escape_control_chars
from backwave_django.management.base import DatabaseCommand, print_alerts
from backwave_django.management.terminal import UnescapedString
from backwave_django.monitor.database import read_with_timeout
from backwave_django.monitor.health.alert_rules import shorten_alerts
from backwave_django.monitor.limits import describe_blocking_key

#: The exit code when jobs are not being run.
EXIT_UNHEALTHY = 2
HOUR = timedelta(hours=1)
_MAX_KEYS = 10


class Command(DatabaseCommand):
    """Show alerts, queues, pumps and job counts."""

    outage_exit_code = EXIT_UNHEALTHY
    help = (
        "Show alerts, queues, pumps and job counts. Exits with 2 if jobs are not being run, "
        "otherwise with 0. Counts stop at 10,000."
    )

    def add_arguments(self, parser: ArgumentParser) -> None:
        """Add the output format, and the option that also sends alerts."""
        parser.add_argument(
            "--format",
            choices=["text", "json"],
            default="text",
            help="The output format. Default: text.",
        )
        parser.add_argument(
            "--notify",
            action="store_true",
            help='Also report new problems through BACKWAVE["ALERTS"]. Run this from cron. '
            "Exits with 2 if the delivery fails.",
        )

    def handle(self, *args: Any, **options: Any) -> None:
        """Print the status."""
        has_delivery_failed = options["notify"] and not self._try_to_notify()
        is_healthy = read_with_timeout(
            partial(self._print_status_and_check_health, as_json=options["format"] == "json")
        )
        if has_delivery_failed or not is_healthy:
            sys.exit(EXIT_UNHEALTHY)

    def _try_to_notify(self) -> bool:
        """Check for alerts, and return false if their delivery failed."""
        if get_alert_recipient() is None:
            raise CommandError(
                '--notify needs a recipient. Set BACKWAVE["ALERTS"] to "admins" or a function.'
            )
        # Test the connection first, because the check below would hang on an unresponsive server.
        # ``bool`` serves as a function that does nothing.
        read_with_timeout(bool)
        try:
            alerting.check_and_send_alerts()
        except DeliveryFailed as error:
            self.stderr.write(escape_control_chars(f"Could not deliver the alerts: {error}"))
            return False
        return True

    def _print_status_and_check_health(self, clock: datetime, *, as_json: bool) -> bool:
        """Print the status, and return whether the health check passes."""
        if as_json:
            status = monitor.status(clock=clock)
            self.stdout.write(UnescapedString(json.dumps(status, indent=2)))
            return bool(status["healthy"])
        alerts = monitor.compute_alerts(clock=clock)
        queues = monitor.read_queue_views(clock=clock)
        pumps = monitor.read_pump_views(clock=clock)
        print_alerts(self, list(shorten_alerts(alerts)))
        self.stdout.write(f"{'queue':<24}{'running':>9}{'due':>9}{'later':>9}{'pumps':>7}")
        for queue in queues:
            counts = queue.counts
            columns = "".join(
                f"{job_count!s:>9}"
                for job_count in (counts.running_jobs, counts.due, counts.later_unpaused)
            )
            restrictions = "".join(
                f"  {restriction}" for restriction in _describe_queue_restrictions(queue)
            )
            self.stdout.write(f"{queue.name:<24}{columns}{len(queue.pumps):>7}{restrictions}")
        limits = monitor.list_known_limits(clock=clock)
        blocking = list(filter(None, map(describe_blocking_key, limits)))
        for text in blocking[:_MAX_KEYS]:
            self.stdout.write(text)
        if blocking[_MAX_KEYS:]:
            self.stdout.write("More limit keys let no job start. See the admin's Limits page.")
        for group, health in monitor.group_health(pumps).items():
            self.stdout.write(f"group {group}: {health}")
        for view in pumps:
            pump = view.pump
            slots = f"{pump.executing}/{pump.pool_size}"
            silent_for = monitor.format_duration(view.silent_for)
            self.stdout.write(
                f"pump {pump}: {view.label}, {slots} slots in use, heartbeat {silent_for} ago"
            )
            for key, value in sorted((pump.settings or {}).items()):
                self.stdout.write(f"  {key} = {value}")
        job_counts_by_state = monitor.count_jobs_by_state().items()
        jobs = ", ".join(
            f"{count} {monitor.state_label(state)}" for state, count in job_counts_by_state
        )
        self.stdout.write(f"jobs: {jobs}")
        attempt_counts = monitor.count_attempts_since(clock - HOUR).items()
        attempts = ", ".join(
            f"{number:,} {monitor.outcome_kind_label(kind)}" for kind, number in attempt_counts
        )
        self.stdout.write(f"attempts in the last hour: {attempts or 'none'}")
        return not any(alert.severe for alert in alerts)


def _describe_queue_restrictions(view: monitor.QueueView) -> Iterator[str]:
    def format_time_until(moment: datetime) -> str:
        return monitor.format_duration(moment - view.clock)

    if view.paused:
        yield "paused"
    if view.counts.of_paused_types:
        yield f"{view.counts.of_paused_types} of paused types"
    if view.limit.number is not None:
        yield f"limit {view.limit.number} ({view.setting_sources['limit']})"
    if view.limit.rate is not None:
        next_start_note = (
            f", next start in {format_time_until(view.next_start_at)}" if view.next_start_at else ""
        )
        yield f"rate {view.limit.rate} ({view.setting_sources['rate']}{next_start_note})"
    if view.window is not None:
        state = f"opens in {format_time_until(view.opens_at)}" if view.opens_at else "open"
        yield f"window {view.window} ({view.setting_sources['window']}, {state})"
