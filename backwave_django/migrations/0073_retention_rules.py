from django.db import migrations, models

from backwave_django.migrations._mysql import fit_tables


def fit_retention_rules(_apps, editor):
    fit_tables(editor, ["backwave_retentionrule"])


class Migration(migrations.Migration):
    """The retention periods of job types."""

    dependencies = [("backwave", "0072_index_of_outages")]

    operations = [
        migrations.CreateModel(
            name="RetentionRule",
            fields=[
                ("id", models.BigAutoField(primary_key=True, serialize=False)),
                ("owner", models.CharField(max_length=100)),
                ("wire_name", models.CharField(max_length=200)),
                ("state", models.CharField(max_length=16)),
                ("seconds", models.FloatField(null=True)),
                ("is_minimum", models.BooleanField()),
            ],
            options={
                "default_permissions": (),
                "constraints": [
                    models.UniqueConstraint(
                        fields=("wire_name", "state", "owner"), name="backwave_retention_rule_key"
                    )
                ],
            },
        ),
        migrations.RunPython(
            fit_retention_rules,
            migrations.RunPython.noop,
            atomic=False,
            hints={"model_name": "retentionrule"},
        ),
    ]
