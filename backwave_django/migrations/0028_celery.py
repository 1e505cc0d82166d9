import django.db.models.deletion
from django.db import migrations, models


class Migration(migrations.Migration):
    """The results and chords of Celery's tasks."""

    dependencies = [
        ("backwave", "0027_release_of_schedules"),
    ]

    operations = [
        migrations.CreateModel(
            name="CeleryChord",
            fields=[
                ("name", models.CharField(max_length=255, primary_key=True, serialize=False)),
                ("size", models.IntegerField(null=True)),
                ("added", models.IntegerField(default=0)),
                ("ended", models.IntegerField(default=0)),
                ("is_done", models.BooleanField(default=False)),
                ("expires_at", models.DateTimeField(null=True)),
            ],
            options={
                "default_permissions": (),
                "indexes": [
                    models.Index(fields=["expires_at"], name="backwave_celery_chord_expires")
                ],
            },
        ),
        migrations.CreateModel(
            name="CeleryValue",
            fields=[
                ("name", models.CharField(max_length=255, primary_key=True, serialize=False)),
                ("value", models.BinaryField()),
                ("is_final", models.BooleanField()),
                ("expires_at", models.DateTimeField(null=True)),
            ],
            options={
                "default_permissions": (),
                "indexes": [
                    models.Index(fields=["expires_at"], name="backwave_celery_value_expires")
                ],
            },
        ),
        migrations.CreateModel(
            name="CeleryPart",
            fields=[
                ("id", models.BigAutoField(primary_key=True, serialize=False)),
                ("task", models.CharField(max_length=255)),
                ("position", models.IntegerField(null=True)),
                ("value", models.BinaryField()),
                ("has_failed", models.BooleanField()),
                (
                    "chord",
                    models.ForeignKey(
                        db_constraint=False,
                        db_index=False,
                        on_delete=django.db.models.deletion.DO_NOTHING,
                        to="backwave.celerychord",
                    ),
                ),
            ],
            options={
                "default_permissions": (),
                "constraints": [
                    models.UniqueConstraint(
                        fields=("chord", "task"), name="backwave_celery_part_task"
                    )
                ],
            },
        ),
    ]
