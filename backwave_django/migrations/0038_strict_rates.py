from django.db import migrations, models


class Migration(migrations.Migration):
    """What buckets need for strict and changing rates, and which pumps enforce strict ones."""

    dependencies = [("backwave", "0037_servers")]

    operations = [
        migrations.AddField("bucket", "rate", models.CharField(max_length=40, null=True)),
        migrations.AddField("bucket", "taken_at", models.DateTimeField(null=True)),
        migrations.AddField("bucket", "queue", models.CharField(max_length=100, null=True)),
        migrations.AddField("bucket", "starts", models.TextField(null=True)),
        migrations.AddField(
            "pump", "enforces_strict_rates", models.BooleanField(default=False, db_default=False)
        ),
    ]
