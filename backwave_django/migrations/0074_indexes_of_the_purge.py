from django.db import migrations, models

from backwave_django.migrations._indexes import AddIndexOnline


class Migration(migrations.Migration):
    """The indexes that find the old jobs of one type, and the jobs with many attempts."""

    atomic = False
    dependencies = [("backwave", "0073_retention_rules")]

    operations = [
        AddIndexOnline(
            "job",
            models.Index(
                condition=models.Q(("run__gte", 0), ("terminal_at__isnull", False)),
                fields=["state", "queue", "wire_name", "terminal_at", "id"],
                name="backwave_job_purge",
            ),
        ),
        AddIndexOnline(
            "job",
            models.Index(
                condition=models.Q(("run__gt", 100), ("terminal_at__isnull", True)),
                fields=["run", "id"],
                name="backwave_job_many_runs",
            ),
        ),
    ]
