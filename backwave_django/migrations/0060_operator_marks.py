from django.db import migrations, models

from backwave_django.migrations._mysql import fit_tables


def fit_submissions(_apps, editor):
    fit_tables(editor, ["backwave_submission"])


class Migration(migrations.Migration):
    """What operators have done to a workflow, and the forms that they have submitted."""

    dependencies = [("backwave", "0059_without_old_pumps")]

    operations = [
        migrations.AddField(
            "workflow", "cancelled_at", models.DateTimeField(null=True, verbose_name="cancelled")
        ),
        migrations.AddField(
            "workflow", "deleted_state", models.CharField(max_length=16, null=True)
        ),
        migrations.CreateModel(
            name="Submission",
            fields=[
                ("id", models.CharField(max_length=64, primary_key=True, serialize=False)),
                ("token", models.UUIDField()),
                ("created_at", models.DateTimeField()),
                ("result", models.TextField(null=True)),
                ("newest_audit_id", models.BigIntegerField(default=0)),
            ],
            options={
                "default_permissions": (),
                "indexes": [
                    models.Index(fields=["token"], name="backwave_submission_token"),
                    models.Index(fields=["created_at"], name="backwave_submission_created"),
                ],
            },
        ),
        migrations.RunPython(
            fit_submissions,
            migrations.RunPython.noop,
            atomic=False,
            hints={"model_name": "submission"},
        ),
    ]
