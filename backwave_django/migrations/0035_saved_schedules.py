from django.db import migrations, models


class Migration(migrations.Migration):
    """Schedules that code saves, skipped runs, and indexes so that nothing reads all schedules."""

    dependencies = [
        ("backwave", "0034_several_limits"),
    ]

    operations = [
        migrations.AddField(
            model_name="schedule",
            name="missed_at",
            field=models.DateTimeField(null=True),
        ),
        migrations.AddField(
            model_name="schedule",
            name="shape",
            field=models.CharField(blank=True, db_default="", default="", max_length=16),
        ),
        migrations.AddIndex(
            model_name="schedule",
            index=models.Index(fields=["enabled", "next_at", "name"], name="backwave_schedule_due"),
        ),
        migrations.AddIndex(
            model_name="schedule",
            index=models.Index(fields=["shape", "name"], name="backwave_schedule_shape"),
        ),
        migrations.AddIndex(
            model_name="schedule",
            index=models.Index(fields=["owner"], name="backwave_schedule_owner"),
        ),
        migrations.AddIndex(
            model_name="schedule",
            index=models.Index(fields=["missed_at"], name="backwave_schedule_missed"),
        ),
    ]
