from django.db import migrations, models


class Migration(migrations.Migration):
    """Where a running attempt was last seen."""

    dependencies = [("backwave", "0057_lease_timeouts")]

    operations = [
        migrations.AddField("lease", "stack", models.TextField(null=True)),
        migrations.AddField("lease", "sampled_at", models.DateTimeField(null=True)),
    ]
