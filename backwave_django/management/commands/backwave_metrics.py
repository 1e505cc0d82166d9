"""``manage.py backwave_metrics``."""

from typing import Any

from backwave_django.management.base import DatabaseCommand
from backwave_django.management.terminal import UnescapedString
from backwave_django.monitor.health.metrics import render_metrics


class Command(DatabaseCommand):
    """Print the metrics."""

    help = "Print the metrics of all pumps, queues and job types in OpenMetrics format."

    def handle(self, *args: Any, **options: Any) -> None:
        """Print the metrics."""
        self.stdout.write(UnescapedString(render_metrics()), ending="")
