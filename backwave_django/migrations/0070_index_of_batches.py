from django.db import migrations, models

from backwave_django.migrations._indexes import AddIndexOnline


class Migration(migrations.Migration):
    """The index that finds the jobs that can share a call.

    On MySQL it has all jobs, but no state, so that claims and reports need not change it.
    """

    atomic = False
    dependencies = [("backwave", "0069_batches")]

    operations = [
        AddIndexOnline(
            "job",
            models.Index(
                condition=models.Q(("batch_key__isnull", False), ("state", "scheduled")),
                fields=["batch_key", "queue", "priority", "spent", "lost", "due_at", "id"],
                name="backwave_job_batch",
            ),
        ),
    ]
