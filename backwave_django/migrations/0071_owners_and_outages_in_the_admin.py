from django.db import migrations, models

from backwave_django.migrations._columns import AddFieldSeparately


class Migration(migrations.Migration):
    """The permissions for owners, the outage of an attempt, and a cancellation before a restart."""

    atomic = False
    dependencies = [("backwave", "0070_index_of_batches")]

    operations = [
        migrations.AlterModelOptions(
            name="closedowner",
            options={
                "default_permissions": (),
                "permissions": [
                    ("close_owner", "Can close and reopen owners"),
                    ("erase_owner", "Can erase owners"),
                ],
            },
        ),
        AddFieldSeparately("outcome", "outage_key", models.CharField(max_length=200, null=True)),
        AddFieldSeparately("workflow", "was_cancelled", models.BooleanField(null=True)),
    ]
