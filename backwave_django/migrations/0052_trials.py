from django.db import migrations, models


class Migration(migrations.Migration):
    """Whether a suspect is waiting for its turn, and which limit keys a pump's code has."""

    dependencies = [("backwave", "0051_progress_data")]

    operations = [
        migrations.AddField("lease", "trial", models.CharField(max_length=16, null=True)),
        migrations.AddField("pump", "limit_keys", models.JSONField(null=True)),
    ]
