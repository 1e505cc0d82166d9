from django.db import migrations, models


class Migration(migrations.Migration):
    """The data that a running job reports with its progress."""

    dependencies = [("backwave", "0050_pump_protocol")]

    operations = [migrations.AddField("lease", "progress_data", models.TextField(null=True))]
