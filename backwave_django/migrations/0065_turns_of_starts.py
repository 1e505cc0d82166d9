from django.db import migrations, models


class Migration(migrations.Migration):
    """When a job may start although running jobs keep its key's rate in debt."""

    dependencies = [("backwave", "0064_indexes_of_owners")]

    operations = [
        migrations.AddField("bucket", "start_turn_at", models.DateTimeField(null=True)),
    ]
