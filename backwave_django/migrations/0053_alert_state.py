from django.db import migrations, models


class Migration(migrations.Migration):
    """The open incidents and the undelivered alerts."""

    dependencies = [("backwave", "0052_trials")]

    operations = [migrations.AddField("notice", "state", models.TextField(null=True))]
