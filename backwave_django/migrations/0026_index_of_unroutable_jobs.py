from django.db import migrations, models

from backwave_django.migrations._indexes import AddIndexOnline


class Migration(migrations.Migration):
    """An index by which a pump that starts finds the jobs that no pump could run."""

    atomic = False
    dependencies = [("backwave", "0025_final_progress")]

    operations = [
        AddIndexOnline(
            model_name="job",
            index=models.Index(
                condition=models.Q(("state", "scheduled"), ("unroutable_since__isnull", False)),
                fields=["queue", "due_at"],
                name="backwave_job_unroutable",
            ),
        ),
    ]
