from django.db import migrations, models


class Migration(migrations.Migration):
    """The owners of schedules and of Celery's results.

    This has a transaction of its own, because others lock these tables before or after the jobs.
    """

    dependencies = [("backwave", "0062_owners")]

    operations = [
        migrations.AddField(
            "schedule",
            "job_owner",
            models.CharField(blank=True, max_length=200, null=True, verbose_name="owner"),
        ),
        migrations.AddField(
            "schedule", "even_if_closed", models.BooleanField(db_default=False, default=False)
        ),
        migrations.AddField("celerypart", "owner", models.CharField(max_length=200, null=True)),
        migrations.AddField("celeryvalue", "owner", models.CharField(max_length=200, null=True)),
    ]
