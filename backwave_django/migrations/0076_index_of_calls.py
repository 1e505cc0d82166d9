from django.db import migrations, models

from backwave_django.migrations._indexes import AddIndexOnline


class Migration(migrations.Migration):
    """The index that finds the outcomes of a shared call, even after its leader is deleted."""

    atomic = False
    dependencies = [("backwave", "0075_item_records")]

    operations = [
        AddIndexOnline(
            "outcome",
            models.Index(
                condition=models.Q(("leader__isnull", False)),
                fields=["leader"],
                name="backwave_outcome_call",
            ),
        ),
    ]
