from django.db import migrations, models

from backwave_django.migrations._mysql import fit_tables


def fit(_apps, editor):
    fit_tables(editor, ["backwave_jobtypepause", "backwave_parkedjob"])


class Migration(migrations.Migration):
    """Pauses of job types, and the due times of their parked jobs."""

    dependencies = [
        ("backwave", "0040_environment"),
    ]

    operations = [
        migrations.AlterModelOptions(
            name="jobtype",
            options={
                "default_permissions": ("view",),
                "permissions": [
                    ("run_jobtype", "Can run jobs of a type"),
                    ("pause_jobtype", "Can pause and resume job types"),
                ],
                "verbose_name": "job type",
                "verbose_name_plural": "job types",
            },
        ),
        migrations.CreateModel(
            name="JobTypePause",
            fields=[
                ("name", models.CharField(max_length=200, primary_key=True, serialize=False)),
                ("paused_at", models.DateTimeField()),
                ("paused_until", models.DateTimeField(null=True)),
                ("paused_by", models.CharField(max_length=150)),
                ("pause_reason", models.TextField()),
                ("is_finished", models.BooleanField()),
            ],
            options={
                "default_permissions": (),
                "indexes": [models.Index(fields=["is_finished"], name="backwave_pause_unfinished")],
            },
        ),
        migrations.CreateModel(
            name="ParkedJob",
            fields=[
                ("id", models.UUIDField(primary_key=True, serialize=False)),
                ("pause", models.CharField(max_length=200)),
                ("priority", models.SmallIntegerField()),
                ("due_at", models.DateTimeField()),
                ("parked_until", models.DateTimeField()),
            ],
            options={
                "default_permissions": (),
                "indexes": [
                    models.Index(
                        fields=["pause", "priority", "due_at"], name="backwave_parked_order"
                    )
                ],
            },
        ),
        migrations.RunPython(
            fit, migrations.RunPython.noop, atomic=False, hints={"model_name": "jobtypepause"}
        ),
    ]
