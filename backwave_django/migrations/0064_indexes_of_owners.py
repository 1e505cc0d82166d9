from django.db import migrations, models

from backwave_django.migrations._indexes import AddIndexOnline

HAS_OWNER = models.Q(("owner__isnull", False))


class Migration(migrations.Migration):
    """The indexes that find what an owner has."""

    atomic = False
    dependencies = [("backwave", "0063_owners_of_schedules")]

    operations = [
        AddIndexOnline(
            "celerypart",
            models.Index(condition=HAS_OWNER, fields=["owner"], name="backwave_celery_part_owner"),
        ),
        AddIndexOnline(
            "celeryvalue",
            models.Index(condition=HAS_OWNER, fields=["owner"], name="backwave_celery_value_owner"),
        ),
        AddIndexOnline(
            "schedule",
            models.Index(fields=["job_owner", "name"], name="backwave_schedule_job_owner"),
        ),
        AddIndexOnline(
            "job",
            models.Index(
                condition=HAS_OWNER,
                fields=["owner", "terminal_at", "id"],
                name="backwave_job_owner",
            ),
        ),
    ]
