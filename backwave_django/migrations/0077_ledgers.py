from django.db import migrations, models

from backwave_django.migrations._mysql import fit_tables


def fit_ledgers(_apps, editor):
    fit_tables(editor, ["backwave_ledger", "backwave_ledgerentry"])


class Migration(migrations.Migration):
    """What the schedules with ``each`` remember of their rows."""

    dependencies = [("backwave", "0076_index_of_calls")]

    operations = [
        migrations.CreateModel(
            name="Ledger",
            fields=[
                ("id", models.BigAutoField(primary_key=True, serialize=False)),
                ("name", models.CharField(max_length=200)),
                ("shape", models.CharField(max_length=32)),
                ("rule", models.TextField()),
                ("at_field", models.TextField()),
                ("floor_seconds", models.BigIntegerField()),
                ("walked_at", models.DateTimeField(null=True)),
                ("shift_seconds", models.BigIntegerField()),
                ("within_seconds", models.BigIntegerField()),
                ("revision", models.BigIntegerField()),
                ("enqueued", models.BigIntegerField()),
                ("cancelled", models.BigIntegerField()),
                ("overlapped", models.BigIntegerField()),
            ],
            options={
                "default_permissions": (),
                "constraints": [
                    models.UniqueConstraint(fields=("name",), name="backwave_ledger_name")
                ],
            },
        ),
        migrations.CreateModel(
            name="LedgerEntry",
            fields=[
                (
                    "pk",
                    models.CompositePrimaryKey(
                        "ledger",
                        "row_key",
                        blank=True,
                        editable=False,
                        primary_key=True,
                        serialize=False,
                    ),
                ),
                ("ledger", models.BigIntegerField()),
                ("row_key", models.CharField(max_length=64)),
                ("seconds", models.BigIntegerField()),
                ("local_seconds", models.BigIntegerField(null=True)),
                ("job_id", models.UUIDField(null=True)),
                ("manual_walk", models.UUIDField(null=True)),
                ("is_released", models.BooleanField()),
            ],
            options={"default_permissions": ()},
        ),
        migrations.RunPython(
            fit_ledgers, migrations.RunPython.noop, atomic=False, hints={"model_name": "ledger"}
        ),
        migrations.AddField("schedule", "resumed_at", models.DateTimeField(blank=True, null=True)),
    ]
