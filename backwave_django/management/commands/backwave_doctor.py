"""``manage.py backwave_doctor``."""

import sys
from typing import Any

from django.utils import timezone

from backwave_django import monitor
from backwave_django.conf import get_config
from backwave_django.management.base import DatabaseCommand, print_alerts
from backwave_django.monitor.database import read_while_server_responds
from backwave_django.monitor.pumps import read_pump_views
from backwave_django.monitor.remedies import start_pumps_command


class Command(DatabaseCommand):
    """Look for problems."""

    help = (
        "Check settings, migrations, clocks, pumps, rows and retention for problems, and print how "
        "to fix each. Exits with 1 if jobs are not being run, otherwise with 0."
    )
    requires_system_checks: list[str] = []  # it reports them itself

    def handle(self, *args: Any, **options: Any) -> None:
        """Run the checks and print the problems."""
        read_while_server_responds(self._diagnose)

    def _diagnose(self) -> None:
        monitor.database_clock()  # The time that it takes to connect must not count as clock skew.
        alerts = monitor.run_diagnostics(node_clock=timezone.now())
        print_alerts(self, alerts)
        if not alerts:
            self.stdout.write("No problems found.")
        if any(alert.severe for alert in alerts):
            sys.exit(1)
        # A group without pumps has no alert while no job is due, as between two runs from cron.
        # It is still worth a note.
        pumps = read_pump_views(clock=monitor.database_clock(), gone=False)
        for group in sorted(get_config().groups.keys() - {view.pump.group for view in pumps}):
            if not any(alert.about == ("group", group) for alert in alerts):
                command = start_pumps_command(group)
                self.stdout.write(f"Worker group {group} has no running pump. Start one: {command}")
