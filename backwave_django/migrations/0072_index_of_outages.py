from django.db import migrations, models

from backwave_django.migrations._indexes import AddIndexOnline


class Migration(migrations.Migration):
    """The index that finds the jobs that wait out an outage."""

    atomic = False
    dependencies = [("backwave", "0071_owners_and_outages_in_the_admin")]

    operations = [
        AddIndexOnline(
            "outcome",
            models.Index(
                condition=models.Q(("outage_key__isnull", False)),
                fields=["outage_key", "next_due_at"],
                name="backwave_outcome_outage",
            ),
        ),
    ]
