from django.db import migrations, models

from backwave_django.migrations._indexes import AddIndexOnline


class Migration(migrations.Migration):
    """The index that counts the holders of a kept limit."""

    atomic = False
    dependencies = [("backwave", "0067_kept_keys")]

    operations = [
        AddIndexOnline(
            "job",
            models.Index(
                condition=models.Q(("kept_key__isnull", False)),
                fields=["state", "kept_key"],
                name="backwave_job_kept",
            ),
        ),
    ]
