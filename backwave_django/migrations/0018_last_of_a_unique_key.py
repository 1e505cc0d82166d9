from django.db import migrations, models

from backwave_django.migrations._indexes import AddIndexOnline, RemoveIndexOnline


class Migration(migrations.Migration):
    """The index on unique keys also finds the last job of each."""

    atomic = False
    dependencies = [
        ("backwave", "0017_checkpoints"),
    ]

    operations = [
        AddIndexOnline(
            model_name="job",
            index=models.Index(
                condition=models.Q(("unique_key__isnull", False)),
                fields=["unique_key", "id"],
                name="backwave_job_unique_last",
            ),
        ),
        RemoveIndexOnline(model_name="job", name="backwave_job_unique"),
    ]
