from django.db import migrations, models

from backwave_django.migrations._indexes import AddIndexOnline


class Migration(migrations.Migration):
    """The index that has jobs with limit keys or shares in the order of their due times."""

    atomic = False
    dependencies = [("backwave", "0038_strict_rates")]

    operations = [
        AddIndexOnline(
            model_name="job",
            index=models.Index(
                condition=models.Q(
                    ("limit_key__isnull", False), ("run__gte", 0), ("state", "scheduled")
                ),
                fields=["state", "queue", "priority", "due_at", "id", "share", "limit_key"],
                name="backwave_job_claim_due",
            ),
        ),
    ]
