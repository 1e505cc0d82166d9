from django.db import migrations, models

from backwave_django.migrations._mysql import fit_tables


def fit_closed_owners(_apps, editor):
    fit_tables(editor, ["backwave_closedowner"])


class Migration(migrations.Migration):
    """The owners of jobs, and the owners that are closed."""

    dependencies = [("backwave", "0061_outages")]

    operations = [
        migrations.CreateModel(
            name="ClosedOwner",
            fields=[
                ("name", models.CharField(max_length=200, primary_key=True, serialize=False)),
                ("closed_at", models.DateTimeField()),
                ("closing_id", models.UUIDField()),
                ("visit_at", models.DateTimeField()),
                ("erase_at", models.DateTimeField(null=True)),
                ("erased_at", models.DateTimeField(null=True)),
                ("stage", models.CharField(max_length=16)),
                ("after_ended_at", models.DateTimeField(null=True)),
                ("after_id", models.UUIDField(null=True)),
                ("is_incomplete", models.BooleanField()),
                ("obstacle", models.CharField(max_length=16, null=True)),
                ("obstacle_job", models.UUIDField(null=True)),
                ("held_up_since", models.DateTimeField(null=True)),
            ],
            options={
                "default_permissions": (),
                "indexes": [
                    models.Index(fields=["visit_at"], name="backwave_closed_owner_visit"),
                    models.Index(fields=["held_up_since"], name="backwave_closed_owner_held_up"),
                ],
            },
        ),
        migrations.RunPython(
            fit_closed_owners,
            migrations.RunPython.noop,
            atomic=False,
            hints={"model_name": "closedowner"},
        ),
        migrations.AddField(
            "job", "owner", models.CharField(max_length=200, null=True, verbose_name="owner")
        ),
        migrations.AddField("job", "exemption", models.CharField(max_length=8, null=True)),
    ]
