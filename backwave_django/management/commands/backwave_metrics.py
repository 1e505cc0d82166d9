"""``manage.py backwave_metrics``."""

from typing import Any

from backwave_django.management.base import DatabaseCommand
from backwave_django.management.terminal import Verbatim
from backwave_django.monitor.health.metrics import metrics_text


class Command(DatabaseCommand):
    """Print the metrics."""

    help = "Print the metrics of all pumps, queues and job types in OpenMetrics format."

    def handle(self, *args: Any, **options: Any) -> None:
        """Print the metrics."""
        self.stdout.write(Verbatim(metrics_text()), ending="")
