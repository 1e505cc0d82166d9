from django.db import migrations, models

from backwave_django.migrations._mysql import fit_tables


def fit(_apps, editor):
    fit_tables(editor, ["backwave_environment"])


class Migration(migrations.Migration):
    """The environment that the database belongs to."""

    dependencies = [("backwave", "0039_index_of_keyed_jobs")]

    operations = [
        migrations.CreateModel(
            name="Environment",
            fields=[
                ("name", models.CharField(max_length=100, primary_key=True, serialize=False)),
            ],
            options={"default_permissions": ()},
        ),
        migrations.RunPython(
            fit, migrations.RunPython.noop, atomic=False, hints={"model_name": "environment"}
        ),
    ]
