from django.db import migrations, models


class Migration(migrations.Migration):
    """The protocol number of pumps."""

    dependencies = [("backwave", "0049_index_of_job_types")]

    operations = [migrations.AddField("pump", "protocol", models.SmallIntegerField(null=True))]
