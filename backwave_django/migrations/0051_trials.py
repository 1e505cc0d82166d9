from django.db import migrations, models


class Migration(migrations.Migration):
    """Whether a suspect is waiting for its turn, or has started."""

    dependencies = [("backwave", "0050_pump_protocol")]

    operations = [migrations.AddField("lease", "trial", models.CharField(max_length=16, null=True))]
