from django.db import migrations, models

from backwave_django.migrations._mysql import fit_tables

#: Pumps that cannot split a job's limit keys obey this pattern, and so leave the job to others.
PATTERN = "backwave.keys|*"


def stop_old_pumps(apps, editor):
    fit_tables(editor, ["backwave_hold", "backwave_reservation"])
    limits = apps.get_model("backwave", "Limit").objects.using(editor.connection.alias)
    limits.get_or_create(key=PATTERN, defaults={"limit": 0, "source": "pattern"})


def free_old_pumps(apps, editor):
    limits = apps.get_model("backwave", "Limit").objects.using(editor.connection.alias)
    limits.filter(key=PATTERN).delete()


class Migration(migrations.Migration):
    """Holds and reservations of limit keys."""

    dependencies = [("backwave", "0033_steps")]

    operations = [
        migrations.CreateModel(
            name="Hold",
            fields=[
                ("key", models.CharField(max_length=200, primary_key=True, serialize=False)),
                ("until", models.DateTimeField()),
                ("job_id", models.UUIDField()),
            ],
            options={
                "default_permissions": (),
                "indexes": [models.Index(fields=["until"], name="backwave_hold_until")],
            },
        ),
        migrations.CreateModel(
            name="Reservation",
            fields=[
                ("key", models.CharField(max_length=200, primary_key=True, serialize=False)),
                ("until", models.DateTimeField()),
                ("limit_key", models.CharField(max_length=200, null=True)),
                ("queue", models.CharField(max_length=100, null=True)),
                ("share", models.CharField(max_length=200, null=True)),
                ("priority", models.SmallIntegerField(null=True)),
                ("since", models.DateTimeField(null=True)),
                ("used_at", models.DateTimeField(null=True)),
            ],
            options={
                "default_permissions": (),
                "indexes": [models.Index(fields=["until"], name="backwave_reservation_until")],
            },
        ),
        migrations.RunPython(
            stop_old_pumps, free_old_pumps, atomic=False, hints={"model_name": "limit"}
        ),
    ]
